#include "route/model_lists.h"

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <numeric>
#include <set>
#include <string_view>

#include "base/json_shape.h"
#include "route/differences.h"
#include "wire/client_mark.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

// Engines name themselves as the owner of their models.
bool AreOwnedBy(const std::vector<Json>& models, const char* program) {
  return !models.empty() && std::all_of(models.begin(), models.end(), [&](const Json& model) {
    return model.contains("owned_by") && model["owned_by"] == program;
  });
}

}  // namespace

std::vector<Json> ModelsIn(const std::string& reply) {
  std::vector<Json> models;
  if (!HasSaneShape(reply)) return models;
  const Json json = ReadJson(reply);
  if (!json.is_object() || !json.contains("data")) return models;
  for (const Json& model : json["data"]) {
    if (model.is_object() && model.contains("id") && model["id"].is_string()) {
      models.push_back(model);
    }
  }
  return models;
}

void ModelLists::Ask(uint32_t engine, const std::string& client_key, OnOutcome done) {
  const Question question = {engine, fleet_.KeyFor(engine, client_key)};
  std::vector<OnOutcome>& waiting = in_flight_[question];
  waiting.push_back(std::move(done));
  if (waiting.size() > 1) return;
  // Only a question without a key shows whether the engine checks keys. Once is enough, except for a
  // Kvasir server without a tag: it could be restarted as an open one, and would then need marks.
  const Fleet::Traits& traits = fleet_.engine(engine).traits;
  const bool is_settled = traits.checks_keys && (!traits.is_kvasir || !traits.setup_tag.empty());
  const bool has_own_key = !fleet_.engine(engine).address.key.empty();
  Send(question, has_own_key || (is_settled && !question.second.empty()), /*may_start_again=*/true);
}

void ModelLists::Refresh(uint32_t engine, OnOutcome done) {
  std::string key = fleet_.engine(engine).traits.accepted_key;
  const std::vector<KeyEntry>& router_keys = fleet_.options().api_keys;
  if (key.empty() && !router_keys.empty()) {
    const KeyEntry& entry = router_keys[lists_[engine].next_router_key++ % router_keys.size()];
    if (!entry.is_disabled) key = entry.key;
  }
  Ask(engine, key, std::move(done));
}

void ModelLists::Send(const Question& question, bool with_key, bool may_start_again) {
  const auto on_end = [=, this](const StatusOr<HttpResponse>& response) {
    const auto& [engine, key] = question;
    if (!response.ok()) return End(question, Outcome::kFailed, "");  // Health checks report it.
    const int status = response->status;
    if (status >= 500 || status == 429) {
      return End(question, Outcome::kFailed, fmt::format("it answers with status {}", status));
    }
    Fleet::Traits& traits = fleet_.engine(engine).traits;
    const bool has_own_key = !fleet_.engine(engine).address.key.empty();
    // With a key, 403 means that this key may not read the list.
    const bool refused = status == 401 || (status == 403 && !with_key);
    // A refusal without a tag may come from a proxy in front of the engine.
    const std::string tag = SetupTagIn(response->headers);
    if (tag != traits.setup_tag && !(refused && tag.empty())) {
      fleet_.NoteSetup(engine, tag);
      if (with_key && !has_own_key && may_start_again) return Send(question, false, false);
    }
    traits.checks_keys = with_key || refused;
    if (!refused) {
      traits.accepted_key = with_key ? key : "";
      Learn(engine, *response);
      return End(question, Outcome::kLearned, "");
    }
    if (!with_key && !key.empty()) return Send(question, true, false);
    // The end of one key says nothing about the others, whose marks depend on the traits.
    if (key == traits.accepted_key) traits.accepted_key.clear();
    End(question, Outcome::kRefused,
        has_own_key ? "it refuses the key that the list of servers has for it"
                    : "it needs a key. The keys of clients will be tried; or write one behind its "
                      "address in --engines");
  };
  fleet_.Get(question.first, "/v1/models", with_key ? question.second : "", on_end);
}

