// Engine: takes requests, runs the model on the scheduler's plans, and sends each token to the
// stream of its request.
//
// One thread owns the engine, and with it the KV cache, the sequences and the samplers. In `serve`
// that thread calls Run. In other commands it calls RunOnce until its requests are over. Other
// threads use Submit, Cancel and Ask, whose commands wait in a mailbox until the next turn, and
// read snapshots. So a step never waits for a request handler.
//
// A turn: take commands, let the draft model guess, answer questions about the cache, collect the
// stores' replies, Plan, carry out its store commands and copies, run the image encoder, run the
// model, choose tokens, Commit, deliver.
// Request handlers see only its RequestEngine; those of the cache see all of it.
// Thread: Run and RunOnce by one thread; everything else by any.
#ifndef KVASIR_ENGINE_ENGINE_H_
#define KVASIR_ENGINE_ENGINE_H_

#include <array>
#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <unordered_map>
#include <variant>
#include <vector>

#include "base/clock.h"
#include "base/mailbox.h"
#include "base/mutex.h"
#include "base/published.h"
#include "engine/cache_limit.h"
#include "engine/draft/draft_model.h"
#include "engine/images/image_supply.h"
#include "engine/request_engine.h"
#include "engine/sampling/step_sampler.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/scheduler/step_plan.h"
#include "engine/stores/store_client.h"
#include "engine/stores/stored_values.h"
#include "engine/stream_waker.h"
#include "model/runner.h"
#include "request/request.h"

namespace kvasir {

class Scheduler;

class Engine final : public RequestEngine {
 public:
  struct Options {
    SchedulerOptions scheduler;
    StepCost::Options cost;
    bool has_head = true;                   // Otherwise requests that need logits are refused.
    std::vector<BlockStore*> stores;        // Where KV is kept outside the process.
    std::shared_ptr<BlockBuffers> buffers;  // For transfers to and from `stores`.
    WorkerTeam* team = nullptr;             // Chooses the tokens; null: the engine thread does.
    std::optional<DraftParts> draft;        // REQUIRES: speculation is not off.
    ImageEncoder* encoder = nullptr;        // Null: prompts with images are refused.
    // Reads the memory that the process could still get. The cache shrinks to keep `reserve_bytes` of
    // it free. Empty: it keeps its budget.
    std::function<uint64_t()> available_bytes;
    uint64_t reserve_bytes = 0;
  };
  static constexpr size_t kMaxQuestions = 256;      // Waiting for their turn.
  static constexpr uint32_t kQuestionsPerTurn = 4;  // So that questions do not hold up a step.

  // All referenced objects must outlive the engine.
  Engine(const Options& options, ModelRunner& runner, KvCache& kv, const Tokenizer& tokenizer,
         const Clock& clock);
  ~Engine() override;

  StatusOr<Submitted> Submit(GenerateRequest request, std::function<void()> waker) override;

  // Waits while too many commands wait: a cancel must not be lost.
  void Cancel(RequestId id) override { Send(Cancellation{id, /*when_saved=*/false}); }
  void CancelWhenSaved(RequestId id) override { Send(Cancellation{id, /*when_saved=*/true}); }

  // Offers a prompt to be computed while there is no request. False if too many commands wait, or
  // the engine stops.
  bool Predict(Prediction prediction);

  // Runs `question` on the cache, on the engine thread, between two steps. It must do little and
  // wait for nothing; if it returns false it is called again in a later turn. If the engine stops
  // or too many questions wait, it gets an error in place of the cache. So it is called at least
  // once, unless Ask itself fails.
  using Question = std::function<bool(StatusOr<KvCache*> cache, TimeUs now)>;
  Status Ask(Question question);

  // Values in the stores, as in StoredValues. These fail as Ask does. Otherwise `done` is called
  // once, on the engine thread, and must do as little as a question.
  bool keeps_values() const { return values_.has_stores(); }
  Status GetValue(const ValueKey& key, TimeUs patience_us, std::function<void(StoredValue)> done);
  Status RemoveValue(const ValueKey& key, size_t bytes);

