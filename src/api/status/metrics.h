// ApiMetrics: what the API measures itself, and all metrics as Prometheus text.
//
// Latencies are taken where a client would see them: on the way out, when an event reaches the
// reply. Names are kvasir_*; a few come under vLLM's names too, so that dashboards and autoscalers
// made for it work. Thread: any.
#ifndef KVASIR_API_STATUS_METRICS_H_
#define KVASIR_API_STATUS_METRICS_H_

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "api/cache/reuse_loss.h"
#include "api/keys/key_counts.h"
#include "api/prompt/adjustments.h"
#include "base/mutex.h"
#include "base/prometheus_text.h"
#include "engine/engine.h"
#include "http/server.h"

namespace kvasir {

// Counts per upper bound, as Prometheus wants them. Not synchronized.
class Histogram {
 public:
  enum class Of : uint8_t { kSeconds, kTokens };
  explicit Histogram(Of of = Of::kSeconds) : bounds_(of == Of::kTokens ? kTokens : kSeconds) {}

  void Observe(double value);

  void AppendTo(std::string_view name, std::string_view help, const MetricLabels& labels,
                PrometheusText* out) const;

 private:
  using Bounds = std::array<double, 21>;
  static constexpr Bounds kSeconds = {0.001, 0.0025, 0.005, 0.01,  0.025, 0.05,  0.075,
                                      0.1,   0.25,   0.5,   0.75,  1.0,   2.5,   5.0,
                                      10.0,  30.0,   60.0,  120.0, 300.0, 600.0, 1800.0};
  static constexpr Bounds kTokens = {1,    2,   5,   10,  20,  50,  100, 200, 500, 1000, 2000,
                                     5000, 1e4, 2e4, 5e4, 1e5, 2e5, 5e5, 1e6, 2e6, 5e6};
  const Bounds& bounds_;
  std::array<uint64_t, std::tuple_size_v<Bounds> + 1> counts_{};  // The last: above all bounds.
  double sum_ = 0;
  uint64_t count_ = 0;
};

// A store of KV, and whether it works.
struct StoreState {
  std::string_view kind;             // "host", "disk" or "remote".
  std::string problem;               // Empty: it works.
  std::vector<StoreMember> members;  // At least one; without address if the store has no parts.
  uint64_t missed_copies = 0;
};
std::vector<StoreState> StatesOf(const Engine* engine);  // Empty for null.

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

// Appends nothing without HTTPS.
void AppendCertificateExpiry(const HttpServerCounters& http, PrometheusText* out);

}  // namespace kvasir

#endif  // KVASIR_API_STATUS_METRICS_H_
