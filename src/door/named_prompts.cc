#include "door/named_prompts.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/check.h"
#include "base/counted.h"
#include "base/ids.h"
#include "base/strings.h"
#include "door/model_list.h"
#include "io/terminal.h"
#include "io/url.h"
#include "wire/fields.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

constexpr size_t kPromptTagDigits = 16;
constexpr const char* kPromptStateNames[] = {"prefill", "ready", "on demand"};
// An editor may save this often during one answer.
constexpr size_t kMaxReplacedTexts = 32;

std::string TagOfPromptText(const std::string& text) {
  return ToHex(DigestOfText(text)).substr(0, kPromptTagDigits);
}

// By their names in JSON and in metrics.
std::map<std::string, uint32_t> CountsOfDocuments(const PromptStatus& status) {
  using enum PromptStatus::State;
  return {{"ready", status.CountOf(kReady)},
          {"waiting", status.CountOf(kPrefill)},
          {"on_demand", status.CountOf(kOnDemand)},
          {"skipped", status.skipped_count}};
}

Json EntryOfPrompt(const NamedPrompt& prompt, const PromptStatus& status, Json base) {
  const bool is_loaded = TextMember(base.value("status", Json()), "value") == "loaded";
  // The status lags behind a new text.
  const auto state = status.tag == prompt.Tag() ? status.state : PromptStatus::State::kPrefill;
  base["id"] = prompt.name;
  base["parent"] = prompt.model;
  base["prompt"] = {
      {"tokens", status.tokens},
      {"state", is_loaded ? NameOfState(state) : "unloaded"},
      {"pinned", is_loaded && state == PromptStatus::State::kReady && status.is_pinned}};
  if (prompt.state == NamedPrompt::State::kFailed)
    base["prompt"] = {{"tokens", 0}, {"state", "failed"}, {"pinned", false}};
  if (!prompt.folder.empty()) base["prompt"]["documents"] = CountsOfDocuments(status);
  if (!status.problem.empty()) base["prompt"]["problem"] = status.problem;
  if (!status.problem.empty() && is_loaded && state != PromptStatus::State::kPrefill)
    base["prompt"]["state"] = "failed";
  if (!prompt.problem.empty()) base["prompt"]["problem"] = prompt.problem;
  if (prompt.ignores_case) base["prompt"]["ignores_case"] = true;
  if (!prompt.key_group.empty()) base["prompt"]["cache"] = prompt.key_group;
  return base;
}

}  // namespace

bool NamedPrompt::IsCalled(std::string_view asked) const {
  return IsSameModelName(name, asked, /*is_ollamas=*/ignores_case);
}

std::optional<std::string_view> NamedPrompt::PathIn(std::string_view asked) const {
  if (folder.empty() || asked.size() <= name.size() || asked[name.size()] != '/')
    return std::nullopt;
  const std::string_view start = asked.substr(0, name.size());
  if (ignores_case ? !EqualsIgnoreCase(start, name) : start != name) return std::nullopt;
  return asked.substr(name.size() + 1);
}

std::string NamedPrompt::Tag() const { return TagOfPromptText(text); }

void NamedPrompt::SetText(PromptText next) {
  std::erase(replaced_texts, next.text);
  if (!text.empty()) replaced_texts.push_back(std::move(text));
  if (replaced_texts.size() > kMaxReplacedTexts) replaced_texts.erase(replaced_texts.begin());
  text = std::move(next.text);
  pictures = std::move(next.pictures);
  state = State::kCurrent;
  problem.clear();
}

std::optional<NamedPrompt> NamedPrompt::AsOfFingerprint(std::string_view fingerprint) const {
  for (const std::string& replaced : replaced_texts) {
    if (!fingerprint.ends_with(TagOfPromptText(replaced))) continue;
    NamedPrompt earlier = *this;
    earlier.SetText({replaced});
    return earlier;
  }
  return std::nullopt;
}

const char* NameOfState(PromptStatus::State state) { return kPromptStateNames[Index(state)]; }

