// Continuation: what the router keeps of one answer, so that another engine (a server behind the
// router) can continue it if the first one fails.
//
// A Kvasir server replies to a router in frames (wire/frames.h). Each has data for the client, and a
// "bookmark": the opaque state that a server needs to resume after that data. This class keeps the
// bookmarks, and gives out the data of complete frames only. So the client has exactly the part of the
// answer that the bookmarks describe, and the router need not know any protocol's events.
//
// For each engine that gets the request, call OnSent and then OnHead. If framed() is then true,
// pass the body through Read. Otherwise the reply is an ordinary one, which is relayed as it is.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_WIRE_CONTINUATION_H_
#define KVASIR_WIRE_CONTINUATION_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "http/client.h"
#include "wire/frames.h"

namespace kvasir {

class Continuation {
 public:
  Continuation() = default;
  // Resumes an answer whose client has left and now retries. The arguments are what the accessors of
  // the earlier Continuation returned.
  Continuation(std::string bookmarks, std::string answers_tag, uint64_t context_tokens,
               uint64_t generated_tokens)
      : bookmarks_(std::move(bookmarks)),
        answers_tag_(std::move(answers_tag)),
        usage_{.generated = generated_tokens},
        context_tokens_(context_tokens) {}

  // Call it whenever the request is sent to an engine. Discards an incomplete frame of the last reply.
  void OnSent() { reply_ = {}; }
  // Takes the status and headers of the reply. `context_tokens` is that engine's context length.
  void OnHead(const HttpResponse& head, uint64_t context_tokens);
  // Takes the next piece of the reply's body, and returns the bytes for the client. REQUIRES: framed().
  std::string Read(std::string_view piece);
  // Whether Read has met a pulse, an empty keep-alive frame, since the last call.
  bool TakePulse() { return std::exchange(reply_.has_pulse, false); }
  // Frees the bookmarks. The answer cannot be continued any more, but Read goes on, and gives out
  // the data of incomplete frames too.
  void Drop();

  // Whether the present reply comes in frames.
  bool framed() const { return reply_.head.has_value(); }
  // The status and headers that the reply would have without frames. If is_whole(), the status is
  // known only once Read has returned data.
  // REQUIRES: framed().
  const HttpResponse& head() const { return *reply_.head; }
  // Whether the client gets the answer in one piece, and not as a stream.
  bool is_whole() const { return reply_.is_whole; }
  // The status of the last complete frame: kMoreFrames, kHandedOver, or the final HTTP status.
  int status() const { return reply_.status; }
  // Whether the engine is shutting down, and asks that another one continue.
  bool handed_over() const { return reply_.status == kHandedOver; }
  // Whether the answer's last frame has come, whether with success or with an error.
  bool ended() const { return reply_.status != kMoreFrames && !handed_over(); }
  bool dropped() const { return dropped_; }
  size_t bytes() const { return bookmarks_.size() + reply_.input.size(); }  // The memory in use.

  // Whether another engine can continue the answer.
  bool possible() const { return !bookmarks_.empty() && !ended(); }
  const std::string& bookmarks() const { return bookmarks_; }
  std::string TakeBookmarks() { return std::exchange(bookmarks_, {}); }
  // These two describe the engine that began the answer: the digest of its weights and settings
  // (kAnswersField), which is equal on engines that would answer alike, and its context length.
  const std::string& answers_tag() const { return answers_tag_; }
  uint64_t context_tokens() const { return context_tokens_; }
  // How often a client's retries may continue this answer, as the last engine with frames has said
  // (kContinuationsField). 0 if it has not.
  uint32_t max_continuations() const { return max_continuations_; }
  // The answer's token counts so far. If the frames have none, `prompt` is 0 and `generated` is a lower
  // bound.
  const TokenCounts& usage() const { return usage_; }

 private:
  // The state of one engine's reply.
  struct Reply {
    std::optional<HttpResponse> head;  // nullopt: the reply has no frames.
    bool is_whole = false;
    bool has_pulse = false;
    std::string input;  // Received bytes that are not processed yet.
    // The frame that is being read. Its sizes count only the bytes that are still to be taken.
    std::optional<FrameHead> frame;
    int status = kMoreFrames;
  };

  // Both consume bytes from the start of `rest`, and append those for the client to `data`. They return
  // false if they need more input.
  bool TakeLine(std::string_view* rest, std::string* data);
  bool TakeFrame(std::string_view* rest, std::string* data);

  Reply reply_;
  std::string bookmarks_;
  std::string answers_tag_;
  TokenCounts usage_;
  uint64_t context_tokens_ = 0;
  uint32_t max_continuations_ = 0;
  bool dropped_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_CONTINUATION_H_
