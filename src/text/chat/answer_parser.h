// AnswerParser: splits the text of an answer, as it comes, into content, thoughts and tool calls.
//
// The result depends only on the whole text, not on the pieces in which it came. Text that could
// still become a marker is held back until the next pieces decide.
//
// A call is reported only if it names one of the request's tools, and only when it is complete. If
// a grammar guarantees that calls are valid, they are reported as they come. Anything else that
// looks like a call is returned as content, with its markers. So a mistake of the model can neither
// fail the request nor lose a part of the answer. White space next to a marker that was understood
// is dropped; all other text is returned unchanged.
//
// A call inside thoughts is a part of them, unless the answer ends with it and never closes them.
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
#include "text/chat/call_json.h"
#include "text/chat/call_members.h"
#include "text/jinja/value.h"
#include "text/marker.h"

namespace kvasir {

struct AnswerEvent {
  enum class Kind : uint8_t {
    kContent,    // `text` continues the content.
    kReasoning,  // `text` continues the thoughts. Only channels have them after other parts.
    kCallBegin,  // The call with the index `call` begins. `text` is the name of the tool.
    kArguments,  // `text` continues the arguments of this call. Together they are a JSON object.
    kCallEnd,    // The arguments of this call are complete. Missing if the answer was cut off.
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
    std::vector<std::string> tools;  // The names that calls may have. Empty: text has no calls.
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
  };

  explicit AnswerParser(Options options);

  // Takes the next piece of the answer. Returns the events that are certain now.
  std::vector<AnswerEvent> Feed(std::string_view text);

  // The answer is over. Returns the events of the text that was held back.
  std::vector<AnswerEvent> Finish();

 private:
  enum class State : uint8_t { kText, kThoughts, kArguments, kAfterCall, kClose, kCutOff };
  // A marker in the text, and the state that follows it.
  struct Found {
    MarkerMatch match;
    State next = State::kText;
    size_t form = 0;         // If a call begins.
    bool ends_part = false;  // Another part may begin behind it.
  };

  // Each step decides something about the beginning of pending_. False: more text is needed.
  bool Step();
  bool StepText();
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

  void BeginArguments(const Found& found);
  Fit ReadArguments();
  bool TakeCalls();
  void BeginCall(std::string name);
  void Drop(size_t bytes);
  void DropSpace();
  void Emit(AnswerEvent::Kind kind, size_t bytes);

  Options options_;                        // With only those forms of calls that are read.
  std::vector<std::string> quoted_tools_;  // The names of the tools as JSON strings have them.
  State state_ = State::kText;
  bool ended_ = false;
  std::string pending_;  // Text that is not decided yet.
  size_t scanned_ = 0;   // No marker begins in this many bytes of it.
  size_t hidden_ = 0;    // This many bytes at its beginning belong to the prompt.
  size_t decided_ = 0;   // The bytes that have left pending_.
  bool after_marker_ = false;
  bool at_start_ = true;  // No content since the beginning of the answer or the end of a part.
  bool may_think_ = false;
  bool held_ = false;  // pending_ begins with a call inside the thoughts.
  std::optional<size_t>
      last_calls_;  // Where the calls that no content follows begin in the answer.

  // The call that seems to begin at scanned_.
  size_t form_ = 0;
  size_t tool_ = 0;
  bool is_first_ = true;     // It follows `open`, not `between`.
  size_t read_ = 0;          // The place in pending_ up to which its arguments were read.
  size_t reported_ = 0;      // The bytes of its arguments that were reported.
  size_t failed_forms_ = 0;  // This many forms have been tried there in vain,
  size_t failed_end_ = 0;    // and have read this far.
  std::optional<CallJson> json_;
  std::optional<MemberReader> members_;

  uint32_t call_count_ = 0;
  std::vector<AnswerEvent> events_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_ANSWER_PARSER_H_
