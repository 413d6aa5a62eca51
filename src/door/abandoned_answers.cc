#include "door/abandoned_answers.h"

#include <fmt/core.h>

#include <algorithm>
#include <array>
#include <initializer_list>
#include <map>
#include <optional>
#include <utility>

#include "base/unix_time.h"
#include "door/api_keys.h"
#include "wire/frames.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

BlockHash DigestOfParts(std::initializer_list<std::string_view> parts) {
  std::string digests;
  for (const std::string_view part : parts) digests += ToHex(DigestOfText(part));
  return DigestOfText(digests);
}

size_t ChargedBytes(const AbandonedAnswer& answer) {
  return std::max(AbandonedAnswers::kMinAnswerBytes, sizeof(answer) + answer.bookmarks.size());
}

}  // namespace

AnswerScopes AnswerScopes::Of(std::string_view key, const HttpRequest& request,
                              std::string_view salt) {
  return {DigestOfParts({key, "client", ""}),
          DigestOfParts({key, "client", RouterClientOf(request).id}),
          DigestOfParts({key, "salt", salt})};
}

void AbandonedAnswer::Advance(std::string_view all_bookmarks, uint64_t all_tokens) {
  if (!all_bookmarks.starts_with(bookmarks)) {
    began_at = asked_at;
    continuations = 0;
  } else if (tokens > 0 && all_tokens > tokens) {
    ++continuations;
  }
  bookmarks = all_bookmarks;
  tokens = all_tokens;
  expires_at = 0;
}

AbandonedAnswer AbandonedAnswers::Begin(const HttpRequest& request, std::string_view body) const {
  AbandonedAnswer answer;
  answer.request =
      DigestOfParts({ShownKey(request), RouterClientOf(request).id, request.target, body});
  answer.asked_at = clock_.Now();
  answer.began_at = answer.asked_at;
  return answer;
}

void AbandonedAnswers::Take(std::string_view known, AbandonedAnswer* answer) {
  MutexLock lock(mutex_);
  DropExpired();
  const auto found = std::ranges::find_if(answers_, [&](const AbandonedAnswer& kept) {
    return kept.request == answer->request && kept.bookmarks.starts_with(known);
  });
  if (found == answers_.end()) return;
  found->asked_at = answer->asked_at;
  *answer = std::move(*found);
  answers_.erase(found);
}

void AbandonedAnswers::Keep(AbandonedAnswer answer) {
  if (answer.bookmarks.empty()) return;
  MutexLock lock(mutex_);
  if (IsCleared(answer.scopes, answer.began_at)) return;
  if (answer.continuations >= answer.max_continuations) {
    ++dropped_count_;
    return;
  }
  // A retry that was turned away does not renew the answer.
  if (answer.expires_at == 0) answer.expires_at = clock_.Now() + kKeepUs;
  answer.bookmarks.shrink_to_fit();
  answers_.push_back(std::move(answer));
  DropExpired();
  DropExcess();
}

void AbandonedAnswers::Extend(const AbandonedAnswer& answer) {
  MutexLock lock(mutex_);
  for (AbandonedAnswer& kept : answers_) {
    if (kept.request != answer.request || !answer.bookmarks.starts_with(kept.bookmarks)) continue;
    kept.bookmarks = answer.bookmarks;
    kept.bookmarks.shrink_to_fit();
    kept.tokens = answer.tokens;
  }
  DropExcess();
}

void AbandonedAnswers::Clear(const AnswerScopes& scopes, bool all_salts) {
  MutexLock lock(mutex_);
  const BlockHash& scope = all_salts ? scopes.client : scopes.salt;
  uncleared_since_ = clock_.Now();
  cleared_at_.Put(scope, uncleared_since_);
  clear_times_.Note(scope, UnixUsOf(uncleared_since_));
  for (auto next = answers_.begin(); next != answers_.end();) {
    next = IsCleared(next->scopes, next->began_at) ? answers_.erase(next) : std::next(next);
  }
}

bool AbandonedAnswers::RefusesRetry(const HttpRequest& request, const AnswerScopes& scopes,
                                    TimeUs doubt_us) const {
  const std::optional<uint64_t> age_us = NumberIn(request.headers, kRetryField);
  if (!age_us.has_value()) return false;
  const TimeUs began_at =
      clock_.Now() - static_cast<TimeUs>(std::min<uint64_t>(*age_us, kNever / 2));
  MutexLock lock(mutex_);
  if (IsCleared(scopes, began_at - doubt_us)) return true;
  if (began_at >= started_at_) return false;
  return std::ranges::any_of(std::array{scopes.key, scopes.client, scopes.salt},
                             [&](const BlockHash& scope) {
                               return clear_times_.UnclearedSince(scope) >= UnixUsOf(began_at);
                             });
}

void AbandonedAnswers::ExpectRouterRetries() {
  MutexLock lock(mutex_);
  if (!std::exchange(has_router_, true)) clear_times_.Create(UnixUsOf(uncleared_since_));
}

TimeUs AbandonedAnswers::UnixUsOf(TimeUs moment) const {
  return UnixTimeUs() - (clock_.Now() - moment);
}

bool AbandonedAnswers::IsCleared(const AnswerScopes& scopes, TimeUs began_at) const {
  for (const BlockHash& scope : {scopes.key, scopes.client, scopes.salt}) {
    const TimeUs* cleared_at = cleared_at_.Find(scope);
    if (cleared_at != nullptr && *cleared_at >= began_at) return true;
  }
  return false;
}

void AbandonedAnswers::DropExpired() {
  dropped_count_ += answers_.remove_if(
      [now = clock_.Now()](const AbandonedAnswer& kept) { return kept.expires_at <= now; });
}

void AbandonedAnswers::DropExcess() {
  std::map<BlockHash, size_t> bytes_of_key;
  size_t bytes = 0;
  for (const AbandonedAnswer& kept : answers_) {
    bytes_of_key[kept.scopes.key] += ChargedBytes(kept);
    bytes += ChargedBytes(kept);
  }
  while (bytes > kMaxBytes) {
    // The first of the largest, which is that key's oldest.
    const auto victim = std::ranges::max_element(
        answers_, {}, [&](const AbandonedAnswer& kept) { return bytes_of_key[kept.scopes.key]; });
    bytes_of_key[victim->scopes.key] -= ChargedBytes(*victim);
    bytes -= ChargedBytes(*victim);
    answers_.erase(victim);
    ++dropped_count_;
  }
}

void AbandonedAnswers::CountResumed(uint64_t tokens) {
  MutexLock lock(mutex_);
  resumed_tokens_ += tokens;
}

void AbandonedAnswers::CountRefused() {
  MutexLock lock(mutex_);
  ++dropped_count_;
}

void AbandonedAnswers::AppendMetrics(std::string_view prefix, PrometheusText* out) {
  MutexLock lock(mutex_);
  DropExpired();
  out->Counter(fmt::format("{}_resumed_tokens_total", prefix),
               "Output tokens that retries took over from abandoned attempts", resumed_tokens_);
  out->Gauge(fmt::format("{}_abandoned_answers", prefix), "Answers that are kept for a retry",
             answers_.size());
  out->Counter(fmt::format("{}_dropped_answers_total", prefix),
               "Abandoned answers that expired, were displaced or refused, or had too many retries",
               dropped_count_);
}

}  // namespace kvasir
