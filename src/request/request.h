// Messages between request handlers and the engine: a GenerateRequest goes in, and its TokenStream brings
// the answer.
#ifndef KVASIR_REQUEST_REQUEST_H_
#define KVASIR_REQUEST_REQUEST_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "base/mutex.h"
#include "base/status.h"
#include "gguf/vector_keys.h"
#include "kv/block_hash.h"
#include "request/clear_generation.h"
#include "request/log_probs.h"
#include "request/prompt.h"
#include "request/sequence_options.h"
#include "request/store_skips.h"
#include "request/wait_reason.h"
#include "store/block_store.h"

namespace kvasir {

// Unique while the process lives; Engine::Submit gives it out.
enum class RequestId : uint64_t {};

// What a request wants. Each leaves the prompt's KV in the cache. Those that generate nothing need
// no room for an answer, and the last two compute no logits.
enum class Output : uint8_t {
  kTokens,           // An answer.
  kScoresAndTokens,  // The log-probabilities of the prompt's tokens, and an answer.
  kScores,           // Only those log-probabilities.
  kVector,           // One vector, made of the prompt's hidden states.
  kCache,            // Nothing more.
};

// The part of a choice's answer that another server has generated.
struct BegunChoice {
  std::vector<TokenId> tokens;
  std::string text;  // The texts of their events.
  bool finished = false;
};

// One prompt and what to do with it. Validated and tokenized before it comes here.
struct GenerateRequest {
  RequestId id{};
  Prompt prompt;
  Output output = Output::kTokens;
  Pooling pooling = Pooling::kLast;  // For Output::kVector.
  // Names model, KV format and tenant. Only equal roots share KV. If the prompt has a group,
  // Engine::Submit moves this root to `member_root`, and puts the group's here.
  BlockHash root{};
  std::optional<BlockHash> member_root;
  ClearGeneration generation;    // The root's. Engine::Submit notes it, unless the caller has.
  bool no_store = false;         // Neither finds cached KV nor leaves any for others.
  std::vector<BlockHash> names;  // HashBlocks(root, prompt); Engine::Submit fills them in.
  std::vector<KvMark> marks;     // Likewise.
  uint32_t tenant = 0;           // Index of the API key, for fair shares.
  uint64_t client = 0;           // Divides that share among the clients of a router.
  int32_t priority = 0;          // Lower goes first.
  bool flex = false;          // service_tier "flex": a row of a batch job, for which no user waits.
  bool is_next_turn = false;  // Its chat has an earlier answer.
  bool has_waited = false;    // A parent has kept it in its queue while the model loaded.
  SequenceOptions options;    // Choice i draws with seed + i.
  // Whether max_new_tokens was set by the client: only then may memory be reserved for all of it.
  bool length_given = true;
  uint32_t choice_count = 1;
  // Empty, or one for each choice. Events and summary are then only about what follows. The request
  // is refused if its own sequences cannot have generated these tokens and texts.
  std::vector<BegunChoice> begun;
  // A client's request with several prompts becomes several of these. `group` is the id of the
  // first (nullopt in the first itself). The queue must have room for all of them together:
  // `group_sequences` is the number of their choices (0: this request is alone).
  std::optional<RequestId> group;
  uint32_t group_sequences = 0;
  TimeUs deadline = kNever;    // On the engine's clock.
  bool want_logprobs = false;  // For each generated token,
  uint32_t top_logprobs = 0;   // and for this many alternatives.
  bool want_progress = false;  // The stream tells how much of the prompt has been read.
  // Its end comes only when the stores have its blocks and states, or after SaveWaits::kMaxWaitUs.
  // So another server that is asked at once finds them.
  bool ends_when_saved = false;
  bool background = false;  // It has no client and no stream; Engine::Predict sets it.

  // The root of all that a group does not share: image embeddings, scores and learned n-grams.
  const BlockHash& own_root() const { return member_root.has_value() ? *member_root : root; }
  // Whether a clear of this root concerns it.
  bool IsUnder(const BlockHash& cleared) const { return cleared == root || cleared == member_root; }
  // Whether its KV, states and image embeddings may still go to the stores. Every save asks this.
  bool may_save() const { return !no_store && !generation.has_ended(); }
  bool scores() const { return output == Output::kScores || output == Output::kScoresAndTokens; }
  bool generates() const { return output == Output::kTokens || output == Output::kScoresAndTokens; }
  // Whether a user waits for its tokens. --min-speed is about these requests.
  bool is_chat() const { return generates() && !flex; }
  // Whether every token of the prompt has a result.
  bool needs_every_row() const {
    return scores() || (output == Output::kVector && pooling != Pooling::kLast);
  }
};

// How the next prompt of a chat will probably begin (engine/ahead/next_prompt.h).
struct Prediction {
  GenerateRequest
      request;          // Its prompt and tenant, and the answered request's root and generation.
  uint64_t client = 0;  // Tells apart the programs that use one key and salt.
  std::optional<BlockHash> asked_block;  // The answered request's Submitted::last_block.
};

// How a request ended. Each accepted request ends exactly once, after all of its tokens.
enum class RequestEnd : uint8_t {
  kFinished,      // Every choice has its finish reason.
  kCancelled,     // By its client.
  kTimedOut,      // Its deadline passed, in the queue or while it ran.
  kShutDown,      // The engine stopped before it was done.
  kNoMemory,      // The system refused the memory to decode or encode one of its images.
  kNotFinite,     // The model has computed NaN or infinity in place of logits or an embedding.
  kRunnerFailed,  // The GPU is lost, or a process that computes some of the model's layers.
};

// Tokens whose KV came from a store, by its kind.
struct StoredTokens {
  uint64_t host = 0;
  uint64_t disk = 0;
  uint64_t remote = 0;