std::string DescribeDocuments(const PromptStatus& status) {
  using enum PromptStatus::State;
  std::string text =
      fmt::format("{} ready, {} waiting", Counted(status.CountOf(kReady), "document"),
                  status.CountOf(kPrefill));
  if (status.CountOf(kOnDemand) > 0)
    text += fmt::format(", {} on demand", status.CountOf(kOnDemand));
  text += fmt::format(" and {} skipped", Counted(status.skipped_count, "file"));
  if (status.seconds_left > 0)
    text += fmt::format("; about {} left", ShowSeconds(status.seconds_left));
  return text;
}

std::string FormatPromptStatus(const PromptStatus& status) {
  return DumpJson(Json::array({status.name, status.tag, status.tokens, Index(status.state),
                               status.is_pinned, status.document_counts, status.skipped_count,
                               status.seconds_left, status.problem, status.troubles}));
}

PromptStatus ReadPromptStatus(std::string_view text) {
  const Json members = ReadJson(text);
  return {members[0], members[1], members[2], members[3], members[4],
          members[5], members[6], members[7], members[8], members[9]};
}

ApiError OnlyForChats(const std::string& prompt, const std::string& model) {
  return BadField(
      "model",
      "'{}' is a named prompt, which only chats can use; for this request, name its model '{}'",
      prompt, model);
}

ApiError PromptHasFailed(const NamedPrompt& prompt, HttpHeaders* reply) {
  reply->Add(kFailedAdapterField, "prompt");
  ApiError error = NotAvailable(fmt::format(
      "The named prompt '{}' has no text until the server's operator has fixed this: {}",
      prompt.name, prompt.problem));
  error.code = "prompt_unavailable";
  return error;
}

ApiError LibraryIsUnread(const std::string& name, const std::string& problem, HttpHeaders* reply) {
  reply->Add(kFailedAdapterField, "prompt");
  ApiError error =
      NotAvailable(fmt::format("The library '{}' cannot answer now: {}", name, problem));
  error.code = "prompt_unavailable";
  return error;
}

ApiError ModelOrPromptNotFound(std::string_view name) {
  ApiError error = ModelNotFound(name);
  error.message = fmt::format(
      "There is no model '{}'; GET /v1/models lists the names that you may use. Send one of "
      "them. A new named prompt needs a section [prompt NAME] in the configuration file, and a "
      "restart. A group's prompt needs a key with that group's cache=",
      name);
  return error;
}

bool WantsPromptsListed(const HttpRequest& request) {
  const HttpHeaders& headers = request.headers;
  return headers.Find(kRouterField) == nullptr || headers.Find(kPromptsField) != nullptr ||
         headers.Find(kBatchField) != nullptr;
}

NamedPrompts::NamedPrompts(const std::vector<NamedPrompt>& prompts) : empty_(prompts.empty()) {
  for (const NamedPrompt& prompt : prompts)
    prompts_.push_back(std::make_shared<NamedPrompt>(prompt));
}

std::vector<NamedPrompts::Prompt> NamedPrompts::all() const {
  MutexLock lock(mutex_);
  return prompts_;
}

NamedPrompts::Prompt NamedPrompts::Find(std::string_view name) const {
  MutexLock lock(mutex_);
  // Two names may differ only in their case.
  for (const Prompt& prompt : prompts_) {
    if (IsSameModelName(prompt->name, name, /*is_ollamas=*/false)) return prompt;
  }
  for (const Prompt& prompt : prompts_) {
    if (prompt->IsCalled(name)) return prompt;
  }
  // Of the libraries "hr" and "hr/old", the second has "hr/old/leave.pdf".
  Prompt library;
  for (const Prompt& prompt : prompts_) {
    if (prompt->PathIn(name).has_value() &&
        (library == nullptr || prompt->name.size() > library->name.size()))
      library = prompt;
  }
  return library;
}

