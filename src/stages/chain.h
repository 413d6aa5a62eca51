// StageChain: a server's connections to its stages, in the order of their layers.
//
// A stage is a process that computes a range of the model's layers (pipeline parallelism). A step's
// rows, which are the activations of its tokens, return from each stage to the server. There, one
// thread for each stage relays them to the next stage. Every stage gets the commands in the order
// of the calls, even though a step's rows reach a late stage much later.
//
// The server first asks each stage with Hello, then calls Assign, and then asks each with Allocate
// (messages.h). Steps and reads may follow. A parameter `stage` is an index below size(); the
// server itself has none.
//
// The first fault of any stage ends all connections for good. There is no reconnecting, because a
// new stage would lack the KV of blocks that the server counts as cached. After a fault no call
// waits, and unfinished reads stay unfinished.
// Thread: one thread gives commands; any may ask for the failure and the metrics.
#ifndef KVASIR_STAGES_CHAIN_H_
#define KVASIR_STAGES_CHAIN_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "stages/link.h"

namespace kvasir {

class PrometheusText;

class StageChain {
 public:
  // Connects to the stages at `addresses`, which are in the order of their layers, with the
  // credentials in `login`. Waits without a time limit for those that do not listen yet or still
  // serve another server, and logs that. All errors of this class name the stage.
  static StatusOr<std::unique_ptr<StageChain>> Connect(std::span<const std::string> addresses,
                                                       const ControlLogin& login);
  // A chain with room for so many stages. REQUIRES: Add is called for each before any command.
  explicit StageChain(size_t stage_count) { stages_.reserve(stage_count); }
  ~StageChain();
  void Add(std::string address, std::unique_ptr<StageStream> stream);

  size_t size() const { return stages_.size(); }
  std::string NameOf(size_t stage) const { return "stage " + stages_[stage].address; }
  bool has_failed() const { return has_failed_.load(); }
  Status failure() const;  // The first fault; OK while there is none.

  // Queues a command that has no answer. Waits while the stage's queue is full.
  void Send(size_t stage, stages::Packet packet) { stages_[stage].link->Send(std::move(packet)); }
  // Sends Hello or Allocate, and waits for the answer. `Answer` is Offer or Ready, respectively.
  template <typename Answer>
  StatusOr<Answer> Ask(size_t stage, stages::Message question) {
    KV_ASSIGN_OR_RETURN(stages::Message answer, Exchange(stage, std::move(question)));
    if (Answer* expected = std::get_if<Answer>(&answer)) return std::move(*expected);
    return Internal("{}: it has sent a message out of order", NameOf(stage));
  }
  // Tells each stage to load its layers. ranges[0] is the server's, so stage i gets ranges[i + 1].
  void Assign(std::span<const LayerRange> ranges);
  std::vector<LayerRange> ranges() const;  // As given to Assign; empty before that.

  // A step on its way through the stages.
  struct StepState {
    size_t row_bytes = 0;     // The size of the rows between two stages.
    size_t result_bytes = 0;  // The size of the last stage's rows.
    TimeUs server_us = 0;     // The time that the server's layers took.
    TimeUs stages_us = 0;     // The same for all stages that have ended the step.
    std::string result = {};  // The last stage's rows, once it has ended the step.
  };
  // Queues the step at every stage, and sends `rows`, the output of the server's layers, to the
  // first. `result_bytes` is the size of the rows that the last stage must return, and is 0 if the
  // step needs no logits. `server_us` is the time that the server's layers took.
  void StartStep(const stages::Step& step, std::string rows, size_t result_bytes, TimeUs server_us);
  size_t steps_in_flight() const;
  // Returns when at most `max_count` steps are in flight, or the chain has failed. A step is in
  // flight from StartStep until the last stage has ended it.
  void AwaitSteps(size_t max_count);
  // Returns the latest step whose last stage has returned rows, and forgets it. Its `result` is
  // empty if there is none. It does not wait, so call AwaitSteps first. A later step with rows
  // replaces one that was not taken.
  StepState TakeResult();
  // The time that all stages together took for recent steps, divided by the server's time. Until a
  // step has ended it is the number of stages, because the ranges were chosen to take equally long.
  double stages_to_server_time_ratio() const;

  // Asks a stage for its layers' slice of a KV block. `to` must have exactly the slice's size
  // (KvSlicer), and stay valid until the read has ended or the chain has failed. The caller numbers
  // its reads, to follow them with OldestRead. REQUIRES: `number` is at least that of the call
  // before.
  void StartRead(size_t stage, stages::Read read, std::span<std::byte> to, uint64_t number);
  // The lowest number among the reads that have not ended; nullopt if all have.
  std::optional<uint64_t> OldestRead() const;

  void AppendMetrics(PrometheusText* text) const;

 private:
  struct OpenRead {
    std::span<std::byte> to;
    uint64_t number = 0;
  };
  struct Stage {
    std::string address;
    std::unique_ptr<StageStream> stream;
    std::unique_ptr<StageLink> link;
    std::thread relay = {};
    // The others are guarded by mutex_.
    std::optional<stages::Message> answer = {};  // For Ask.
    std::deque<OpenRead> reads = {};
    uint64_t ended_step_count = 0;
    TimeUs busy_us = 0;
  };

  StatusOr<stages::Message> Exchange(size_t stage, stages::Message question);
  // The loop of a stage's thread, which passes each of the stage's packets to HandlePacket.
  void Relay(size_t stage, StageLink& link);
  Status HandlePacket(size_t stage, stages::Packet packet) KV_REQUIRES(mutex_);
  bool IsLast(size_t stage) const { return stage + 1 == size(); }
  // The oldest step whose rows the stage has been sent, and has not returned; null if there is none.
  StepState* StepAt(size_t stage) KV_REQUIRES(mutex_);
  // Passes the rows of that step on to the next stage, or keeps them as its result.
  void EndStep(size_t stage, StepState& step, TimeUs computed_us, std::string rows)
      KV_REQUIRES(mutex_);

  std::vector<Stage> stages_;
  mutable Mutex mutex_;
  CondVar changed_;
  Status failure_ KV_GUARDED_BY(mutex_);
  std::atomic<bool> has_failed_{false};
  std::vector<LayerRange> ranges_ KV_GUARDED_BY(mutex_);
  std::deque<StepState> steps_ KV_GUARDED_BY(mutex_);  // In flight, the oldest first.
  StepState ended_step_ KV_GUARDED_BY(mutex_);
  TimeUs server_busy_us_ KV_GUARDED_BY(mutex_) = 0;
  // Exponentially decaying sums of the times of the steps that have ended.
  double recent_server_us_ KV_GUARDED_BY(mutex_) = 0;
  double recent_stages_us_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_CHAIN_H_
