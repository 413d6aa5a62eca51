// AnswerParser: splits the text of an answer, as it comes, into content, thoughts and tool calls.
//
// The result depends only on the whole text, not on the pieces in which it came. Text that could
// still become a marker is held back until the next pieces decide.
//
// A call is reported from the first value of its arguments on, or from its name on if a grammar
// guarantees it. If it is then cut off or malformed, it gets no kCallEnd and its arguments stay open.
// The text of a malformed call is returned as content, with its markers. So a mistake of the model can
// neither fail the request nor lose a part of the answer. White space next to a marker that was
// understood is dropped; all other text is returned unchanged.
//
// A call inside thoughts is a part of them, unless the answer ends with it and never closes them.
// A call inside Markdown's code is held back. It is text if that code is closed and prose follows.
// The first such call decides for all later ones in code, so that a client never runs half a plan.
//
// Thread: one at a time. Cost: linear in the length of the text.
#ifndef KVASIR_TEXT_CHAT_ANSWER_PARSER_H_
#define KVASIR_TEXT_CHAT_ANSWER_PARSER_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/chat/answer_format.h"
#include "text/chat/bare_call.h"
#include "text/chat/call_json.h"
#include "text/chat/call_members.h"
#include "text/chat/call_scanner.h"
#include "text/chat/code_spans.h"
#include "text/jinja/value.h"
#include "text/marker.h"

namespace kvasir {

struct AnswerEvent {
  enum class Kind : uint8_t {
    kContent,    // `text` continues the content.
    kReasoning,  // `text` continues the thoughts. Only channels have them after other parts.
    kCallBegin,  // The call with the index `call` begins. `text` is the name of the tool.
    kArguments,  // `text` continues the arguments of this call. Together they are a JSON object.
    kCallEnd,    // The arguments of this call are complete. Missing if it is cut off or malformed.
  };
  Kind kind = Kind::kContent;
  std::string text = {};
  uint32_t call = 0;    // Counts from 0 in each answer.
  std::string id = {};  // For kCallBegin: nine letters and digits, as Mistral requires.
};

class AnswerParser {
 public:
  struct Options {
    AnswerFormat format;
    std::vector<std::string> tools;  // The offered names. Empty: text has no calls.
    // The last bytes of the prompt. Some templates write the first marker of the answer, such as
    // "<think>", at its end.
    std::string prompt_end;
    uint64_t id_seed = 0;  // Determines the ids of the calls.
    // A grammar guarantees that calls have one of the written forms. So their arguments are
    // reported as they come, and a call can end early only because the whole answer does.
    bool guaranteed = false;
    std::vector<jinja::Value> parameters = {};  // The schemas of `tools`. May be empty.
    // The beginning of the answer, which the client has written. It follows `prompt_end`. Its text
    // is not reported, but a call that it leaves unfinished is reported whole.
    std::string begun = {};
    // White space that stays content behind a marker, because the content's grammar has counted it.
    std::string kept_blanks = {};
    // The text or a tool has a strict schema, so JSON without the markers of a call stays text.
    bool strict = false;
    // As in Ollama, a number between tags is a string if its parameter has no known type.
    bool quotes_untyped_numbers = false;
  };

  // As much of a prompt as Options::prompt_end needs.
  static std::string_view EndOfPrompt(std::string_view prompt);

  explicit AnswerParser(Options options);

  // Takes the next piece of the answer. Returns the events that are certain now.
  std::vector<AnswerEvent> Feed(std::string_view text);

  // The answer is over. Returns the events of the text that was held back. If a token limit has
  // `cut` the answer, the bare beginning of a call is dropped.
  std::vector<AnswerEvent> Finish(bool cut = false);

 private:
  enum class State : uint8_t { kText, kThoughts, kArguments, kAfterCall, kClose, kCutOff };
  // A marker in the text, and the state that follows it.
  struct Found {
    MarkerMatch match;
    State next = State::kText;
    size_t form = 0;         // If a call begins.
    bool ends_part = false;  // Another part may begin behind it.
  };

  // What the calls in code are, in one answer.
  enum class Verdict : uint8_t { kNone, kCalls, kText };