std::vector<std::string> NamedPrompts::NamesForTag() const {
  std::vector<std::string> names;
  for (const Prompt& prompt : all()) {
    names.push_back(
        fmt::format("{} {} {}", prompt->name, prompt->key_group, JoinTexts(prompt->files, " ")) +
        prompt->folder);
  }
  return names;
}

NamedPrompts::Prompt NamedPrompts::Replace(NamedPrompt prompt) {
  MutexLock lock(mutex_);
  const auto found = std::ranges::find(prompts_, prompt.name, &NamedPrompt::name);
  KV_CHECK(found != prompts_.end());
  *found = std::make_shared<NamedPrompt>(std::move(prompt));
  return *found;
}

PromptStatus NamedPrompts::StatusOf(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto found = statuses_.find(name);
  return found != statuses_.end() ? found->second : PromptStatus{name};
}

void NamedPrompts::SetStatus(PromptStatus status) {
  MutexLock lock(mutex_);
  PromptStatus& kept = statuses_[status.name];
  kept = std::move(status);
}

void NamedPrompts::AppendEntries(const HttpRequest& request, const PromptAccess& access,
                                 Json* entries) const {
  if (!WantsPromptsListed(request)) return;
  const bool has_all_texts = QueryValue(request.query, "texts") != "one";
  const std::string shown = QueryValue(request.query, "text_of");
  for (const Prompt& prompt : all()) {
    const Json* const base = FindModelEntry(*entries, prompt->model);
    if (base == nullptr || !access.Allows(prompt->key_group)) continue;
    Json entry = EntryOfPrompt(*prompt, StatusOf(prompt->name), *base);
    if (has_all_texts || prompt->IsCalled(shown)) entry[kCardMember]["system"] = prompt->text;
    entries->push_back(std::move(entry));
  }
}

void NamedPrompts::AppendMetrics(const PromptAccess& access, PrometheusText* text) const {
  std::vector<PromptStatus> statuses;
  for (const Prompt& prompt : all()) {
    if (access.Allows(prompt->key_group)) statuses.push_back(StatusOf(prompt->name));
  }
  if (statuses.empty()) return;
  text->Begin("kvasir_prompt_documents", MetricType::kGauge,
              "Documents of a named prompt, by the state of their KV");
  for (const PromptStatus& status : statuses) {
    for (const auto& [state, count] : CountsOfDocuments(status))
      text->Sample(count, {{"prompt", status.name}, {"state", state}});
  }
  text->Begin("kvasir_prompt_prefill_left_seconds", MetricType::kGauge,
              "Estimated time until a named prompt is prefilled");
  for (const PromptStatus& status : statuses)
    text->Sample(status.seconds_left, {{"prompt", status.name}});
}

void NamedPrompts::AddToHealth(const std::optional<PromptAccess>& access, Json* health) const {
  std::vector<std::string> lines;
  const auto add = [&lines](std::string line) {
    if (std::ranges::count(lines, line) == 0) lines.push_back(std::move(line));
  };
  for (const Prompt& prompt : all()) {
    const bool is_shown = access.has_value() && access->Allows(prompt->key_group);
    const PromptStatus status = StatusOf(prompt->name);
    for (const std::string& trouble : status.troubles) {
      add(is_shown ? fmt::format("{} {}", prompt->name, trouble)
                   : "a library has trouble; ask with a key that may use it to see why");
    }
    const bool is_current = prompt->state == NamedPrompt::State::kCurrent;
    const std::string& problem = is_current ? status.problem : prompt->problem;
    if (is_current && problem.empty()) continue;
    const char* const verb = is_current ? "cannot answer now"
                             : prompt->state == NamedPrompt::State::kFailed
                                 ? "fails"
                                 : "hangs, and keeps its last text";
    add(is_shown ? fmt::format("{} {}: {}", prompt->name, verb, problem)
                 : fmt::format("a prompt {}; ask with a key that may use it to see why", verb));
  }
  if (!lines.empty()) (*health)["prompts"] = lines;
}

}  // namespace kvasir
