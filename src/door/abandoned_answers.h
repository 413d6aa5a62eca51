// AbandonedAnswers: the unstreamed answers whose clients have left, so that a retry continues them.
//
// An answer is kept as its bookmarks (wire/frames.h), which the table does not read. So a server, a
// parent and a router use the same table for every protocol. docs/dev/SERVER.md has the design.
//
// Invariant: only the same key, router's client, target and body find an answer, and only once. No
//            answer is kept that began before a clear of its scopes, among the last kMaxClears.
// Thread:    any. Each call takes O(answers), of which kMaxBytes allows 4,096.
#ifndef KVASIR_DOOR_ABANDONED_ANSWERS_H_
#define KVASIR_DOOR_ABANDONED_ANSWERS_H_

#include <cstddef>
#include <cstdint>
#include <list>
#include <string>
#include <string_view>
#include <utility>

#include "base/clock.h"
#include "base/lru_cache.h"
#include "base/mutex.h"
#include "base/prometheus_text.h"
#include "door/clear_times.h"
#include "http/parser.h"
#include "kv/block_hash.h"

namespace kvasir {

// So often a sampled answer without a seed is continued. Otherwise a model that rambles would never get
// another seed.
inline constexpr uint32_t kMaxUnseededContinuations = 3;
// For a request of which RefusesRetry is true.
inline constexpr const char* kClearedRetryMessage =
    "A clear has erased the answer that this request continues, or may have before a restart";

// Whose an answer is, and so which clears erase it.
struct AnswerScopes {
  // `key` is empty if keys are not checked. A router's client comes from the request.
  static AnswerScopes Of(std::string_view key, const HttpRequest& request, std::string_view salt);

  BlockHash key = {};
  BlockHash client = {};  // Equal to `key` without a router's client.
  BlockHash salt = {};
};

struct AbandonedAnswer {
  // Notes how far an attempt has come. Bookmarks that do not extend the earlier ones are a new answer.
  void Advance(std::string_view all_bookmarks, uint64_t all_tokens);

  BlockHash request = {};
  AnswerScopes scopes = {};
  TimeUs began_at = 0;    // The arrival of its first attempt,
  TimeUs asked_at = 0;    // and of its latest.
  TimeUs expires_at = 0;  // The table sets it.
  std::string bookmarks = {};
  uint64_t tokens = 0;
  uint32_t continuations = 0;  // The retries that have added tokens to earlier ones.
  uint32_t max_continuations = 0;

  // At a router: the server that has the KV, and what a Continuation knows of it.
  uint32_t engine = 0;
  std::string answers_tag = {};
  uint64_t context_tokens = 0;
  // The time of its attempts: what it has cost, and what it has spent in a queue since its last token.
  TimeUs worked_us = 0;
  TimeUs waited_us = 0;
  bool has_moved = false;  // It has started afresh to leave such a queue.
};

class AbandonedAnswers {
 public:
  static constexpr TimeUs kKeepUs = 15 * 60'000'000;
  static constexpr size_t kMaxBytes = 16 << 20;
  static constexpr size_t kMinAnswerBytes = 4 << 10;
  static constexpr size_t kMaxClears = 4096;
  // A router's retry states the age of its answer, but not how long it has been on its way.
  static constexpr TimeUs kMaxTravelUs = 60'000'000;

  // `clock` must outlive it.
  explicit AbandonedAnswers(const Clock& clock) : clock_(clock) {}

  // These two say where the clears before this process are known. Call one before all other methods.
  void KeepClearsIn(std::string path) { clear_times_ = ClearTimes(std::move(path)); }
  void LeaveEarlierClearsToParent() { started_at_ = INT64_MIN; }
  // A router has asked, and may keep answers beyond this process. So clears go into the file.
  void ExpectRouterRetries() KV_EXCLUDES(mutex_);

  // The answer of a request that arrives now. It has no bookmarks.
  AbandonedAnswer Begin(const HttpRequest& request, std::string_view body) const;
  // Replaces `answer` by an abandoned one of the same request whose bookmarks begin with `known`, if
  // there is one.
  void Take(std::string_view known, AbandonedAnswer* answer) KV_EXCLUDES(mutex_);
  // Does nothing without bookmarks. In a full table, the key with the most bytes loses its oldest answer.
  void Keep(AbandonedAnswer answer) KV_EXCLUDES(mutex_);
  // Adds the tokens that came after Keep, unless the answer has been taken or erased.
  void Extend(const AbandonedAnswer& answer) KV_EXCLUDES(mutex_);

  void Clear(const AnswerScopes& scopes, bool all_salts) KV_EXCLUDES(mutex_);
  // Whether `request` is a router's retry of an answer that a clear has erased here. That clear may
  // not have passed the router. An answer that is older than this process needs ClearTimes.
  // Clears of this process also count if they came up to `doubt_us` before the stated start.
  bool RefusesRetry(const HttpRequest& request, const AnswerScopes& scopes,
                    TimeUs doubt_us = 0) const KV_EXCLUDES(mutex_);

  void CountResumed(uint64_t tokens) KV_EXCLUDES(mutex_);
  void CountRefused() KV_EXCLUDES(mutex_);  // The bookmarks of a retry were refused.
  void AppendMetrics(std::string_view prefix, PrometheusText* out) KV_EXCLUDES(mutex_);

 private:
  bool IsCleared(const AnswerScopes& scopes, TimeUs began_at) const KV_REQUIRES(mutex_);
  TimeUs UnixUsOf(TimeUs moment) const;
  void DropExpired() KV_REQUIRES(mutex_);
  void DropExcess() KV_REQUIRES(mutex_);

  const Clock& clock_;
  TimeUs started_at_ = clock_.Now();
  ClearTimes clear_times_;
  mutable Mutex mutex_;
  TimeUs uncleared_since_ KV_GUARDED_BY(mutex_) = started_at_;
  bool has_router_ KV_GUARDED_BY(mutex_) = false;
  std::list<AbandonedAnswer> answers_ KV_GUARDED_BY(mutex_);  // The oldest first.
  mutable LruCache<BlockHash, TimeUs> cleared_at_ KV_GUARDED_BY(mutex_){kMaxClears};  // By scope.
  uint64_t resumed_tokens_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t dropped_count_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_ABANDONED_ANSWERS_H_
