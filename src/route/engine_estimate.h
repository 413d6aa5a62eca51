// EngineEstimate: what the router knows of one engine: when it could begin with another prompt, how
// fast it reads, and how much it keeps cached.
//
// The prompts that an engine has to read form a queue, and the estimate is the time at which that
// queue is empty. A request adds the time that its prompt needs. Five observations correct it:
// - The engine reports its pending time (Kvasir does so with each reply). Requests that the engine had
//   not counted are added: those of the last kReportDelayUs. Kvasir sends the head of a stream when it
//   accepts the request. Such a report counts neither this request nor later ones, so these are added.
// - A streamed answer begins. Then the engine has read all prompts that were sent before this one.
//   If the engine reports, this is not assumed, because it may have prompts from other routers.
// - A request ends, perhaps with a refusal. Whatever was left of its time is taken out again.
// - An answer is late. The engine is expected to need as much more time as the answer is already
//   late, so that an engine that hangs gets no more requests.
// - The engine's metrics show prompts that other clients have sent. They count until the next metrics.
//   Without other clients, they count only until one of this router's prompts finishes prefill.
// Streamed answers show the speed directly: reading a prompt begins when it is sent, or when the answer
// before it begins, if that is later. For whole replies, the engine's time is divided evenly among the
// requests that it has at each moment. Sizes are those of RoutePrompt, in bytes of text.
// Deterministic. Thread: one at a time.
#ifndef KVASIR_ROUTE_ENGINE_ESTIMATE_H_
#define KVASIR_ROUTE_ENGINE_ESTIMATE_H_

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>

#include "base/clock.h"

namespace kvasir {

// The flex requests' part of a report. An engine that tells it lets chats pass them.
struct FlexLoad {
  TimeUs pending_us = 0;
  uint32_t sequences = 0;
};

// What an engine's metrics say, about the requests of all its clients.
struct EngineLoad {
  static constexpr TimeUs kIntervalUs = 500'000;  // How often a router reads them.

  uint32_t running = 0;
  uint32_t waiting = 0;
  std::optional<TimeUs> pending_us;  // As in OnReport.
  bool shares_store = false;         // It can load KV that other engines have computed.
  std::optional<FlexLoad> flex = {};
  // The highest utilization among the engine's models. The router displays it, but does not route by it.
  std::optional<double> utilization = {};
};

class EngineEstimate {
 public:
  static constexpr TimeUs kReportDelayUs = 100'000;

  // How long a prompt sent now would wait.
  TimeUs PendingUs(TimeUs now) const;
  // Whether speed() was measured.
  bool knows_speed() const { return busy_us_ > 0; }
  double speed() const { return knows_speed() ? read_ / busy_us_ : 0; }  // Per microsecond.

  uint32_t in_flight() const { return in_flight_; }
  uint32_t foreign() const { return foreign_; }  // Requests that did not pass through this router.
  // This clock runs at 1/n of real time while the engine has n requests. So it advances during a
  // request by that request's share of the engine's time.
  double SharedUs(TimeUs now) const;

  // The age is how much the engine has read so far. What it read at oldest_cached() or later should
  // still be cached.
  uint64_t age() const { return age_; }
  uint64_t oldest_cached() const;

  // A prompt was sent of which `uncached` must be computed, which takes `work_us`. `number` must be
  // larger than that of earlier requests; `stream`: OnAnswer will tell when the answer begins.
  void OnSent(uint64_t number, uint64_t uncached, TimeUs work_us, bool stream, TimeUs now);
  // The answer begins. Returns how long the engine worked on this prompt alone.
  TimeUs OnAnswer(uint64_t number, TimeUs sent_at, TimeUs now);
  // The request has ended in any way.
  void OnEnd(uint64_t number, TimeUs now);

  // The reply to a request says how long the prompts that the engine has will take.
  void OnReport(uint64_t number, TimeUs pending_us, TimeUs now);
  // `own` of the requests in `load` may be this router's. The prompt of each other one that waits is
  // taken to need `prompt_us`.
  void OnLoad(const EngineLoad& load, uint32_t own, TimeUs prompt_us, TimeUs now);
  // The engine took `busy_us` for as much work as reading `size`.
  void OnSpeed(double size, double busy_us);
  // The first `cached` chunks of a prompt were cached. `ages`: the engine's ages when it had read
  // the chunks before (PrefixIndex::AgesOf). `age`: the engine's age when it got the request.
  void OnCached(uint32_t cached, std::span<const uint64_t> ages, uint64_t age);

 private:
  struct Sent {
    TimeUs at = 0;
    TimeUs work_us = 0;
    uint64_t number = 0;
  };
  struct Queued {
    TimeUs work_us = 0;
    TimeUs due = 0;  // When the prompt should have been read; 0 once a report includes it.
  };
  struct Unanswered {
    TimeUs due = 0;
    TimeUs work_before = 0;  // work_sent_ without this request,
    TimeUs work_until = 0;   // and with it.
  };

  void AdvanceSharedClock(TimeUs now);
  void ForgetOwnLoad();
  void Withdraw(uint64_t number, const Queued& ended, TimeUs now);

  uint32_t in_flight_ = 0;
  uint32_t foreign_ = 0;
  double shared_us_ = 0;
  TimeUs shared_at_ = 0;  // When the shared clock showed shared_us_.
  TimeUs free_at_ = 0;
  TimeUs free_of_all_at_ = 0;  // The same with the prompts that the last metrics showed.
  bool reports_ = false;
  TimeUs work_sent_ = 0;                       // Sum of all work_us.
  std::deque<Sent> recent_;                    // At most kReportDelayUs old when it was last used.
  std::map<uint64_t, Unanswered> unanswered_;  // Streams, by number.
  std::map<uint64_t, Queued> queued_;          // These, and the requests for whole replies.
  TimeUs last_answer_at_ = 0;
  double read_ = 0, busy_us_ = 0;  // Sums of measurements, older ones fading.
  uint64_t age_ = 0;
  double kept_ =
      1e18;  // How much text the engine reads until it evicts what it has not used since.
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_ENGINE_ESTIMATE_H_
