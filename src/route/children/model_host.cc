#include "route/children/model_host.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <functional>
#include <nlohmann/json.hpp>
#include <numeric>
#include <utility>

#include "base/byte_size.h"
#include "door/model_list.h"
#include "http/parser.h"

namespace kvasir {
namespace {

// Longer than a server waits for its stores.
constexpr TimeUs kChildStopLimitUs = 60'000'000;

bool HasName(const HostedModel& model, std::string_view name) {
  return std::ranges::count(model.names, name) > 0 ||
         std::ranges::count(model.other_names, name) > 0 ||
         std::ranges::count(model.adapters, name, &NamedAdapter::name) > 0;
}

}  // namespace

ModelHost::ModelHost(Options options, Fleet& fleet, ModelLists& lists)
    : limits_(options),
      sleep_after_us_(options.sleep_after_us),
      first_takes_unknown_names_(options.first_takes_unknown_names),
      refuses_unknown_names_(options.refuses_unknown_names || !options.prompts->empty()),
      on_time_(options.on_time),
      prompts_(options.prompts),
      instruct_(options.instruct),
      fleet_(fleet),
      lists_(lists) {
  for (HostedModel& offer : options.models) Offer(std::move(offer));
}

void ModelHost::Offer(HostedModel offer) {
  auto model =
      std::ranges::find(models_, offer.names, [](const Model& one) { return one.offer.names; });
  if (model == models_.end()) {
    if (offer.preview.is_gone) return;
    std::vector<EngineAddress> addresses = ListedAddresses();
    addresses.push_back(offer.address);
    fleet_.SetEngines(addresses);  // Gives it its number.
    fleet_.SetEngines(ListedAddresses());
    model = models_.insert(model, Model());
  }
  const bool has_new_version = offer.version != model->offer.version;
  model->offer = std::move(offer);
  model->is_encoder = !model->offer.preview.task.empty();
  if (model->state != State::kAsleep) {
    model->is_outdated |= has_new_version;
    if (has_new_version) Plan();
    return;
  }
  model->shown.context_tokens = model->offer.preview.context_tokens;
  model->shown.sees_images = model->offer.preview.sees_images;
  model->problem.clear();
  model->pause.Reset();
  const auto engine = static_cast<uint32_t>(model - models_.begin());
  // A model that was deleted and has come back has a new port.
  fleet_.roster().SetUrl(engine, model->offer.address.url.text);
  ReleaseIfGone(engine);
}

// The fleet finds an engine by its URL, and the next model may get this one's port.
void ModelHost::ReleaseIfGone(uint32_t engine) {
  if (models_[engine].is_offered()) return;
  models_[engine].offer.descriptors.reset();
  fleet_.roster().SetUrl(engine, "");
}

bool ModelHost::Lists(std::string_view name) const {
  return std::ranges::any_of(models_, [name](const Model& model) {
    return model.is_offered() && HasName(model.offer, name);
  });
}

std::optional<ApiError> ModelHost::WhyRefused(std::string_view name) const {
  const auto found = std::ranges::find_if(refusals_, [name](const auto& refusal) {
    return IsSameModelName(refusal.first, name, /*is_ollamas=*/true);
  });
  if (found == refusals_.end()) return std::nullopt;
  for (const std::string_view spelling : {name, std::string_view(found->first)}) {
    if (Lists(spelling) || Lists(OtherSpelling(spelling))) return std::nullopt;
  }
  return BadField("model", "The model '{}' cannot be served: {}", found->first, found->second);
}

std::vector<uint32_t> ModelHost::MatchesOf(std::string_view name) const {
  const std::string other = OtherSpelling(name);
  if (!Lists(name) && (Lists(other) || (aliases_.contains(other) && !aliases_.contains(name))))
    name = other;
  const auto alias = aliases_.find(name);
  if (alias != aliases_.end() && !Lists(name)) name = alias->second;
  std::vector<uint32_t> matches;
  for (uint32_t engine = 0; engine < models_.size(); ++engine) {
    if (!models_[engine].is_offered()) continue;
    const HostedModel& offer = models_[engine].offer;
    if (HasName(offer, name)) return {engine};
    // To Ollama, a name without a tag means only NAME:latest.
    const bool is_ollamas = !offer.preview.digest.empty();
    const auto fits = [&](const std::string& own) {
      return IsSameModelName(own, name, is_ollamas) ||
             (!is_ollamas && own.substr(0, own.rfind(':')) == name);
    };
    if (fits(offer.names.front()) || std::ranges::any_of(offer.other_names, fits))
      matches.push_back(engine);
  }
  return matches;
}

std::optional<uint32_t> ModelHost::FindNamed(std::string_view name) const {
  const std::vector<uint32_t> matches = MatchesOf(name);
  return matches.size() == 1 ? std::optional(matches.front()) : std::nullopt;
}

bool ModelHost::IsOnlyDraft(const Model& model) const {
  return model.offer.is_default_draft && std::ranges::any_of(models_, [](const Model& other) {
           return other.is_offered() && !other.is_encoder && !other.offer.is_default_draft;
         });
}

std::optional<uint32_t> ModelHost::Find(std::string_view name, std::string_view task) const {
  const auto usual = std::ranges::max_element(models_, {}, [&](const Model& model) {
    return std::tuple(model.is_offered(), model.offer.preview.task == task, !model.is_encoder,
                      !IsOnlyDraft(model));
  });
  if (name.empty() && usual->is_offered()) return usual - models_.begin();
  const std::vector<uint32_t> matches = MatchesOf(name);
  const bool is_alias = aliases_.contains(name) || aliases_.contains(OtherSpelling(name));
  const bool is_unknown = matches.empty() && !is_alias && !refuses_unknown_names_;
  // Encoders that --all finds do not take the unknown names away from a single chat model.
  const auto counts = [this](const Model& one) {
    return (!one.is_encoder || one.offer.found_at.empty()) && !IsOnlyDraft(one);
  };
  const auto first = models_.size() == 1 ? usual : std::ranges::find_if(models_, counts);
  const bool is_single = std::ranges::count_if(models_, counts) <= 1 || first_takes_unknown_names_;
  // An adapter's misspelt name must not reach the base.
  if (is_unknown && is_single && first != models_.end() && first->is_offered() &&
      first->offer.adapters.empty())
    return first - models_.begin();
  if (matches.size() != 1) return std::nullopt;
  return matches.front();
}

std::string ModelHost::ModelOf(const std::string& name, const PromptAccess& access) const {
  const NamedPrompts::Prompt prompt = prompts_->Find(name);
  return prompt != nullptr && access.Allows(prompt->key_group) ? prompt->model : name;
}

ApiError ModelHost::UnknownModel(const std::string& name) const {
  return prompts_->empty() ? ModelNotFound(Excerpt(name), OfferedNames())
                           : ModelOrPromptNotFound(Excerpt(name));
}

std::string ModelHost::ReplyName(uint32_t engine, const std::string& asked) const {
  const HostedModel& model = offer(engine);
  const auto is_same = [&](const std::string& own) {
    return IsSameModelName(own, asked, /*is_ollamas=*/!model.preview.digest.empty());
  };
  const bool is_own = std::ranges::any_of(model.names, is_same) ||
                      std::ranges::any_of(model.adapters, is_same, &NamedAdapter::name);
  return is_own || prompts_->Find(asked) != nullptr ? asked : name(engine);
}

std::vector<uint32_t> ModelHost::Engines() const {
  std::vector<uint32_t> engines(models_.size());
  std::iota(engines.begin(), engines.end(), 0);
  std::stable_partition(engines.begin(), engines.end(),
                        [this](uint32_t engine) { return is_ready(engine); });
  return engines;
}

std::vector<std::string> ModelHost::OfferedNames() const {
  std::vector<std::string> names;
  for (const Model& model : models_) {
    if (!model.is_offered()) continue;
    names.push_back(model.offer.names.front());
    for (const NamedAdapter& adapter : model.offer.adapters) names.push_back(adapter.name);
  }
  return names;
}

std::vector<uint32_t> ModelHost::EnginesWithKv() const {
  std::vector<uint32_t> engines = Engines();
  std::erase_if(engines, [this](uint32_t engine) {
    struct stat pins = {};
    if (models_[engine].is_offered()) ::fstat(offer(engine).descriptors->pins.get(), &pins);
    return models_[engine].is_encoder || (is_asleep(engine) && pins.st_size == 0);
  });
  return engines;
}

std::optional<ApiError> ModelHost::RefusalOf(const ModelTicket& ticket,
                                             const RoutedRequest* request) {
  QueueBound bound(offer(ticket.engine).queue,
                   {ticket.tenant, ticket.client, ticket.is_flex, ticket.is_next_turn});
  for (const auto& other : LiveTickets()) {
    // A flex request may be paused, and then needs its place again.
    if (other->engine == ticket.engine && (!other->admitted || other->is_flex))
      bound.Add({other->tenant, other->client, other->is_flex, other->is_next_turn}, 1);
  }
  if (!bound.HasRoomFor(1)) {
    return Overloaded(fmt::format(
        "the queue is full (requests waiting for the model: {}); try again later", bound.taken()));
  }
  HttpHeaders unused;
  return is_ready(ticket.engine) ? std::nullopt : KeyUse().Begin(request->load_meter, {}, &unused);
}

std::shared_ptr<ModelTicket> ModelHost::Enter(uint32_t engine, bool is_use,
                                              const RoutedRequest* request,
                                              const RouteRequest& route) {
  auto ticket = std::make_shared<ModelTicket>();
  ticket->engine = engine;
  ticket->is_use = is_use;
  ticket->is_flex = route.prompt.is_flex;
  if (request != nullptr) {
    ticket->tenant = request->tenant;
    ticket->client = request->client;
    ticket->key_name = request->key_name;
    ticket->keep_us = request->keep_us;
    ticket->is_next_turn = route.is_next_turn && !ticket->is_flex;
    ticket->error = RefusalOf(*ticket, request);
  }
  if (is_use) models_[engine].wants_sleep = false;
  tickets_.push_back(ticket);
  Plan();
  return ticket;
}

std::shared_ptr<ModelTicket> ModelHost::EnterIfRoom(uint32_t engine) {
  auto ticket = std::make_shared<ModelTicket>();
  ticket->engine = engine;
  ticket->is_use = false;
  ticket->is_flex = ticket->yields = true;
  tickets_.push_back(ticket);
  return ticket;
}

void ModelHost::SleepWhenIdle(uint32_t engine, const RoutedRequest& request) {
  Model& model = models_[engine];
  const KeepTimes::User user = {request.tenant, request.client};
  model.keep_times.Withdraw(user);
  if (!is_asleep(engine) && model.keep_times.IsKeptByOther(user, fleet_.Now())) {
    ++model.declined_unloads;
    fleet_.options().log(
        fmt::format("{} stays loaded, because another key has used it in the last five minutes or "
                    "keeps it alive",
                    name(engine)));
    return;
  }
  model.wants_sleep = true;
  Plan();
}

std::shared_ptr<void> ModelHost::KeepAsleep(uint32_t engine) {
  auto hold = models_[engine].state < State::kLoading ? std::make_shared<bool>() : nullptr;
  models_[engine].kept_asleep = hold;
  return hold;
}

void ModelHost::OnTime() {
  for (uint32_t engine = 0; engine < models_.size(); ++engine) Hear(engine);
  Plan();
  for (const auto& ticket : LiveTickets()) {
    if (ticket->then && (ticket->ready || ticket->error.has_value()))
      std::exchange(ticket->then, nullptr)();
  }
  on_time_();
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
  std::ranges::stable_partition(tickets, std::logical_not<>(), &ModelTicket::yields);
  std::vector<SwapTicket> wishes;
  for (const auto& ticket : tickets) {
    Model& model = models_[ticket->engine];
    if (!model.is_offered()) ticket->error = ModelNotFound(name(ticket->engine));
    if (model.pause.Lasts(now) && !ticket->error.has_value()) {
      ticket->error = ErrorFromStatus(
          Internal("The model '{}' does not start: {}", name(ticket->engine), model.problem));
    }
    if (stops_all_) ticket->error = NotAvailable("The server is shutting down");
    ticket->ready = false;
    if (ticket->error.has_value()) continue;
    wishes.push_back(*ticket);
    if (!ticket->is_use) continue;
    model.used_at = now;
    model.keep_times.NoteUse({ticket->tenant, ticket->client}, ticket->keep_us, now);
  }
  std::erase_if(tickets, [](const auto& ticket) { return ticket->error.has_value(); });
  for (uint32_t engine = 0; engine < models_.size(); ++engine) {
    const auto runs = [engine](const SwapTicket& one) {
      return one.engine == engine && one.admitted;
    };
    if (models_[engine].is_outdated && std::ranges::none_of(wishes, runs))
      Stop(engine, "because it has a new version");
    models_[engine].keep_times.ForgetPast(now);
    models_[engine].sleeps_at = models_[engine].keep_times.SleepsAt(models_[engine].used_at);
    if (std::ranges::count(wishes, engine, &SwapTicket::engine) > 0) continue;
    if (std::exchange(models_[engine].wants_sleep, false)) Stop(engine, "as a client has asked");
  }
  const SwapPlan plan =
      PlanSwaps(limits_, std::vector<SwapModel>(models_.begin(), models_.end()), wishes, now);
  for (const uint32_t engine : plan.idle) Stop(engine, "because it is idle");
  for (size_t i = 0; i < tickets.size(); ++i) {
    ModelTicket& ticket = *tickets[i];
    if (plan.admitted[i] && !ticket.admitted && !Drains(ticket.engine, tickets)) {
      ticket.admitted = true;
      models_[ticket.engine].admitted_at = now;
    }
    ticket.ready = ticket.admitted && is_ready(ticket.engine);
  }
  for (const auto& ticket : tickets) {
    if (plan.gives_up && ticket->engine == plan.wanted)
      ticket->error = NotAvailable("it does not fit beside the loaded models");
  }
  if (plan.wanted.has_value()) Load(*plan.wanted, plan);
}

void ModelHost::Load(uint32_t wanted, const SwapPlan& plan) {
  if (models_[wanted].state == State::kAsleep) Start(wanted);
  for (const uint32_t engine : plan.displaced) Displace(engine, wanted);
  if (!plan.may_load || !models_[wanted].kept_asleep.expired()) return;
  models_[wanted].process->LetLoad();
  SetState(wanted, State::kLoading);
  fleet_.options().log(fmt::format("loading {}, with up to {} of memory", name(wanted),
                                   ShownBytes(models_[wanted].bytes)));
}

// The server hands its flex requests over as it stops. They wait again, behind all others.
void ModelHost::Displace(uint32_t engine, uint32_t wanted) {
  Tickets tickets = LiveTickets();
  const auto stays = [engine](const auto& ticket) {
    return ticket->engine != engine || !ticket->is_flex;
  };
  for (auto it = std::stable_partition(tickets.begin(), tickets.end(), stays); it != tickets.end();
       ++it) {
    models_[engine].paused_requests += std::exchange((*it)->admitted, false) ? 1 : 0;
    (*it)->ready = false;
  }
  tickets_.assign(tickets.begin(), tickets.end());
  Stop(engine, "to load " + name(wanted));
}

// Whether new requests wait for the model's new version. Under steady load, an outdated server would
// otherwise never stop. If running requests outlast the wait, the old version answers until they end.
bool ModelHost::Drains(uint32_t engine, const Tickets& tickets) {
  Model& model = models_[engine];
  if (!model.is_outdated) return false;
  if (!is_ready(engine)) return true;
  std::erase_if(model.long_tickets, [](const auto& ticket) { return ticket.expired(); });
  if (!model.long_tickets.empty()) return false;
  if (!model.drains_until.has_value()) model.drains_until = fleet_.Now() + model.drain_time.Next();
  if (fleet_.Now() < *model.drains_until) return true;
  model.drains_until.reset();
  for (const auto& ticket : tickets) {
    if (ticket->engine == engine && ticket->admitted) model.long_tickets.push_back(ticket);
  }
  fleet_.options().log(
      fmt::format("{} keeps its old version until its running requests have ended", name(engine)));
  return false;
}

void ModelHost::ReadMessages(uint32_t engine) {
  Model& model = models_[engine];
  while (const std::optional<std::string> message = model.process->NextMessage()) {
    const std::string text = message->substr(message->find(' ') + 1);
    if (message->starts_with("ended ")) {
      savings_.Add(ReadEndedRequest(text));
    } else if (message->starts_with("prompt ")) {
      prompts_->SetStatus(ReadPromptStatus(text));
    } else if (message->starts_with("error ")) {
      model.problem = text;
    } else if (model.state != State::kStopping) {
      model.bytes = std::strtoull(text.c_str(), nullptr, 10);
      SetState(engine, message->starts_with("needs ") ? State::kMeasured : State::kJoining);
    }
  }
}

void ModelHost::Hear(uint32_t engine) {
  Model& model = models_[engine];
  if (model.process == nullptr) return;
  const std::optional<ChildEnding> ending =
      model.process->Ending();  // First, or its last words are lost.
  ReadMessages(engine);
  if (!ending.has_value()) {
    const Fleet::Engine& known = fleet_.engine(engine);
    if (is_ready(engine) && known.traits.is_kvasir) model.shown = known.traits.models.front();
    if (known.counts.answer_tokens > model.earlier_tokens)
      model.first_token_at = std::min(model.first_token_at, fleet_.Now());
    const bool hangs =
        is_ready(engine) && known.silent_checks > 2 && known.heard_at < known.silent_since &&
        fleet_.Now() - known.silent_since >= fleet_.options().hang_timeout.count() * 1000;
    if (hangs ||
        (model.state == State::kStopping && fleet_.Now() >= model.changed_at + kChildStopLimitUs))
      model.process->Signal(SIGKILL);
    if (model.state == State::kJoining && !model.is_asked) Join(engine);
    return;
  }
  if (model.state == State::kReady) {
    fleet_.options().log(fmt::format("the server of {} has ended {}", name(engine), ending->text));
  } else if (model.state != State::kStopping) {
    NoteFailedStart(engine,
                    model.problem.empty() ? "its server has ended " + ending->text : model.problem);
  }
  model.process.reset();
  model.shown.profile.stores.clear();
  SetState(engine, State::kAsleep);
  // The file may have been deleted since the last search.
  const std::string& path = model.offer.found_at;
  if (!path.empty() && ::access(path.c_str(), F_OK) != 0 && errno == ENOENT)
    model.offer.preview.is_gone = true;
  ReleaseIfGone(engine);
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
    model.shown = fleet_.engine(engine).traits.models.front();
    for (NamedAdapter& adapter : model.offer.adapters) {  // Their files may have changed.
      const ModelState& loaded = fleet_.engine(engine).traits.Of(adapter.name);
      adapter = {adapter.name, !loaded.kv_owner.empty(), loaded.adapter_tag, loaded.has_failed};
    }
    model.used_at = model.admitted_at = fleet_.Now();
    model.pause.Reset();
    // All that have waited get their turn, or two models that take turns would swap for each request.
    for (const auto& ticket : LiveTickets()) ticket->admitted |= ticket->engine == engine;
  });
}

