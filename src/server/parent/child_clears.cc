#include "server/parent/child_clears.h"

#include <algorithm>
#include <chrono>
#include <csignal>
#include <nlohmann/json.hpp>

#include "server/kept_pins.h"
#include "server/packed.h"

namespace kvasir {
namespace {

constexpr std::chrono::seconds kChildClearTimeout{15};
constexpr TimeUs kMaxEraseUs = 600'000'000;
constexpr ptrdiff_t kMaxWaitingOrders = 64;  // For each key and model.

void FailOrder(const ChildClears::Order& order, std::string_view reason) {
  const Json place = {{"reason", reason}, {"will_retry", false}};
  order.done({{"blocks", 0}, {"not_reached", Json::array({place})}});
}

}  // namespace

void ChildClears::Add(Order order) {
  const auto is_alike = [&order](const Order& other) {
    return other.engine == order.engine && other.tenant == order.tenant;
  };
  if (std::ranges::count_if(waiting_, is_alike) >= kMaxWaitingOrders)
    return FailOrder(order, "too many clears are waiting");
  waiting_.push_back(std::move(order));
}

void ChildClears::OnTime(ModelHost& host) {
  waiting_.remove_if([&](Order& order) {
    if (host.is_ready(order.engine)) {
      Send(host, order);
      return true;
    }
    const HostedModel& model = host.offer(order.engine);
    const ParentLink link = UnpackMessage<ParentLink>(model.instructions).value();
    if (link.shelf_port == 0) {
      if (order.ticket == nullptr) order.ticket = host.Enter(order.engine, /*is_use=*/false);
      const std::optional<ApiError>& error = order.ticket->error;
      if (error.has_value()) FailOrder(order, error->message);
      return error.has_value();
    }
    const std::shared_ptr<void> hold =
        erasing_ == nullptr ? host.KeepAsleep(order.engine) : nullptr;
    if (hold != nullptr) Erase(order, link, model.descriptors.get(), hold);
    return hold != nullptr;
  });
  // Last, so that the host can load the model between two orders.
  if (erasing_ != nullptr) HearEraser();
  sleeping_.OnTime(host);
}

void ChildClears::Send(ModelHost& host, const Order& order) {
  host.fleet().Ask(
      order.engine, order.request, "", kChildClearTimeout,
      [this, order](const StatusOr<HttpResponse>& response) {
        const Json reply = response.ok() ? ReadJson(response->body) : Json();
        if (reply.contains("not_reached")) return order.done(reply);
        if (order.was_sent)
          return FailOrder(order, response.ok()
                                      ? ReadError(response->status, response->body).message
                                      : "it does not answer");
        waiting_.emplace_back(order).was_sent = true;  // The child may just have been stopped.
      });
}

void ChildClears::Erase(const Order& order, ParentLink link, ChildDescriptors* descriptors,
                        std::shared_ptr<void> keeps_asleep) {
  const StoreFlags& stores = link.config.stores;
  if (descriptors != nullptr) DropSavedPins(descriptors->pins.get(), order.clear.Owners());
  const bool saves_kv =
      FindsBlocksOfOthers(link.config.model.strategy()) && stores.has_stores(/*has_gpu=*/false);
  if (descriptors == nullptr && !saves_kv)
    return order.done({{"blocks", 0}, {"not_reached", Json::array()}});
  link.clear = order.clear;
  if (descriptors == nullptr)
    return FailOrder(order,
                     "its files are deleted, or its link has moved; restore them, so that its "
                     "saved KV can be found");
  if (!descriptors->digest.has_value()) descriptors->digest.emplace(FileInMemory(""));
  auto process = ChildProcess::Start("(clearing)", PackMessage(link), descriptors->digest->get());
  if (!process.ok()) return FailOrder(order, MessageOf(process.status()));
  erasing_ = std::make_unique<Erasing>(Erasing{order, std::move(keeps_asleep), *std::move(process),
                                               SteadyClock().Now() + kMaxEraseUs});
}

void ChildClears::HearEraser() {
  if (SteadyClock().Now() >= erasing_->kill_at) erasing_->process->Signal(SIGKILL);
  const std::optional<ChildEnding> ending = erasing_->process->Ending();
  if (!ending.has_value()) return;
  const std::unique_ptr<Erasing> ended = std::move(erasing_);
  sleeping_.LookAgain(ended->order.engine);
  // Keys take turns.
  waiting_.sort([tenant = ended->order.tenant](const Order& a, const Order& b) {
    return a.tenant != tenant && b.tenant == tenant;
  });
  Json places = Json::array();
  while (const std::optional<std::string> message = ended->process->NextMessage()) {
    const std::string text = message->substr(message->find(' ') + 1);
    places.push_back(ReadJson(text));
    if (!places.back().is_object()) return FailOrder(ended->order, text);
  }
  if (!ending->is_success) return FailOrder(ended->order, "its process has ended " + ending->text);
  ended->order.done({{"blocks", 0}, {"not_reached", places}});
}

}  // namespace kvasir
