// ReplyReader: follows the body of a server's reply while a router relays it. It notices the first token
// and errors, and finds the token counts (the member "usage").
//
// It knows the streams of OpenAI's chats, completions and responses, of Anthropic's messages and of Ollama.
// Some of their events have no text, and may come long before the first token. The usage may be
// anywhere in a reply. The reader looks for the names of members and parses no JSON, because every
// token of every stream passes through it. It keeps at most a few kilobytes.
// Thread: one at a time.
#ifndef KVASIR_WIRE_REPLY_READER_H_
#define KVASIR_WIRE_REPLY_READER_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

// The token counts that a reply reports.
struct RouteUsage {
  uint64_t prompt_tokens = 0;             // Including the cached ones; 0: not reported.
  std::optional<uint64_t> cached_tokens;  // Not all servers report them.
  uint64_t answer_tokens = 0;
};

// Reads the last token counts in `tail`, under the names that OpenAI's and Anthropic's APIs give
// them. `tail` is a part of a reply, and may begin at any byte.
RouteUsage ReadRouteUsage(std::string_view tail);

class ReplyReader {
 public:
  // `has_events`: the body consists of server-sent events, or of lines of JSON.
  explicit ReplyReader(bool has_events = false) : has_events_(has_events) {}

  // Takes the next piece of the body, which may end at any byte.
  void Read(std::string_view piece);

  // Whether a part of the answer has come. In a body without events, any byte counts.
  bool has_answer() const { return has_events_ ? token_events_ > 0 : !start_.empty(); }
  // If there was an error event, one of these two is true. The first such event decides whether the
  // server has failed, or the request was at fault and would fail on any server.
  bool has_failed() const { return has_failed_; }
  bool blames_request() const { return has_error_ && !has_failed_; }
  // Whether the last event is complete, so that another one may follow. False before the first
  // event.
  bool is_between_events() const { return line_.empty() && last_line_ended_event_; }
  // The reply's id, from the first member "id" near the start. Empty if that is missing or not a string.
  std::string_view id() const;
  // The events so far, including errors and those without a part of the answer.
  uint64_t event_count() const { return event_count_; }
  // The counts that the reply has reported so far. `answer_tokens` is at least the number of events
  // with a part of the answer, since a reply may report its count late or never.
  RouteUsage usage() const;

 private:
  void ReadLines(std::string_view piece);
  void ReadEvent(std::string_view data);
  void FindUsage(std::string_view piece);

  bool has_events_;
  bool has_error_ = false;
  bool has_failed_ = false;
  bool last_line_ended_event_ = false;
  uint64_t event_count_ = 0;
  uint64_t token_events_ = 0;  // The events with a part of the answer.
  std::string start_;          // The first bytes of the body, for id().
  std::string line_;           // The start of a line whose end has not come.
  std::string rest_;           // The end of the last piece, in which a usage may have begun.
  RouteUsage usage_;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_REPLY_READER_H_