void ModelHost::Start(uint32_t engine) {
  Model& model = models_[engine];
  ++model.starts;
  model.earlier_tokens = fleet_.engine(engine).counts.answer_tokens;
  model.first_token_at = kNever;
  model.keep_times = KeepTimes(sleep_after_us_);  // The next plan notes the requests that wait.
  model.is_outdated = false;
  model.drains_until.reset();
  model.drain_time.Reset();
  model.long_tickets.clear();
  model.problem.clear();
  auto process = ChildProcess::Start(name(engine),
                                     instruct_ ? instruct_(model.offer) : model.offer.instructions,
                                     model.offer.descriptors->pins.get());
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
  models_[engine].changed_at = fleet_.Now();
  fleet_.SetEngines(ListedAddresses());
}

std::vector<EngineAddress> ModelHost::ListedAddresses() const {
  std::vector<EngineAddress> listed;
  for (const Model& model : models_) {
    if (model.state == State::kJoining || model.state == State::kReady)
      listed.push_back(model.offer.address);
  }
  return listed;
}

Json ModelHost::Stores(bool with_problems) const {
  Json stores = Json::object();
  if (!disk_problem_.empty()) stores["disk"] = HealthOfStore(disk_problem_, with_problems);
  for (const Model& model : models_) {
    for (const ServerProfile::Store& store : model.shown.profile.stores) {
      if (stores.value(store.kind, "ok") == "ok")
        stores[store.kind] = HealthOfStore(store.problem, with_problems);
    }
  }
  return stores;
}