void ModelLists::Learn(uint32_t engine, const HttpResponse& response) {
  List& list = lists_[engine];
  list.reply = response.status == 200 ? response.body : "";
  const std::vector<Json> models = ModelsIn(list.reply);
  std::vector<std::string> names;
  names.reserve(models.size());
  for (const Json& model : models) names.push_back(model["id"]);
  if (names.empty() && fleet_.state(engine).models != names) {
    fleet_.options().log(fmt::format(
        "{} lists no models, so it gets no requests for a model that another server lists",
        fleet_.url(engine)));
  }
  const auto is_adapter = [](const Json& model) { return model.contains("adapter"); };
  const bool has_prompts = response.headers.Find(kPromptsField) != nullptr;
  fleet_.roster().SetModels(engine, std::move(names),
                            has_prompts || std::ranges::any_of(models, is_adapter));
  fleet_.roster().OnReply(engine, fleet_.Now());

  Fleet::Traits& traits = fleet_.engine(engine).traits;
  traits.is_kvasir = !traits.setup_tag.empty() || AreOwnedBy(models, "kvasir");
  traits.has_prompts = has_prompts;
  const Json whole = models.empty() ? Json() : ReadJson(list.reply);
  traits.models.assign(std::max<size_t>(1, models.size()), {});
  for (size_t i = 0; i < models.size(); ++i) traits.models[i] = ReadModelState(whole, models[i]);
  auto& firsts = fleet_.engine(engine).first_models = {};
  for (const ModelState& model : traits.models) firsts.emplace(model.task, model.name);
  std::map<std::string, std::string>& weights = fleet_.engine(engine).weights;
  std::erase_if(weights, [&](const auto& one) { return !fleet_.state(engine).Lists(one.first); });
  for (const ModelState& model : traits.models) {
    if (!model.profile.weights.empty()) weights[model.name] = model.profile.weights;
  }
  WarnOfDifferences(engine);
  if (traits.is_kvasir || AreOwnedBy(models, "vllm")) {
    traits.cache_salt = Fleet::Traits::Salt::kHonoured;
    return;
  }
  if (traits.cache_salt == Fleet::Traits::Salt::kHonoured) traits.cache_salt = {};
  if (fleet_.KeysOf(engine).TellsClientsApart() &&
      !std::exchange(list.warned_of_shared_cache, true)) {
    fleet_.options().log(fmt::format(
        "warning: {} is not known to honour cache_salt, so clients with different keys may share "
        "its cache",
        fleet_.url(engine)));
  }
}

// Once for each profile that an engine shows.
void ModelLists::WarnOfDifferences(uint32_t engine) {
  const Fleet::Traits& traits = fleet_.engine(engine).traits;
  std::string shown = traits.setup_tag;
  for (const ModelState& model : traits.models) {
    shown += fmt::format(" {} {} {} {} {}", model.context_tokens, model.profile.answers,
                         model.profile.store_key, model.profile.remote_store, model.adapter_tag);
  }
  if (shown == std::exchange(lists_[engine].compared, shown)) return;
  std::vector<uint32_t> all(fleet_.size());
  std::iota(all.begin(), all.end(), 0);
  for (const std::string& difference : DifferencesOf(fleet_, engine, all)) {
    fleet_.options().log("warning: " + difference);
  }
}

void ModelLists::End(const Question& question, Outcome outcome, const std::string& problem) {
  const uint32_t engine = question.first;
  std::string& logged = lists_[engine].logged_problem;
  if (outcome == Outcome::kLearned && !std::exchange(logged, {}).empty()) {
    fleet_.options().log(fmt::format("the models of {} are known now", fleet_.url(engine)));
  }
  // A client with a wrong key is no problem of the engine's.
  if (!problem.empty() && problem != logged && !fleet_.state(engine).models.has_value()) {
    logged = problem;
    fleet_.options().log(
        fmt::format("cannot learn the models of {}: {}", fleet_.url(engine), problem));
  }
  const auto ended = in_flight_.extract(question);
  for (const OnOutcome& done : ended.mapped()) done(outcome);
}

void ModelLists::AskAll(const std::vector<uint32_t>& engines, const std::string& client_key,
                        const std::function<void(const Outcomes& outcomes)>& done) {
  if (engines.empty()) return done({});
  const auto outcomes = std::make_shared<Outcomes>();
  for (const uint32_t engine : engines) {
    Ask(engine, client_key, [=, count = engines.size()](Outcome outcome) {
      outcomes->emplace(engine, outcome);
      if (outcomes->size() == count) done(*outcomes);
    });
  }
}

// Without an accepted key, health checks cannot renew the list.
bool ModelLists::IsUnclear(uint32_t engine) const {
  const Fleet::Traits& traits = fleet_.engine(engine).traits;
  return !fleet_.state(engine).models.has_value() ||
         (traits.checks_keys && traits.accepted_key.empty());
}

void ModelLists::Resolve(const std::string& model, const std::string& client_key,
                         const std::function<void(const std::optional<ApiError>& error)>& done) {
  std::vector<uint32_t> unclear;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    if (state.listed && IsUnclear(engine)) unclear.push_back(engine);
  }
  const std::vector<uint32_t> candidates = fleet_.roster().Candidates(model, {});
  const EngineRoster::Engine* first = candidates.empty() ? nullptr : &fleet_.state(candidates[0]);
  // The first request waits for all engines. Later, a new one that hangs must not delay the others.
  if (has_asked_all_ && first != nullptr && first->working && first->models.has_value()) {
    for (const uint32_t engine : unclear) {
      if (fleet_.engine(engine).traits.checks_keys) Ask(engine, client_key, [](Outcome) {});
    }
    return done(std::nullopt);
  }
  // An engine that has failed may be back with another model.
  if (first != nullptr && !first->working && !IsUnclear(candidates[0])) {
    unclear.push_back(candidates[0]);
  }
  AskAll(unclear, client_key, [this, model, done](const Outcomes& outcomes) {
    has_asked_all_ = true;
    done(ErrorFor(model, outcomes));
  });
}