  uint64_t all() const { return host + disk + remote; }
  uint64_t& From(BlockStore::Kind kind) {
    return kind == BlockStore::Kind::kHost ? host : kind == BlockStore::Kind::kDisk ? disk : remote;
  }
  StoredTokens& operator+=(const StoredTokens& other) {
    host += other.host;
    disk += other.disk;
    remote += other.remote;
    return *this;
  }
};

// The tokens of a prompt that stand for an encoder's rows. Those that were neither encoded nor loaded
// had their KV cached, or their rows in memory.
struct ImageTokens {
  uint32_t all = 0;
  uint32_t encoded = 0;  // The encoder produced their rows for this request.
  uint32_t loaded = 0;   // Their rows came from a store for this request.

  ImageTokens& operator+=(const ImageTokens& other) {
    all += other.all;
    encoded += other.encoded;
    loaded += other.loaded;
    return *this;
  }
};

// What became of a request, for its response, its log line and the metrics.
struct RequestSummary {
  RequestEnd end = RequestEnd::kFinished;
  uint32_t prompt_tokens = 0;
  uint32_t cached_tokens = 0;  // Prompt tokens that were in the cache when choice 0 was admitted.
  StoredTokens stored_tokens;  // Part of cached_tokens: loaded from a store for this request.
  // Tokens after those whose KV was cached too, but not the state of the recurrent layers.
  uint32_t stateless_tokens = 0;
  uint32_t unscored_tokens = 0;  // In a scored prompt: their KV was cached, but not their scores,
  uint32_t evicted_tokens = 0;   // and the reverse.
  StoreSkips store_skips{};
  SaveFailures save_failures{};  // Only with GenerateRequest::ends_when_saved.
  ImageTokens image_tokens;
  // Where the prompt left the cached branch that it followed longest, and whether both continue
  // with the same text there, but cut into different tokens. That happens when a client sends
  // generated text back and it is tokenized again.
  std::optional<uint32_t> diverged_at;
  bool diverged_by_retokenization = false;
  // For a continued answer, counts the tokens of its prompt and choices whose KV was not found.
  uint32_t recomputed_tokens = 0;
  uint32_t generated_tokens = 0;       // All choices together.
  uint32_t draft_tokens = 0;           // Guessed tokens that were verified,
  uint32_t accepted_draft_tokens = 0;  // and those of them that were right.
  uint32_t preemptions = 0;
  TimeUs queue_us = 0;    // Arrival to first admission.
  TimeUs prefill_us = 0;  // Admission to first token.
  TimeUs decode_us = 0;   // First token to end.
};

// A generated token of one choice, or a position of the prompt if its log-probabilities were asked
// for. If nothing is generated, each choice ends with one event that has no token.
struct TokenEvent {
  uint32_t choice = 0;
  bool of_prompt = false;
  TokenId token{};
  std::string text;                           // What may be shown now; often the text of one token.
  LogProbReport logprobs;                     // If it was asked for.
  std::vector<double> vector;                 // For Output::kVector.
  FinishReason finish = FinishReason::kNone;  // Set on a choice's last event.
  std::optional<uint32_t> matched_stop;       // Which stop string ended the text, if one did.
  std::optional<RequestSummary> start;  // With the request's first token: what is known by then.
};

// How far the reading of a prompt has come.
struct PromptProgress {
  uint32_t prompt_tokens = 0;
  uint32_t cached_tokens = 0;
  uint32_t read_tokens = 0;       // With the cached ones.
  TimeUs elapsed_us = 0;          // Since the request was admitted.
  std::optional<TimeUs> left_us;  // A prediction, once a speed has been measured.
};

// The engine's messages about one request: a rejection, or an acceptance, events and one end. It
// holds as many events as the request may generate, so a slow reader delays no other request.
// Thread: Push* on the engine thread, Take on the reader's. The waker is called on a thread of the
// engine, and must only hand over to the reader's thread.
class TokenStream {
 public:
  explicit TokenStream(std::function<void()> waker) : waker_(std::move(waker)) {}

  // Each returns true if it found the stream empty. The caller then sees to it that Wake is called.
  [[nodiscard]] bool PushAccepted() KV_EXCLUDES(mutex_);
  [[nodiscard]] bool PushRejected(Status status) KV_EXCLUDES(mutex_);
  [[nodiscard]] bool PushProgress(const PromptProgress& progress) KV_EXCLUDES(mutex_);
  [[nodiscard]] bool PushEvent(TokenEvent event) KV_EXCLUDES(mutex_);
  [[nodiscard]] bool PushEnd(const RequestSummary& summary) KV_EXCLUDES(mutex_);
  void Wake() const {
    if (waker_) waker_();
  }

  // As of the last step. A change wakes no reader. Any thread may keep it, without keeping the waker.
  const std::shared_ptr<std::atomic<WaitReason>>& waits_for() const { return waits_for_; }

  // What has come since the last Take, in order.
  struct Batch {
    bool accepted = false;
    std::optional<Status> rejected;
    std::optional<PromptProgress> progress;  // Only the newest. It precedes all generated tokens.
    std::vector<TokenEvent> events;
    std::optional<RequestSummary> end;  // After all events.

    bool empty() const { return !accepted && !rejected && !progress && events.empty() && !end; }
  };
  Batch Take() KV_EXCLUDES(mutex_);

 private:
  template <typename Change>
  bool Push(Change&& change) KV_EXCLUDES(mutex_);

  const std::function<void()> waker_;
  const std::shared_ptr<std::atomic<WaitReason>> waits_for_ =
      std::make_shared<std::atomic<WaitReason>>(WaitReason::kNone);
  Mutex mutex_;
  Batch pending_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_REQUEST_REQUEST_H_
