#include "route/roster.h"

#include <algorithm>
#include <map>
#include <utility>

#include "wire/profile.h"

namespace kvasir {
namespace {

constexpr uint32_t kErrorsBeforeRest = 3;

// Whether the lists of these engines are names of one model: one list has all the names, and one
// name is in all lists. REQUIRES: there is an engine, and all have a list.
bool HaveOneModel(const std::vector<const EngineRoster::Engine*>& engines) {
  std::map<std::string_view, size_t> counts;
  size_t longest = 0;
  for (const EngineRoster::Engine* engine : engines) {
    if (engine->has_parts) return false;
    for (const std::string& name : *engine->models) ++counts[name];
    longest = std::max(longest, engine->models->size());
  }
  const auto is_in_all = [&](const auto& count) { return count.second >= engines.size(); };
  return counts.size() <= longest && std::any_of(counts.begin(), counts.end(), is_in_all);
}

}  // namespace

std::vector<uint32_t> EngineRoster::SetUrls(std::span<const std::string> urls, TimeUs now) {
  for (Engine& engine : engines_) {
    if (engine.listed) engine.left_at = now;
    engine.listed = std::find(urls.begin(), urls.end(), engine.url) != urls.end();
  }
  std::vector<uint32_t> added;
  for (const std::string& url : urls) {
    const auto same = [&url](const Engine& engine) { return engine.url == url; };
    if (std::any_of(engines_.begin(), engines_.end(), same)) continue;
    added.push_back(static_cast<uint32_t>(engines_.size()));
    engines_.emplace_back().url = url;
  }
  return added;
}

bool EngineRoster::Engine::Lists(std::string_view model) const {
  return models.has_value() && std::find(models->begin(), models->end(), model) != models->end();
}

void EngineRoster::SetModels(uint32_t engine, std::optional<std::vector<std::string>> models,
                             bool has_parts) {
  if (models.has_value()) ever_listed_.insert(models->begin(), models->end());
  engines_[engine].models = std::move(models);
  engines_[engine].has_parts = has_parts;
  if (!has_parts) engines_[engine].prompts.clear();
}

void EngineRoster::AddPrompt(uint32_t engine, const std::string& name, bool is_library) {
  ever_listed_.insert(name);
  if (is_library) libraries_.insert(name);
  engines_[engine].prompts.insert(name);
}

std::string_view EngineRoster::ListedSpelling(std::string_view model) const {
  if (ever_listed_.contains(model)) return model;
  if (const auto found = ever_listed_.find(OtherSpelling(model)); found != ever_listed_.end())
    return *found;
  // Ollama's names are always listed with a tag.
  const auto other = std::ranges::find_if(ever_listed_, [model](const std::string& listed) {
    return IsSameModelName(listed, model, /*is_ollamas=*/listed.find(':') != listed.npos);
  });
  if (other != ever_listed_.end()) return *other;
  for (std::string_view start = model; start.find('/') != std::string_view::npos;) {
    start = start.substr(0, start.rfind('/'));
    if (const auto found = libraries_.find(start); found != libraries_.end()) return *found;
  }
  return model;
}

EngineRoster::Match EngineRoster::MatchOf(std::string_view model) const {
  model = ListedSpelling(model);
  if (model.empty()) return Match::kAny;
  std::vector<const Engine*> listed;
  bool unknown = false;
  bool without_list = false;
  for (const Engine& engine : engines_) {
    if (!engine.listed) continue;
    if (engine.Serves(model)) return Match::kListed;
    listed.push_back(&engine);
    unknown |= !engine.models.has_value();
    without_list |= engine.models.has_value() && engine.models->empty();
  }
  if (ever_listed_.contains(model)) return Match::kGone;
  if (listed.size() <= 1) return Match::kAny;
  if (without_list) return Match::kUnlisted;
  if (unknown) return Match::kUndecided;
  return HaveOneModel(listed) ? Match::kAny : Match::kWrong;
}

std::vector<uint32_t> EngineRoster::Candidates(std::string_view model,
                                               std::span<const uint32_t> tried) const {
  model = ListedSpelling(model);
  const Match match = MatchOf(model);
  const auto may_have = [&](const Engine& engine) {
    if (match == Match::kUnlisted) return engine.models.has_value() && engine.models->empty();
    return match == Match::kAny || engine.Serves(model);
  };
  std::vector<uint32_t> known;
  std::vector<uint32_t> working;
  std::vector<uint32_t> failing;
  for (uint32_t i = 0; i < engines_.size(); ++i) {
    const Engine& engine = engines_[i];
    if (!engine.listed || !may_have(engine)) continue;
    if (std::find(tried.begin(), tried.end(), i) != tried.end()) continue;
    (!engine.working ? failing : engine.models.has_value() ? known : working).push_back(i);
  }
  if (!known.empty()) return known;
  if (!working.empty() || failing.empty()) return working;
  return {*std::min_element(failing.begin(), failing.end(), [this](uint32_t a, uint32_t b) {
    return engines_[a].check_at < engines_[b].check_at;
  })};
}

bool EngineRoster::OnFailure(uint32_t number, bool by_check, TimeUs now, TimeUs max_pause_us) {
  Engine& engine = engines_[number];
  const bool change = engine.working;
  // All requests of an engine fail together, which is one failure.
  if (!change && !by_check) return false;
  engine.working = false;
  engine.check_at = now + std::min(engine.pause.Next(), max_pause_us);
  return change;
}

bool EngineRoster::OnSuccess(uint32_t number, TimeUs now, TimeUs check_after) {
  Engine& engine = engines_[number];
  if (engine.rest.Lasts(now)) {
    engine.check_at = engine.rest.until();
    return false;
  }
  const bool change = !engine.working;
  engine.working = true;
  engine.pause.Reset();
  engine.check_at = now + check_after;
  return change;
}

void EngineRoster::OnReply(uint32_t number, TimeUs now) {
  Engine& engine = engines_[number];
  if (!engine.working && engine.check_at != kNever)
    engine.check_at = std::min(engine.check_at, std::max(now, engine.rest.until()));
}

bool EngineRoster::OnError(uint32_t number, TimeUs now) {
  Engine& engine = engines_[number];
  const auto stands_in = [&](const Engine& other) {
    return &other != &engine && other.listed && other.working;
  };
  if (++engine.errors < kErrorsBeforeRest || !engine.working ||
      std::none_of(engines_.begin(), engines_.end(), stands_in)) {
    return false;
  }
  engine.working = false;
  engine.rest.Begin(now);
  if (engine.check_at != kNever) engine.check_at = engine.rest.until();
  return true;
}

void EngineRoster::OnGoodAnswer(uint32_t number) {
  engines_[number].errors = 0;
  engines_[number].rest.Reset();
}

std::vector<uint32_t> EngineRoster::TakeChecks(TimeUs now) {
  std::vector<uint32_t> due;
  for (uint32_t i = 0; i < engines_.size(); ++i) {
    if (engines_[i].listed && TakeCheck(i, now)) due.push_back(i);
  }
  return due;
}

bool EngineRoster::TakeCheck(uint32_t number, TimeUs now) {
  if (engines_[number].check_at > now) return false;
  engines_[number].check_at = kNever;
  return true;
}

}  // namespace kvasir