std::optional<ApiError> ModelLists::ErrorFor(const std::string& model, const Outcomes& outcomes) {
  using Match = EngineRoster::Match;
  const Match match = fleet_.roster().MatchOf(model);
  if (match == Match::kWrong) return ModelNotFound(Excerpt(model));
  if (match != Match::kGone && match != Match::kUndecided) return std::nullopt;
  bool refuses_client = false;
  bool may_serve_client = false;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const auto outcome = outcomes.find(engine);
    refuses_client |= outcome != outcomes.end() && outcome->second == Outcome::kRefused &&
                      fleet_.engine(engine).address.key.empty();
    may_serve_client |= fleet_.state(engine).listed && fleet_.state(engine).models.has_value();
  }
  if (refuses_client && !may_serve_client) return InvalidApiKey();
  return NotAvailable(fmt::format(
      "No server for the model '{}' answers at the moment; try again later, or name a model that "
      "GET /v1/models lists",
      Excerpt(model)));
}

std::optional<ApiError> ModelLists::RefuseUnlisted(const std::string& model) const {
  const bool is_unlisted =
      !model.empty() && fleet_.roster().MatchOf(model) == EngineRoster::Match::kAny;
  if (!is_unlisted) return std::nullopt;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    if (!state.listed || !state.models.has_value() || state.models->empty()) continue;
    // These know more names than they list, and refuse the others themselves.
    Fleet::Engine& known = fleet_.engine(engine);
    if (known.is_hosted() || known.traits.Of(model).has_parent) continue;
    return ModelNotFound(Excerpt(model), *state.models);
  }
  return std::nullopt;
}

void ModelLists::FindVisible(const std::string& client_key, const OnVisible& done) {
  // If only the engine checks keys, it must see this client's before the client sees its list.
  const auto is_private = [this](uint32_t engine) {
    const KeyArrangement keys = fleet_.KeysOf(engine);
    return keys.TellsClientsApart() && !keys.router_checks_keys;
  };
  std::vector<uint32_t> asked;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    const bool may_answer = state.working || fleet_.engine(engine).traits.checks_keys;
    if (state.listed && may_answer && (IsUnclear(engine) || is_private(engine))) {
      asked.push_back(engine);
    }
  }
  AskAll(asked, client_key, [this, is_private, done](const Outcomes& outcomes) {
    std::vector<uint32_t> visible;
    std::vector<uint32_t> silent;
    for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
      if (!fleet_.state(engine).listed) continue;
      const Outcome outcome = outcomes.contains(engine) ? outcomes.at(engine) : Outcome::kFailed;
      const bool may_see = outcome == Outcome::kLearned || !is_private(engine);
      if (may_see && fleet_.state(engine).models.has_value()) {
        visible.push_back(engine);
      } else if (outcome == Outcome::kFailed) {
        silent.push_back(engine);
      }
    }
    done(visible, silent);
  });
}

void ModelLists::CheckKey(const std::string& client_key,
                          const std::function<void(bool is_unknown)>& done) {
  std::vector<uint32_t> asked;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    const bool may_check = IsUnclear(engine) || fleet_.KeysOf(engine).TellsClientsApart();
    if (state.listed && state.working && may_check) asked.push_back(engine);
  }
  AskAll(asked, client_key, [this, done](const Outcomes& outcomes) {
    bool is_refused = false;
    for (const auto& [engine, outcome] : outcomes) {
      if (!fleet_.KeysOf(engine).TellsClientsApart()) continue;
      if (outcome == Outcome::kLearned) return done(false);
      is_refused |= outcome == Outcome::kRefused;
    }
    done(is_refused);
  });
}

void ModelLists::Collect(const std::string& client_key,
                         const std::function<void(const Json& entries)>& done) {
  FindVisible(client_key, [this, done](const std::vector<uint32_t>& engines, const auto&) {
    Json entries = Json::array();
    std::set<std::string> ids;
    for (const uint32_t engine : engines) {
      for (Json& model : ModelsIn(lists_[engine].reply)) {
        model.erase("kvasir");
        if (ids.insert(model["id"].get<std::string>()).second) entries.push_back(model);
      }
    }
    done(entries);
  });
}

}  // namespace kvasir
