#include "route/children/model_host.h"

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <nlohmann/json.hpp>
#include <numeric>
#include <tuple>
#include <utility>

#include "base/byte_size.h"

namespace kvasir {
namespace {

// Longer than a server waits for its stores.
constexpr TimeUs kChildStopLimitUs = 60'000'000;

}  // namespace

ModelHost::ModelHost(Options options, Fleet& fleet, ModelLists& lists)
    : memory_bytes_(options.memory_bytes),
      max_running_(options.max_running),
      sleep_after_us_(options.sleep_after_us),
      fleet_(fleet),
      lists_(lists) {
  std::vector<EngineAddress> addresses;
  for (OfferedModel& offer : options.models) {
    addresses.push_back(offer.address);
    models_.push_back({.offer = std::move(offer)});
  }
  fleet_.SetEngines(addresses);  // Gives them their numbers.
  fleet_.SetEngines({});
}

std::optional<uint32_t> ModelHost::Find(std::string_view name) const {
  if (name.empty() || models_.size() == 1) return 0;
  std::vector<uint32_t> with_type;
  for (uint32_t engine = 0; engine < models_.size(); ++engine) {
    const std::vector<std::string>& names = models_[engine].offer.names;
    if (std::ranges::count(names, name) > 0) return engine;
    if (names.front().substr(0, names.front().rfind(':')) == name) with_type.push_back(engine);
  }
  if (with_type.size() != 1) return std::nullopt;
  return with_type.front();
}

std::vector<uint32_t> ModelHost::Engines(uint32_t likely) const {
  std::vector<uint32_t> engines(models_.size());
  std::iota(engines.begin(), engines.end(), 0);
  std::swap(engines.front(), engines[likely]);
  std::stable_partition(engines.begin(), engines.end(),
                        [this](uint32_t engine) { return is_ready(engine); });
  return engines;
}

std::shared_ptr<ModelTicket> ModelHost::Enter(uint32_t engine, bool is_use) {
  auto ticket = std::make_shared<ModelTicket>();
  ticket->engine = engine;
  ticket->is_use = is_use;
  tickets_.push_back(ticket);
  Plan();
  return ticket;
}

void ModelHost::OnTime() {
  for (uint32_t engine = 0; engine < models_.size(); ++engine) Hear(engine);
  Plan();
  for (const auto& ticket : LiveTickets()) {
    if (ticket->then && (ticket->ready || ticket->error.has_value()))
      std::exchange(ticket->then, nullptr)();
  }
  const auto sleeps = [](const Model& model) { return model.state == State::kAsleep; };
  has_stopped_.store(stops_all_ && std::ranges::all_of(models_, sleeps));
}

void ModelHost::SignalAll(int number) const {
  for (const Model& model : models_) {
    if (model.state >= State::kLoading) model.process->Signal(number);
  }
}

void ModelHost::StopAll() {
  stops_all_ = true;
  for (uint32_t engine = 0; engine < models_.size(); ++engine) Stop(engine, "to shut down");
}

ModelHost::Tickets ModelHost::LiveTickets() {
  std::erase_if(tickets_, [](const auto& ticket) { return ticket.expired(); });
  return {tickets_.begin(), tickets_.end()};
}

void ModelHost::Plan() {
  const TimeUs now = fleet_.Now();
  Tickets tickets = LiveTickets();
  std::vector<bool> is_wanted(models_.size());
  for (const auto& ticket : tickets) {
    Model& model = models_[ticket->engine];
    if (model.pause.Lasts(now) && !ticket->error.has_value()) {
      ticket->error = ErrorFromStatus(
          Internal("The model '{}' does not start: {}", name(ticket->engine), model.problem));
    }
    if (stops_all_) ticket->error = NotAvailable("The server is shutting down");
    if (ticket->error.has_value()) continue;
    is_wanted[ticket->engine] = true;
    if (ticket->is_use) model.used_at = now;
  }
  std::erase_if(tickets, [](const auto& ticket) { return ticket->error.has_value(); });
  for (uint32_t engine = 0; engine < models_.size(); ++engine) {
    const Model& model = models_[engine];
    if (is_wanted[engine]) continue;
    // Until then it may be quantizing, which would never end for clients that give up and try again.
    if (model.state == State::kMeasured) Stop(engine, "");
    if (is_ready(engine) && now - model.used_at >= sleep_after_us_)
      Stop(engine, "because it is idle");
  }
  const auto first = std::ranges::find_if(tickets, [this](const auto& ticket) {
    const State state = models_[ticket->engine].state;
    return state < State::kLoading || state == State::kStopping;
  });
  const auto waiting = static_cast<size_t>(first - tickets.begin());
  const std::vector<bool> closes = MakeRoom(tickets, waiting);
  for (size_t i = 0; i < tickets.size(); ++i) {
    ModelTicket& ticket = *tickets[i];
    if (!ticket.admitted && is_ready(ticket.engine) && (i < waiting || !closes[ticket.engine])) {
      ticket.admitted = true;
      models_[ticket.engine].admitted_at = now;
    }
    ticket.ready = ticket.admitted && is_ready(ticket.engine);
  }
}

// Brings the server of tickets[first] nearer to loading. Returns which servers must stop for it.
std::vector<bool> ModelHost::MakeRoom(const Tickets& tickets, size_t first) {
  std::vector<bool> closes(models_.size()), is_busy(models_.size());
  if (first == tickets.size()) return closes;
  const uint32_t wanted = tickets[first]->engine;
  if (models_[wanted].state == State::kAsleep) Start(wanted);
  if (models_[wanted].state != State::kMeasured) return closes;
  for (size_t i = 0; i < tickets.size(); ++i) {
    if (i < first || tickets[i]->admitted) is_busy[tickets[i]->engine] = true;
  }
  // Those that should stay come first. The order of busy ones does not change while they close.
  const auto rank = [&](uint32_t engine) {
    const Model& model = models_[engine];
    const bool busy = is_busy[engine];
    return std::tuple(model.state != State::kStopping, busy,
                      busy ? model.admitted_at : model.used_at);
  };
  std::vector<uint32_t> engines = Engines();
  std::erase_if(engines,
                [this](uint32_t engine) { return models_[engine].state < State::kLoading; });
  std::sort(engines.begin(), engines.end(),
            [&](uint32_t a, uint32_t b) { return rank(a) > rank(b); });
  uint64_t bytes = models_[wanted].bytes;
  bool fits = true;
  for (size_t i = 0; i < engines.size(); ++i) {
    bytes += models_[engines[i]].bytes;
    fits = bytes <= memory_bytes_ && i + 1 < max_running_;
    closes[engines[i]] = !fits;
    if (!fits && !is_busy[engines[i]]) Stop(engines[i], fmt::format("to load {}", name(wanted)));
  }
  if (fits) {
    models_[wanted].process->LetLoad();
    SetState(wanted, State::kLoading);
    fleet_.options().log(fmt::format("loading {}, with up to {} of memory", name(wanted),
                                     ShownBytes(models_[wanted].bytes)));
  }
  return closes;
}

void ModelHost::Hear(uint32_t engine) {
  Model& model = models_[engine];
  if (model.process == nullptr) return;
  const std::optional<std::string> ending =
      model.process->Ending();  // First, or its last words are lost.
  while (const std::optional<std::string> message = model.process->NextMessage()) {
    const std::string text = message->substr(message->find(' ') + 1);
    if (message->starts_with("error ")) {
      model.problem = text;
    } else if (model.state != State::kStopping) {
      model.bytes = std::strtoull(text.c_str(), nullptr, 10);
      SetState(engine, message->starts_with("needs ") ? State::kMeasured : State::kJoining);
    }
  }
  if (!ending.has_value()) {
    const Fleet::Engine& known = fleet_.engine(engine);
    const bool hangs =
        is_ready(engine) && known.silent_checks > 2 && known.heard_at < known.silent_since &&
        fleet_.Now() - known.silent_since >= fleet_.options().hang_timeout.count() * 1000;
    if (hangs || (model.state == State::kStopping && fleet_.Now() >= model.kill_at))
      model.process->Signal(SIGKILL);
    if (model.state == State::kJoining && !model.is_asked) Join(engine);
    return;
  }
  if (model.state == State::kReady) {
    fleet_.options().log(fmt::format("the server of {} has ended {}", name(engine), *ending));
  } else if (model.state != State::kStopping) {
    NoteFailedStart(engine,
                    model.problem.empty() ? "its server has ended " + *ending : model.problem);
  }
  model.process.reset();
  SetState(engine, State::kAsleep);
}

// The router must know the server's setup before it sends a request, or continues an answer there.
void ModelHost::Join(uint32_t engine) {
  models_[engine].is_asked = true;
  lists_.Refresh(engine, [this, engine](ModelLists::Outcome outcome) {
    Model& model = models_[engine];
    model.is_asked = false;
    if (outcome != ModelLists::Outcome::kLearned || model.state != State::kJoining) return;
    SetState(engine, State::kReady);
    fleet_.engine(engine).silent_checks = 0;
    fleet_.roster().OnSuccess(engine, fleet_.Now(), /*check_after=*/0);
    fleet_.options().log(fmt::format("{} is loaded", name(engine)));
    model.context_tokens = fleet_.engine(engine).traits.context_tokens;
    model.used_at = model.admitted_at = fleet_.Now();
    model.pause.Reset();
    // All that have waited get their turn, or two models that take turns would swap for each request.
    for (const auto& ticket : LiveTickets()) ticket->admitted |= ticket->engine == engine;
  });
}

void ModelHost::Start(uint32_t engine) {
  Model& model = models_[engine];
  ++model.starts;
  model.problem.clear();
  auto process =
      ChildProcess::Start(name(engine), model.offer.instructions, model.offer.pins_file->get());
  if (!process.ok()) return NoteFailedStart(engine, std::string(MessageOf(process.status())));
  model.process = *std::move(process);
  SetState(engine, State::kMeasuring);
}

void ModelHost::Stop(uint32_t engine, std::string_view why) {
  Model& model = models_[engine];
  if (model.state == State::kAsleep || model.state == State::kStopping) return;
  const bool has_work_to_save = model.state >= State::kJoining;
  if (model.state >= State::kLoading)
    fleet_.options().log(fmt::format("unloading {} {}", name(engine), why));
  model.process->Signal(has_work_to_save ? SIGTERM : SIGKILL);
  model.kill_at = fleet_.Now() + kChildStopLimitUs;
  SetState(engine, State::kStopping);
}

void ModelHost::NoteFailedStart(uint32_t engine, std::string problem) {
  Model& model = models_[engine];
  model.problem = std::move(problem);
  model.pause.Begin(fleet_.Now());
  fleet_.options().log(
      fmt::format("{} does not start, and is not tried again for {} s: {}", name(engine),
                  (model.pause.until() - fleet_.Now() + 500'000) / 1'000'000, model.problem));
}

void ModelHost::SetState(uint32_t engine, State state) {
  models_[engine].state = state;
  std::vector<EngineAddress> listed;
  for (const Model& model : models_) {
    if (model.state == State::kJoining || model.state == State::kReady)
      listed.push_back(model.offer.address);
  }
  fleet_.SetEngines(listed);
}

Json ModelHost::Entries() const {
  Json entries = Json::array();
  for (const Model& model : models_) {
    const bool is_loading = model.state > State::kAsleep && model.state < State::kReady;
    Json status = {{"value", model.state == State::kReady ? "loaded"
                             : is_loading                 ? "loading"
                                                          : "unloaded"}};
    if (model.state == State::kAsleep && !model.problem.empty()) status["failed"] = true;
    for (const std::string& id : model.offer.names) {
      entries.push_back({{"id", id},
                         {"object", "model"},
                         {"created", created_},
                         {"owned_by", "kvasir"},
                         {"status", status}});
      if (model.context_tokens > 0) entries.back()["max_model_len"] = model.context_tokens;
    }
  }
  return entries;
}

void ModelHost::AppendMetrics(PrometheusText* out) const {
  const auto for_models = [&](const char* metric, MetricType type, const char* help,
                              const std::function<uint64_t(uint32_t)>& value) {
    out->Begin(fmt::format("kvasir_model_{}", metric), type, help);
    for (uint32_t i = 0; i < models_.size(); ++i) out->Sample(value(i), {{"model", name(i)}});
  };
  using enum MetricType;
  for_models("loaded", kGauge, "1 if the model's server is ready",
             [this](uint32_t i) { return is_ready(i); });
  for_models(
      "memory_bytes", kGauge, "Memory that is set aside for the model's server",
      [this](uint32_t i) { return models_[i].state >= State::kLoading ? models_[i].bytes : 0; });
  for_models("starts_total", kCounter, "Starts of the model's server",
             [this](uint32_t i) { return models_[i].starts; });
  for_models("requests_total", kCounter, "Requests sent to the model's server",
             [this](uint32_t i) { return fleet_.engine(i).counts.requests; });
  for_models("prompt_tokens_total", kCounter, "Prompt tokens, as reported in replies",
             [this](uint32_t i) { return fleet_.engine(i).counts.prompt_tokens; });
  for_models("cached_tokens_total", kCounter, "Prompt tokens that were cached",
             [this](uint32_t i) { return fleet_.engine(i).counts.cached_tokens; });
}

}  // namespace kvasir