Json ModelHost::Entries(bool for_router, bool with_other_names) const {
  uint64_t bytes = 0, running = 0;
  for (const Model& model : models_) {
    bytes += model.state != State::kAsleep ? model.bytes : 0;
    running += model.state != State::kAsleep && !model.is_encoder ? 1 : 0;
  }
  // Routers and clients take the first entry for the default model.
  std::vector<std::reference_wrapper<const Model>> listed(models_.begin(), models_.end());
  std::ranges::stable_partition(listed, [this](const Model& one) { return !IsOnlyDraft(one); });
  Json entries = Json::array();
  for (const Model& model : listed) {
    if (!model.is_offered()) continue;
    const bool is_loading = model.state > State::kAsleep && model.state < State::kReady;
    Json status = {{"value", model.state == State::kReady ? "loaded"
                             : is_loading                 ? "loading"
                                                          : "unloaded"}};
    if (model.state == State::kAsleep && !model.problem.empty()) status["failed"] = true;
    if (for_router && model.problem.empty() &&
        (model.is_encoder || running < limits_.max_running) &&
        bytes + model.bytes <= limits_.memory_bytes)
      status["fits"] = true;
    Json card = ReadJson(model.offer.preview.card.empty() ? "{}" : model.offer.preview.card);
    if (model.sleeps_at != kNever) {
      const TimeUs left_us = model.sleeps_at - fleet_.Now();
      card["expires"] = static_cast<uint64_t>(std::time(nullptr) + left_us / 1'000'000);
    }
    std::vector<std::string> ids = model.offer.names;
    if (with_other_names || for_router || !model.offer.preview.digest.empty())
      ids.insert(ids.end(), model.offer.other_names.begin(), model.offer.other_names.end());
    const size_t first_entry = entries.size();
    for (const std::string& id : ids) {
      entries.push_back({{"id", id},
                         {"object", "model"},
                         {"created", created_},
                         {"owned_by", "kvasir"},
                         {"architecture", ArchitectureJson(model.shown.sees_images)},
                         {"status", status},
                         {kCardMember, card}});
      if (const uint64_t tokens = model.shown.context_tokens)
        entries.back()["max_model_len"] = tokens;
      if (model.is_encoder) entries.back()["task"] = model.offer.preview.task;
      if (!model.shown.default_sampling.empty())
        entries.back()["default_sampling"] = ReadJson(model.shown.default_sampling);
      if (for_router) entries.back()["kvasir"] = ProfileJson(model.shown.profile);
    }
    for (const NamedAdapter& adapter : model.offer.adapters) {
      entries.push_back(adapter.EntryFrom(entries[first_entry]));
    }
  }
  return entries;
}