  // The engine's access to the stores, for use in questions.
  StoreClient* store_client() { return &stores_; }
  const StepCost& cost() const;  // Likewise.

  // For work that begins before its Submit, or goes on after its end. Any thread may call it.
  ClearGeneration NoteGeneration(const BlockHash& root) { return generations_.Note(root); }
  // For use in questions, before a root is cleared: ends its generation and its transfers, so only
  // later requests save anything under it. The blocks of running requests are hidden, and evicted
  // when these end. The draft model forgets it too, and so does the cache of
  // image embeddings.
  void StopTransfers(const BlockHash& root, TimeUs now);
  // The stores, in the order of Options::stores.
  const std::vector<BlockStore*>& stores() const override { return stores_.stores(); }
  bool has_states() const override { return kv_.layout().has_states(); }
  WantedPlaces wanted_places() const override {
    return has_states() || kv_.layout().max_window() > 0 ? WantedPlaces::kAll : WantedPlaces::kNone;
  }

  EngineSnapshot snapshot() const override;

  // Also returns if the runner fails. All requests then end with an error, and nothing more is saved.
  void Run() override;
  // One turn. False if there was nothing to do.
  bool RunOnce();
  // When RunOnce should be called again at the latest, if there was nothing to do and no command
  // comes.
  TimeUs NextWakeUp() const;
  void Stop(bool drain) override;
  void CutDrain() override;

 private:
  struct NewRequest {
    GenerateRequest request;
    std::shared_ptr<TokenStream> stream;
    TimeUs arrived_at = 0;  // It may wait in the mailbox for a whole step.
  };
  struct Cancellation {
    RequestId id{};
    bool when_saved = false;
  };
  using ValueCommand = std::function<void(TimeUs now)>;
  using Command = std::variant<NewRequest, Cancellation, Question, ValueCommand>;

  Status Identify(GenerateRequest& request);
  Status Send(ValueCommand command);
  void Send(Cancellation cancellation);
  Status Refusal() const { return RequestEngine::Refusal(mailbox_.closed()); }
  void TakeCommands(bool wait);
  void Take(NewRequest submitted);
  void Take(Question question);
  TimeUs Guess(bool prompts_came);
  void AnswerQuestions(TimeUs now);
  void FollowMemory(TimeUs now);
  const StepPlan& Plan(TimeUs now);
  bool SupplyImages(const StepPlan& plan);
  TimeUs Act(const StepPlan& plan, TimeUs start);
  void Deliver();
  void PublishSnapshot(uint64_t rows, TimeUs elapsed_us);
  uint32_t RecoverStores();
  void FinishSaving();
  void Abandon();

  ModelRunner& runner_;
  KvCache& kv_;
  const std::function<uint64_t()> available_bytes_;
  std::optional<CacheLimit> cache_limit_;
  const Clock& clock_;
  const bool has_head_;
  std::atomic<uint64_t> next_id_{1};
  Mailbox<Command> mailbox_;
  Mailbox<Command> late_cancellations_{kMaxCommands};  // Those that came after Stop.
  std::vector<Command> commands_;                      // Scratch of TakeCommands.
  std::deque<Question> questions_;
  ClearGenerations generations_;
  StoreClient stores_;
  StoredValues values_;
  const std::unique_ptr<Scheduler> scheduler_;  // A pointer keeps scheduler.h out of this header.
  const WorkerTeam* team_;                      // May be null.
  StepSampler sampler_;
  std::optional<DraftModel> draft_;
  std::optional<ImageSupply> images_;
  std::unordered_map<RequestId, std::shared_ptr<TokenStream>> streams_;
  StreamWaker::Streams unwoken_;      // Streams with news that their readers do not know of.
  std::optional<StreamWaker> waker_;  // During Run. Otherwise the engine thread wakes the readers.
  StepOutcome outcome_;
  std::atomic<bool> cancel_all_{false};
  std::atomic<bool> stop_now_{false};
  EngineSnapshot latest_;  // The engine thread's own copy.
  Published<EngineSnapshot> snapshot_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_ENGINE_H_
