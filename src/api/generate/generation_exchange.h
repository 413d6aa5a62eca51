// GenerationExchange: the life of one HTTP request that generates: from its tokenized prompts
// through the engine to a ReplyWriter, whose reply a Delivery sends.
//
// One HTTP request may hold several prompts; each is one GenerateRequest, and they are answered
// together or not at all: nothing of the reply is sent before the engine has taken all of them.
// Only documents to embed or rank wait here for places in the engine, and follow as others end.
// The engine's events come as posts on the exchange's strand.
// When the client goes away its requests are cancelled at once, and a whole reply is kept for a retry.
// Only a stream that waits for a long step opens before the engine has taken it.
// Owned by the wakers of its token streams until the last one ends. Thread: the exchange's strand.
#ifndef KVASIR_API_GENERATE_GENERATION_EXCHANGE_H_
#define KVASIR_API_GENERATE_GENERATION_EXCHANGE_H_

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/call.h"
#include "api/generate/delivery.h"
#include "api/handover/bookmarks.h"
#include "protocol/generation.h"
#include "protocol/reply_writer.h"

namespace kvasir {

// The most prompts of one request that are in the engine at a time.
inline constexpr size_t kMaxEnginePrompts = 256;

// A generation with `prompt_count` empty prompts, and with what replies to `call` say about their origin.
Generation BeginGeneration(const ApiCall& call, GenerationParameters parameters,
                           size_t prompt_count);

// 400 if the prompt with this index is empty, or leaves too little room in the context. The error is
// about the request's `field`, and calls its content `noun`.
std::optional<ApiError> CheckPrompt(const ServedModel& model, const Generation& generation,
                                    size_t index, std::string_view field, std::string_view noun);

class GenerationExchange : public std::enable_shared_from_this<GenerationExchange> {
 public:
  // Replies now if the request cannot be served, later otherwise. REQUIRES: all prompts have passed
  // CheckPrompt; only documents number more than kMaxEnginePrompts.
  static void Start(const ApiCall& call, Generation generation,
                    std::unique_ptr<ReplyWriter> writer);

 private:
  struct Choice {
    FinishReason finish = FinishReason::kNone;
    TimeUs last_token_us = 0;  // 0: none yet.
  };
  struct Part {  // One prompt.
    RequestId id{};
    std::shared_ptr<TokenStream> stream;  // nullptr unless the engine has the part.
    std::vector<Choice> choices;
    std::vector<TokenEvent> held;            // Came before the reply was open.
    std::optional<PromptProgress> progress;  // Not shown yet.
    std::vector<uint64_t> trace_blocks;      // Empty unless the log has traces.
    std::optional<RequestSummary> start;     // As of the first token.
    std::optional<RequestSummary> end;
    bool is_counted = false;        // usage_ has its cached tokens.
    bool is_continued = false;      // Its request has begun choices.
    uint64_t prefilled_tokens = 0;  // All of its prompt, until the engine says otherwise.
  };

  GenerationExchange(const ApiCall& call, Generation generation,
                     std::unique_ptr<ReplyWriter> writer);

  // Lets a router move the answer, or a retry continue it.
  std::optional<ApiError> BeginBookmarks();
  // Takes over what the call has for a retry. An error: the router's retry is refused.
  std::optional<ApiError> BeginRetry();
  // Replays the part that other servers or attempts have written.
  std::optional<ApiError> Replay();
  // Keeps the answer for a retry. Later calls add the tokens that have come since.
  void KeepForRetry();
  bool is_framed() const { return listing_ != nullptr; }
  std::optional<RouterFrames> FramesForRouter();
  // Ends the parts when the stores have their KV. Fail then gives the answer to the router.
  void HandOver();
  GenerateRequest RequestFor(size_t index);
  // Gives parts to the engine as far as it may have them, and completes the reply if none is left.
  void Advance();
  void OnEvents(size_t index);
  void OnRefused(size_t index, const Status& status);
  void OnDisconnect();
  void OpenReply();
  // Until the reply ends: lets it show life, and submits waiting documents again.
  void Tick(std::chrono::milliseconds pause);
  void TakeEvents(size_t index);
  void ObserveToken(size_t index, const TokenEvent& event);
  void Write(size_t index, TokenEvent&& event);
  // Charges the server's memory budget. False: the request has failed.
  bool HoldMemory();
  void CancelAll();
  void Fail(const ApiError& error);
  void Complete();
  void SendEnd(std::string whole);
  void PredictNextTurn();
  void RecordEnd(int status, const RequestSummary& total, const std::string& error);
  void LogTrace() const;
  RequestSummary Total() const;
  void CountPrefill(Part& part, uint64_t tokens);
  void CountPrefill(Part& part, const RequestSummary& summary);
  TokenCounts Charge() const;
  std::optional<ReuseLoss> LossOf(const RequestSummary& total) const;
  Explanation Explain(const RequestSummary& total) const;

  ApiCall call_;
  Generation generation_;
  const GenerationParameters& parameters_ = generation_.parameters;
  const bool has_documents_ = parameters_.pooling.has_value();
  EventStream events_;
  std::unique_ptr<ReplyWriter> writer_;
  const BlockHash root_;  // That of its key and salt, from which the names of the blocks follow.
  ClearGeneration clear_generation_;
  uint64_t seed_;
  const bool explain_;
  KeyUse key_use_;     // Ends before the reply does, so that the next request finds its place free.
  TokenCounts usage_;  // So far, with that of earlier servers.
  uint64_t prefilled_tokens_ = 0;  // Here. The key's limits do not rely on what bookmarks claim.
  TimeUs saved_us_ = 0;            // Fixed at each part's first token, so that all reports agree.
  TimeUs deadline_ = kNever;       // On the engine's clock.
  size_t request_bytes_ = 0;       // The memory of prompts and sequences.
  std::vector<Part> parts_;
  std::deque<size_t> unsent_;  // Parts that the engine does not have yet.
  size_t running_count_ = 0;   // Parts that it has.
  // For documents, it grows with each that ends, and shrinks when the engine's queue is full.
  size_t max_running_ = has_documents_ ? kMaxEnginePrompts / 4 : kMaxEnginePrompts;
  size_t unaccepted_count_ = 0;  // The reply opens when the engine has accepted so many more.
  std::optional<RequestId> group_;
  std::shared_ptr<RunningRequest> shown_;             // Until the reply is over.
  std::optional<Bookmarks> bookmarks_;                // For a router or a retry.
  std::shared_ptr<const Handovers::Answer> listing_;  // Only for a router, like the next.
  bool leaving_ = false;                              // HandOver was called.
  std::unique_ptr<Delivery> delivery_;
  std::optional<BlockHash> last_block_;    // From submitting the first prompt.
  bool open_ = false;                      // The engine has accepted it, or its stream has begun.
  std::shared_ptr<const void> announced_;  // From ResponseShelf::Announce.
  bool over_ = false;                      // The reply is complete or has failed.

  std::optional<AbandonedAnswer> retry_;  // Set if a retry may continue the answer.
  bool is_kept_ = false;
  uint64_t resumed_tokens_ = 0;  // From abandoned attempts.
  uint64_t paid_tokens_ = 0;     // Those of them that this server has charged.
};

}  // namespace kvasir

#endif  // KVASIR_API_GENERATE_GENERATION_EXCHANGE_H_
