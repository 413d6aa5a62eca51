// ReplyWriter: turns what the engine generates for one request into the reply of a protocol.
//
// The calls come in this order: Open if the reply is streamed; the Add functions and Explain as
// the engine goes on; Finish, or Fail. Thread: one at a time.
#ifndef KVASIR_PROTOCOL_REPLY_WRITER_H_
#define KVASIR_PROTOCOL_REPLY_WRITER_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "protocol/explanation.h"
#include "protocol/protocol.h"
#include "request/request.h"

namespace kvasir {

struct UsageCounts {
  uint64_t prompt_tokens = 0;
  uint64_t cached_tokens = 0;
  uint64_t completion_tokens = 0;
  uint64_t reasoning_tokens = 0;  // Part of completion_tokens. The writer counts them.
  TimeUs total_us = 0;            // Since the request arrived. The next three are parts of it.
  TimeUs queue_us = 0;
  TimeUs prefill_us = 0;
  TimeUs decode_us = 0;
};

// The events of a streamed reply, framed, until they are taken to be sent.
class EventStream {
 public:
  explicit EventStream(const StreamFraming& framing) : framing_(framing) {}

  // `json` has no line break. Framings without names of events ignore `name`.
  void Send(std::string_view name, std::string_view json) {
    SendUncounted(name, json);
    ++sent_;
  }
  // For an event that bookmarks do not count. Their counts must agree with those of the last release.
  void SendUncounted(std::string_view name, std::string_view json) {
    std::string event = framing_.frame(name, json);
    bytes_ = bytes_.empty() ? std::move(event) : std::move(bytes_) + event;
  }
  uint64_t sent() const { return sent_; }
  std::string Take() { return std::exchange(bytes_, {}); }
  // Drops the events so far, because another server has sent them, and `sent` in all.
  void Restart(uint64_t sent) {
    bytes_.clear();
    sent_ = sent;
  }

 private:
  const StreamFraming framing_;
  std::string bytes_;
  uint64_t sent_ = 0;
};

struct StoredReply {
  std::string id;
  std::string record;
};

class ReplyWriter {
 public:
  virtual ~ReplyWriter() = default;

  // Sends the first events to `stream`, which gets all later ones too and must outlive the writer.
  virtual void Open(EventStream& /*stream*/) {}
  // A position of a prompt with its log-probabilities, if the request wants them.
  virtual void AddPosition(size_t /*prompt*/, TokenEvent&& /*event*/) {}
  // The next token of an answer to this prompt.
  virtual void AddToken(size_t /*prompt*/, TokenEvent&& /*event*/) {}
  // In place of an answer, if the request wants vectors.
  virtual void AddVector(size_t /*prompt*/, std::vector<double>&& /*vector*/) {}
  // To be shown before the next token or at the end, if the protocol has a place for it.
  virtual void Explain(const Explanation& /*explanation*/) {}
  // Returns the whole reply as JSON. A stream gets its last events instead.
  virtual std::string Finish(const UsageCounts& usage) = 0;

  // Whether an unstreamed reply is too large to keep. Then TakePart gives the next part of its text,
  // which may be empty, and Finish only the rest.
  virtual bool has_parts() const { return false; }
  virtual std::string TakePart() { return {}; }

  // Only for streams: sends an event without content that has the ProgressMember.
  virtual void ShowProgress(size_t /*prompt*/, const PromptProgress& /*progress*/) {}

  // After Finish: what later requests may fetch, if the protocol and the request provide for that.
  virtual std::optional<StoredReply> TakeStored() { return std::nullopt; }
  // Must follow if TakeStored had a result. As Finish, but the reply now says whether it was stored.
  virtual std::string FinishStored(bool /*stored*/) { return {}; }

  // The next three are only for streams. Shows that a silent stream is alive, if the protocol has an
  // event for that.
  virtual void KeepAlive() {}
  // The same for agents that ignore pings and comments: an ordinary event that adds nothing. It changes
  // no state, because a server that continues the answer does not replay it.
  virtual void SendEmptyEvent() { KeepAlive(); }
  // Sends what follows the event with the error.
  virtual void Fail(const ApiError& /*error*/) {}

  // About how much memory the reply needs, as far as that is known. O(1).
  virtual size_t bytes() const = 0;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_REPLY_WRITER_H_
