#include "api/running_requests.h"

#include <fmt/core.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/counted.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

constexpr TimeUs kQuietPrefillUs = 5'000'000;
constexpr TimeUs kPrefillLogPauseUs = 10'000'000;

}  // namespace

void RunningRequest::Watch(size_t prompt, std::weak_ptr<const std::atomic<WaitReason>> reason) {
  MutexLock lock(mutex_);
  reasons_[prompt] = std::move(reason);
}

// kNone if one of its prompts is being computed. Otherwise the reason of the first that waits.
WaitReason RunningRequest::WaitsFor() const {
  WaitReason first = WaitReason::kNone;
  for (const auto& watched : reasons_) {
    const auto current = watched.lock();
    if (current == nullptr) continue;
    const WaitReason reason = current->load();
    if (reason == WaitReason::kNone) return reason;
    if (first == WaitReason::kNone) first = reason;
  }
  return first;
}

void RunningRequest::NotePrefill(size_t prompt, const PromptProgress& progress, TimeUs now) {
  MutexLock lock(mutex_);
  prompts_[prompt] = progress;
  noted_at_ = now;
  if (began_at_.has_value()) return;
  began_at_ = now - progress.elapsed_us;
  log_at_ = *began_at_ + kQuietPrefillUs;
}

void RunningRequest::NoteGenerated(size_t prompt, uint64_t tokens) {
  MutexLock lock(mutex_);
  prompts_[prompt].read_tokens = prompts_[prompt].prompt_tokens;
  generated_tokens_ = tokens;
}

Json RunningRequest::Entry(TimeUs now) const {
  MutexLock lock(mutex_);
  uint64_t cached = 0;
  uint64_t processed = 0;
  std::optional<TimeUs> left_us;
  for (const PromptProgress& prompt : prompts_) {
    cached += prompt.cached_tokens;
    processed += prompt.read_tokens;
    left_us = std::max(left_us, prompt.left_us);
  }
  const bool prefills =
      began_at_.has_value() && (processed < origin_.prompt_tokens || generated_tokens_ == 0);
  const char* const other_state = generated_tokens_ > 0 ? "decode" : "queued";
  const WaitReason reason = WaitsFor();
  Json entry = {{"id", origin_.id},
                {"model", origin_.model},
                {"path", origin_.path},
                {"state", prefills ? "prefill" : other_state},
                {"waits_for", reason == WaitReason::kNone ? Json() : Json(NameOf(reason))},
                {"age_ms", (now - origin_.received_at) / 1000},
                {"prompt_tokens", origin_.prompt_tokens},
                {"cached_tokens", cached},
                {"processed_tokens", processed},
                {"generated_tokens", generated_tokens_}};
  if (!prefills) return entry;
  const TimeUs spent_us = noted_at_ - began_at_.value_or(0);
  const auto unread = static_cast<double>(origin_.prompt_tokens - processed);
  entry["left_ms"] = nullptr;
  entry["prefill_tokens_per_s"] = nullptr;
  if (!left_us.has_value() || reason != WaitReason::kNone) return entry;
  // Until a step has ended, the engine's estimate gives the speed.
  const bool is_measured = processed > cached && spent_us > 0;
  const double per_us =
      is_measured ? static_cast<double>(processed - cached) / static_cast<double>(spent_us)
                  : unread / static_cast<double>(std::max<TimeUs>(*left_us, 1));
  // The engine estimates each prompt by itself, and only those that have begun.
  if (is_measured && prompts_.size() > 1)
    left_us = std::max(*left_us, static_cast<TimeUs>(unread / per_us));
  // An estimate that has run out was wrong.
  if (const TimeUs end = noted_at_ + *left_us; end >= now) entry["left_ms"] = (end - now) / 1000;
  entry["prefill_tokens_per_s"] = std::round(per_us * 1e7) / 10;
  return entry;
}

bool RunningRequest::TakeLogTurn(TimeUs now) {
  MutexLock lock(mutex_);
  if (now < log_at_) return false;
  log_at_ = now + kPrefillLogPauseUs;
  return true;
}

std::shared_ptr<RunningRequest> RunningRequests::Add(RunningRequest::Origin origin,
                                                     size_t prompt_count) {
  auto request = std::make_shared<RunningRequest>(std::move(origin), prompt_count);
  MutexLock lock(mutex_);
  std::erase_if(requests_, [](const auto& listed) { return listed.expired(); });
  requests_.push_back(request);
  return request;
}

std::vector<std::shared_ptr<RunningRequest>> RunningRequests::Live() const {
  std::vector<std::shared_ptr<RunningRequest>> live;
  MutexLock lock(mutex_);
  for (const auto& listed : requests_) {
    if (auto request = listed.lock()) live.push_back(std::move(request));
  }
  return live;
}

Json RunningRequests::Entries(std::optional<uint32_t> tenant,
                              const std::optional<std::string>& client, TimeUs now) const {
  Json entries = Json::array();
  for (const auto& request : Live()) {
    const RunningRequest::Origin& origin = request->origin();
    if (origin.tenant != tenant.value_or(origin.tenant) ||
        origin.client != client.value_or(origin.client))
      continue;
    entries.push_back(request->Entry(now));
    if (!client.has_value()) entries.back()["key"] = origin.key_name;
  }
  return entries;
}

std::vector<std::string> RunningRequests::TakeLogLines(TimeUs now) {
  std::vector<std::string> lines;
  for (const auto& request : Live()) {
    if (!request->TakeLogTurn(now)) continue;
    const Json entry = request->Entry(now);
    if (TextMember(entry, "state") != "prefill" ||
        entry["processed_tokens"] == entry["cached_tokens"])
      continue;
    lines.push_back(fmt::format("prefill of {} on {}: {}", request->origin().id,
                                request->origin().model, DescribeProgress(entry)));
    if (entry["waits_for"].is_string()) lines.back() += ", paused";
  }
  return lines;
}

std::string DescribeProgress(const Json& entry) {
  const auto number = [&entry](const char* name) {
    return entry.contains(name) && entry[name].is_number() ? entry[name].get<uint64_t>() : 0;
  };
  const std::string state = TextMember(entry, "state");
  if (state == "loading") return "waits for its model";
  const std::string prompt = Counted(number("prompt_tokens"), "token");
  if (state == "queued") return prompt;
  const std::string read = fmt::format("{} ({} cached)", prompt, number("cached_tokens"));
  if (state == "decode") return fmt::format("{}, {} generated", read, number("generated_tokens"));
  std::string text = fmt::format("{} of {}", number("processed_tokens"), read);
  const double left_s = static_cast<double>(number("left_ms")) / 1000;
  if (left_s >= 1) text += fmt::format(", {} left", ShowSeconds(left_s));
  return text;
}

}  // namespace kvasir