  // Calls in code, which may be examples, and what has followed them.
  struct Example {
    size_t first_event = 0;  // The events from here on are held back.
    uint32_t earlier_calls = 0;
    bool has_own_fence = false;  // The fence is the marker of the call's form.
    std::string text = {};       // What those events were read from.
  };

  // Each step decides something about the beginning of pending_. False: more text is needed.
  bool Step();
  bool StepText();
  Fit TakeBareCalls();
  bool StepThoughts();
  bool StepArguments();
  bool StepAfterCall();
  bool StepClose();

  MarkedText TextFor(const CallForm& form) const;
  // `before` and the head of a call of this form.
  MarkerMatch MatchHead(size_t at, std::string_view before, const CallForm& form) const;
  Found FindCall(size_t at) const;
  Found FindMarker(size_t at) const;
  // How much of the closing markers of `form` pending_ begins with.
  MarkerMatch MatchClose(const CallForm& form) const;
  void EndOpenThoughts(size_t first_call);
  void SkipBegun(std::string_view begun);

  void HoldIfInCode(const CallForm& form);
  void FollowCode(std::string_view content);
  void EndExample(bool is_before_prose, std::string_view last_content = {});
  MarkerMatch MatchThoughtsEnd() const;

  void BeginArguments(const Found& found);
  Fit ReadArguments();
  const std::string& json() const {
    return members_.has_value() ? members_->json() : json_->text();
  }
  bool IsOffered(std::string_view name) const;
  jinja::Value SchemaOf(std::string_view name) const;
  // Whether the model only repeats the tool's definition.
  bool EchoesSchema(const ToolCall& call) const;
  bool MayEchoSchema(std::string_view name, std::string_view first_arguments) const;
  bool IsCall(const ToolCall& call) const;
  bool IsInCallMarker() const;
  void StreamCalls();
  bool TakeCalls();
  void GiveUpCall();
  // Reports what is new of a call. `arguments` begin with those that were reported.
  void ReportCall(const std::string& name, std::string_view arguments);
  void EndCall(const ToolCall& call);
  void Consume(size_t bytes);
  void Drop(size_t bytes);
  void DropSpace();
  void Emit(AnswerEvent::Kind kind, size_t bytes);

  Options options_;                        // With only those forms of calls that are read.
  std::vector<std::string> quoted_tools_;  // The names of the tools as JSON strings have them.
  State state_ = State::kText;
  bool ended_ = false;
  bool cut_ = false;
  bool streams_ = false;  // Calls without a guarantee are reported early, but not in `begun`.
  std::string pending_;   // Text that is not decided yet.
  size_t scanned_ = 0;    // No marker begins in this many bytes of it.
  size_t hidden_ = 0;     // This many bytes at its beginning belong to the prompt.
  size_t decided_ = 0;    // The bytes that have left pending_.
  bool after_marker_ = false;
  bool at_start_ = true;  // No content since the beginning of the answer or the end of a part.
  bool may_think_ = false;
  bool held_ = false;  // pending_ begins with a call inside the thoughts.
  std::optional<size_t>
      last_calls_;  // Where the calls that no content follows begin in the answer.

  CodeSpans code_;  // In the current thoughts or text.
  std::optional<Example> example_;
  Verdict verdict_ = Verdict::kNone;
  std::optional<BareCallReader> bare_;  // While the answer may still be a call without markers.

  // The call that seems to begin at scanned_.
  size_t form_ = 0;
  std::string name_;         // Empty if its JSON has the name.
  bool is_first_ = true;     // It follows `open`, not `between`.
  size_t read_ = 0;          // The place in pending_ up to which its arguments were read.
  size_t failed_forms_ = 0;  // This many forms have been tried there in vain,
  size_t failed_end_ = 0;    // and have read this far.
  std::optional<CallJson> json_;
  std::optional<MemberReader> members_;
  CallScanner scanner_;
  size_t ended_calls_ = 0;            // So many calls of its list are reported whole.
  bool list_failed_ = false;          // The next item of the list is no call.
  std::optional<ToolCall> reported_;  // The call that has begun and not ended.

  uint32_t call_count_ = 0;
  std::vector<AnswerEvent> events_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_ANSWER_PARSER_H_
