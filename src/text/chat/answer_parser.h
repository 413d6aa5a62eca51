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

namespace kvasir {

struct AnswerEvent {
  enum class Kind : uint8_t {
    kContent,    // `text` continues the content.
    kReasoning,  // `text` continues the thoughts. They come before everything else.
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
    // A grammar guarantees that calls have the form `format.calls->written`. So their arguments are
    // reported as they come, and a call can end early only because the whole answer does.
    bool guaranteed = false;
  };

  explicit AnswerParser(Options options);

  // Takes the next piece of the answer. Returns the events that are certain now.
  std::vector<AnswerEvent> Feed(std::string_view text);

  // The answer is over. Returns the events of the text that was held back.
  std::vector<AnswerEvent> Finish();

 private:
  enum class State : uint8_t { kStart, kReasoning, kContent, kCall, kAfterCall };
  enum class Match : uint8_t { kNone, kPartial, kDropped, kOpen };

  // Each step decides something about the beginning of pending_. False: more text is needed.
  bool Step();
  bool StepStart();
  bool StepReasoning();
  bool StepContent();
  bool StepCall();
  bool StepAfterCall();
  bool StepGuaranteedCall();
  bool StepAfterGuaranteedCall();

  // Whether `marker` begins at `at`. kOpen stands for a complete match.
  Match Compare(size_t at, std::string_view marker) const;
  // The marker at `at` in the content, and its length.
  Match FindMarker(size_t at, size_t* length) const;
  bool FindArguments(bool* is_call);
  bool IsTool(std::string_view name) const;
  bool TakeCalls();
  void AddCall(ToolCall call);
  void BeginCall(std::string name);
  void Drop(size_t bytes);
  void DropSpace();
  void Emit(AnswerEvent::Kind kind, size_t bytes);

  const Options options_;
  State state_ = State::kStart;
  bool ended_ = false;
  std::string pending_;  // Text that is not decided yet.
  size_t scanned_ = 0;   // No marker begins in this many bytes of it.
  size_t hidden_ = 0;    // This many bytes at its beginning belong to the prompt.
  bool after_marker_ = false;
  bool bare_allowed_ = true;  // No content since the beginning or the last call.

  // The call that pending_ seems to contain.
  size_t body_ = 0;               // Behind the opening marker.
  std::string name_;              // Empty if the JSON has it.
  std::optional<CallJson> json_;  // Set when its first bracket was found.

  // The text around guaranteed calls: before the first name, between the arguments of one and the
  // next name, and after the last arguments.
  std::string open_, next_, last_;

  uint32_t call_count_ = 0;
  std::vector<AnswerEvent> events_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_ANSWER_PARSER_H_
