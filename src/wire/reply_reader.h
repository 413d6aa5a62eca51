// ReplyReader: follows the body of an engine's reply as it passes, and finds its tokens and its usage.
//
// It knows the streams of OpenAI's chats, completions and responses, of Anthropic's messages and of Ollama.
// Some of their events only frame the answer, and may come long before its first token. The usage may be
// anywhere in a reply. The reader looks for the names of members and parses no JSON, because every
// token of every stream passes through it. Pieces may end anywhere. It keeps at most a few kilobytes.
// Thread: one at a time.
#ifndef KVASIR_WIRE_REPLY_READER_H_
#define KVASIR_WIRE_REPLY_READER_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

// What a reply says about its tokens.
struct RouteUsage {
  uint64_t prompt_tokens = 0;             // 0: it says nothing.
  std::optional<uint64_t> cached_tokens;  // Not all servers tell.
  uint64_t answer_tokens = 0;
};

// Reads the last usage of any API in a part of a reply. `tail` may begin anywhere.
RouteUsage ReadRouteUsage(std::string_view tail);

class ReplyReader {
 public:
  // `has_events`: the body consists of server-sent events, or of lines of JSON.
  explicit ReplyReader(bool has_events = false) : has_events_(has_events) {}

  void Read(std::string_view piece);

  // Whether a part of the answer has come. In a body without events, any byte is one.
  bool has_answer() const { return has_events_ ? token_events_ > 0 : !start_.empty(); }
  // Whether the first error event, if any, blames the engine.
  bool has_failed() const { return has_failed_; }
  bool blames_request() const { return has_error_ && !has_failed_; }
  // Whether the last event is complete, so that another one may follow.
  bool is_between_events() const { return line_.empty() && last_line_ended_event_; }
  // The first string member "id" near the start; empty if there is none.
  std::string_view id() const;
  uint64_t event_count() const { return event_count_; }
  // If the reply has not told its answer tokens, each event with a part of the answer counts as one.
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
  uint64_t token_events_ = 0;
  std::string start_;
  std::string line_;  // The start of a line whose end has not come.
  std::string rest_;  // The end of the last piece, in which a usage may have begun.
  RouteUsage usage_;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_REPLY_READER_H_
