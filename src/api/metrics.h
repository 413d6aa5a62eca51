// ApiMetrics: what the API measures itself, and all metrics as Prometheus text.
//
// Latencies are taken where a client would see them: on the way out, when an event reaches the
// reply. Names are kvasir_*; a few come under vLLM's names too, so that dashboards and autoscalers
// made for it work. Thread: any.
#ifndef KVASIR_API_METRICS_H_
#define KVASIR_API_METRICS_H_

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "base/prometheus_text.h"
#include "door/key_counts.h"
#include "door/metrics.h"
#include "engine/request_engine.h"
#include "http/server.h"
#include "protocol/adjustments.h"
#include "protocol/reuse_loss.h"

namespace kvasir {

// A store of KV, and whether it works.
struct StoreState {
  std::string_view kind;             // "host", "disk" or "remote".
  std::string problem;               // Empty: it works.
  std::vector<StoreMember> members;  // At least one; without address if the store has no parts.
  uint64_t missed_copies = 0;
};
std::vector<StoreState> StatesOf(const RequestEngine& engine);

class ApiMetrics {
 public:
  // A reply was complete (or its client gone: status 499).
  void CountReply(std::string_view route, int status) KV_EXCLUDES(mutex_);
  void ObserveFirstToken(double seconds) KV_EXCLUDES(mutex_);  // Since the request had come.
  void ObserveGap(double seconds) KV_EXCLUDES(mutex_);         // Between two tokens of a choice.
  // A grammar was compiled that leaves this many keywords of tools unenforced.
  void CountUnenforcedKeywords(uint64_t count) KV_EXCLUDES(mutex_);
  // A generation ended, `seconds` after its request had come.
  void ObserveEnd(double seconds, const RequestSummary& summary) KV_EXCLUDES(mutex_);
  // The server had no memory or no time to predict the next turn of a chat.
  void CountUnpredictedTurn() KV_EXCLUDES(mutex_);
  // For a prompt that does not invoke its activated adapter. Returns the count for that adapter.
  uint64_t CountUninvoked(uint32_t adapter_id) KV_EXCLUDES(mutex_);
  void CountAdjustments(const Adjustments& adjustments) KV_EXCLUDES(mutex_);
  // An answer is complete.
  void ObserveFinish(FinishReason reason) KV_EXCLUDES(mutex_);
  void ObserveLoss(const ReuseLoss& loss) KV_EXCLUDES(mutex_);
  LossTotals losses() const KV_EXCLUDES(mutex_);
  // Render leaves these out, because not every client may see them.
  KeyCounts& keys() { return keys_; }
  const KeyCounts& keys() const { return keys_; }

  // `engine` is absent while the model loads, `http` if its source was not set.
  std::string Render(std::string_view model_name, const std::optional<EngineSnapshot>& engine,
                     const std::optional<HttpServerCounters>& http,
                     const std::vector<StoreState>& stores = {}) const KV_EXCLUDES(mutex_);

 private:
  KeyCounts keys_;
  mutable Mutex mutex_;
  std::map<std::pair<std::string, int>, uint64_t> replies_ KV_GUARDED_BY(mutex_);
  uint64_t unenforced_keywords_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t unpredicted_turns_ KV_GUARDED_BY(mutex_) = 0;
  std::map<uint32_t, uint64_t> uninvoked_prompts_ KV_GUARDED_BY(mutex_);  // By adapter.
  std::array<uint64_t, Adjustments::kNames.size()> adjusted_ KV_GUARDED_BY(mutex_){};
  Histogram first_token_ KV_GUARDED_BY(mutex_);
  Histogram gap_ KV_GUARDED_BY(mutex_);
  Histogram end_ KV_GUARDED_BY(mutex_);
  Histogram queue_ KV_GUARDED_BY(mutex_);
  Histogram prefill_ KV_GUARDED_BY(mutex_);
  Histogram decode_ KV_GUARDED_BY(mutex_);
  Histogram per_token_ KV_GUARDED_BY(mutex_);
  Histogram prompt_tokens_ KV_GUARDED_BY(mutex_){Histogram::Of::kTokens};
  Histogram generated_tokens_ KV_GUARDED_BY(mutex_){Histogram::Of::kTokens};
  std::map<FinishReason, uint64_t> finished_ KV_GUARDED_BY(mutex_);
  LossTotals losses_ KV_GUARDED_BY(mutex_){};
};

}  // namespace kvasir

#endif  // KVASIR_API_METRICS_H_