Json ModelHost::Waiting(std::optional<uint32_t> tenant, std::optional<uint64_t> client) {
  Json entries = Json::array();
  for (const auto& ticket : LiveTickets()) {
    const bool waits = ticket->is_use && !ticket->ready && !ticket->error.has_value();
    if (!waits || ticket->tenant != tenant.value_or(ticket->tenant) ||
        ticket->client != client.value_or(ticket->client))
      continue;
    entries.push_back({{"model", name(ticket->engine)}, {"state", "loading"}});
    if (!client.has_value()) entries.back()["key"] = ticket->key_name;
  }
  return entries;
}

const SavingsBook& ModelHost::CurrentSavings() {
  for (uint32_t engine = 0; engine < models_.size(); ++engine) {
    if (is_ready(engine)) ReadMessages(engine);
  }
  return savings_;
}

void ModelHost::AppendMetrics(PrometheusText* out) const {
  savings_.AppendMetrics("kvasir_api", out);
  const auto for_models = [&](const char* metric, MetricType type, const char* help,
                              const std::function<uint64_t(uint32_t)>& value) {
    out->Begin(fmt::format("kvasir_model_{}", metric), type, help);
    for (uint32_t i = 0; i < models_.size(); ++i) {
      if (models_[i].is_offered()) out->Sample(value(i), {{"model", name(i)}});
    }
  };
  using enum MetricType;
  for_models("loaded", kGauge, "1 if the model's server is ready",
             [this](uint32_t i) { return is_ready(i); });
  for_models(
      "memory_bytes", kGauge, "Memory that is set aside for the model's server",
      [this](uint32_t i) { return models_[i].state >= State::kLoading ? models_[i].bytes : 0; });
  for_models("starts_total", kCounter, "Starts of the model's server",
             [this](uint32_t i) { return models_[i].starts; });
  for_models("declined_unloads_total", kCounter,
             "Unloads that were declined for another key's sake",
             [this](uint32_t i) { return models_[i].declined_unloads; });
  for_models("paused_requests_total", kCounter,
             "Flex requests that were paused to load another model",
             [this](uint32_t i) { return models_[i].paused_requests; });
  for_models("requests_total", kCounter, "Requests sent to the model's server",
             [this](uint32_t i) { return fleet_.engine(i).counts.requests; });
  for_models("prompt_tokens_total", kCounter, "Prompt tokens, as reported in replies",
             [this](uint32_t i) { return fleet_.engine(i).counts.prompt_tokens; });
  for_models("cached_tokens_total", kCounter, "Prompt tokens that were cached",
             [this](uint32_t i) { return fleet_.engine(i).counts.cached_tokens; });
}

}  // namespace kvasir
