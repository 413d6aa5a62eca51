// EncoderEngine: the engine of a text encoder. It packs the texts of requests into batches, and has
// neither a KV cache nor stores.
//
// A request has all its texts in Prompt::texts. It gets one event for each, whose `choice` is the
// text's index. Its reader is woken only once, at the end.
//
// Searches, which are requests with few tokens, have a lane of their own. The batches of the two
// lanes advance in turns and share the work equally, so a search never waits for a whole batch of
// documents. Within a lane, priority decides, and then fair queueing by key, client and request.
// But after a second, the keys and clients with worse priorities get a third of the work together.
// A client's oldest request gets half of that client's share, so that its batches end in turn.
// Thread: Run and RunOnce by one thread; everything else by any.
#ifndef KVASIR_ENGINE_ENCODER_ENGINE_H_
#define KVASIR_ENGINE_ENCODER_ENGINE_H_

#include "base/mailbox.h"
#include "base/published.h"
#include "engine/request_engine.h"
#include "engine/stream_waker.h"
#include "model/encoder/text_encoder.h"

namespace kvasir {

class EncoderEngine final : public RequestEngine {
 public:
  static constexpr size_t kMaxSearchTokens = 128;

  // All referenced objects must outlive the engine.
  EncoderEngine(TextEncoder& encoder, const WorkerTeam& team, const Clock& clock)
      : encoder_(encoder), team_(team), clock_(clock) {}

  // REQUIRES: the request has texts, and TextEncoder::Start accepts them.
  StatusOr<Submitted> Submit(GenerateRequest request, std::function<void()> waker) override;
  // If too many cancellations wait, the request runs to its end.
  void Cancel(RequestId id) override { static_cast<void>(cancellations_.Push(RequestId{id})); }
  EngineSnapshot snapshot() const override { return snapshot_.Read(); }
  void Run() override;
  void Stop(bool drain) override;
  void CutDrain() override { Stop(/*drain=*/false); }

  // Computes one piece of a batch. False if there is no request.
  bool RunOnce();

 private:
  struct Request {
    GenerateRequest want;
    std::shared_ptr<TokenStream> stream;  // Null once the request has ended.
    TimeUs arrived_at = 0;
    TimeUs waits_since = arrived_at;  // Or the start of its latest text.
    TimeUs started_at = kNever;
    RequestSummary summary = {};  // Its prompt_tokens are those of the started texts.
    uint32_t next = 0;            // The first text that has not been started.
    uint64_t queued_at = 0;       // That text's virtual start time,
    uint64_t cost = 0;            // and its virtual length.

    bool waits() const { return stream != nullptr && next < want.prompt.texts.size(); }
  };
  struct Lane {
    std::unique_ptr<TextJob> job;
    std::vector<std::pair<std::shared_ptr<Request>, uint32_t>> texts;  // With their indices.
    uint32_t tokens = 0;
    TimeUs elapsed_us = 0;
    uint64_t virtual_time = 0;
  };

  Lane& LaneOf(const Request& request) {
    return request.want.prompt.tokens.size() <= kMaxSearchTokens ? searches_ : documents_;
  }
  void UpdateRequests(TimeUs now);
  void QueueNextText(Request& request);
  // Also returns the virtual finish time of its text.
  std::shared_ptr<Request> NextInLine(const Lane& lane, TimeUs now, uint64_t* due);
  void StartBatch(Lane& lane, TimeUs now);
  void FinishBatch(Lane& lane);
  void End(Request& request, const StatusOr<RequestEnd>& end);
  void Publish();

  TextEncoder& encoder_;
  const WorkerTeam& team_;
  const Clock& clock_;
  std::atomic<uint64_t> next_id_{1};
  std::atomic<bool> stop_now_{false};
  Mailbox<std::shared_ptr<Request>> arrivals_{kMaxCommands};
  Mailbox<RequestId> cancellations_{kMaxCommands};
  std::vector<std::shared_ptr<Request>> requests_;
  StreamWaker::Streams ended_;  // Their readers are woken when the snapshot has counted them.
  Lane searches_;
  Lane documents_;
  int64_t search_credit_ = 0;  // The tokens by which documents are ahead while both lanes are busy.
  EngineSnapshot latest_;
  Published<EngineSnapshot> snapshot_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_ENCODER_ENGINE_H_
