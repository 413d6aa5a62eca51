#include "server/parent/model_watch.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>

#include "io/log.h"
#include "io/url.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

constexpr TimeUs kSearchForRoutersUs = 5'000'000;

}  // namespace

ModelWatch::ModelWatch(ModelCatalog& catalog, ModelHost& host) : catalog_(catalog), host_(host) {}

std::set<std::string> ModelWatch::LoadedNames() const {
  std::set<std::string> names;
  for (const uint32_t engine : host_.Engines()) {
    if (host_.is_ready(engine)) names.insert(host_.name(engine));
  }
  return names;
}

void ModelWatch::OnTime() {
  // Searching many models must take little from those that answer.
  const TimeUs pause_us = std::clamp<TimeUs>(50 * search_us_, 1'000'000, kSearchForRoutersUs);
  if (served_.empty() && host_.fleet().Now() >= searched_at_ + pause_us && !LoadedNames().empty())
    Await([] {});
}

void ModelWatch::BeforeList(const HttpRequest& request, const GoOn& go_on) {
  if (request.headers.Find(kRouterField) == nullptr) return Await(go_on);
  // A router asks with each health check, and takes a slow reply for a failure.
  if (served_.empty() && host_.fleet().Now() >= searched_at_ + kSearchForRoutersUs) Await([] {});
  go_on();
}

void ModelWatch::BeforeRequest(const HttpRequest& request, const std::optional<BodyFields>& fields,
                               const GoOn& go_on) {
  std::string name = fields.has_value() ? fields->model : "";
  if (name.empty()) name = QueryValue(request.query, "model");
  name = host_.ModelOf(name, {.is_unlimited = true});
  // A sleeping model's files may be gone. Polling, as for metrics, must not wake the disk.
  const std::optional<uint32_t> engine = host_.Find(name, TaskOfPath(request.path));
  const bool may_load = request.method == "POST" && engine.has_value() && host_.is_asleep(*engine);
  const bool is_known = name.empty() || host_.Lists(name) || host_.Lists(OtherSpelling(name));
  !may_load&& is_known ? go_on() : Await(go_on);
}

void ModelWatch::Await(const GoOn& go_on) {
  waiting_.push_back(go_on);
  Search();
}

void ModelWatch::Search() {
  if (!served_.empty() || waiting_.empty()) return;
  served_.swap(waiting_);
  searched_at_ = host_.fleet().Now();
  thread_.Post([this, loaded = LoadedNames(), &worker = host_.fleet().upstream()] {
    const auto now = std::chrono::system_clock::now();
    worker.Post([this, changes = catalog_.Update(loaded, now)] { Apply(changes); });
  });
}

void ModelWatch::Apply(const ModelCatalog::Changes& changes) {
  for (const HostedModel& offer : changes.models) {
    if (!offer.preview.is_gone && !host_.Lists(offer.names.front()))
      LogLine("now also offering " + offer.names.front());
    host_.Offer(offer);
  }
  host_.SetAliases(changes.aliases);
  host_.SetRefusals(changes.refusals);
  search_us_ = host_.fleet().Now() - searched_at_;
  searched_at_ += search_us_;
  for (const GoOn& go_on : std::exchange(served_, {})) go_on();
  Search();
}

}  // namespace kvasir
