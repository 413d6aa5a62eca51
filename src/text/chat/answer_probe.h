// AnswerProbe: finds the markers of a model by rendering small conversations through its template.
//
// A template shows past answers as the model was trained to write them. The probe's answers consist
// of words that no template contains, so whatever stands between these words is a marker.
// Thread: one. Cost: up to about twenty renderings of two messages.
#ifndef KVASIR_TEXT_CHAT_ANSWER_PROBE_H_
#define KVASIR_TEXT_CHAT_ANSWER_PROBE_H_

#include <optional>
#include <string>
#include <string_view>

#include "text/chat/answer_format.h"

namespace kvasir {

class AnswerProbe {
 public:
  // `parsed` must outlive it.
  explicit AnswerProbe(const ChatTemplate& parsed);

  // An answer with thoughts as it is rendered. Empty if the template leaves thoughts out.
  const std::string& with_thoughts() const { return with_thoughts_; }

  // Adds the form of calls, and the markers of thoughts and text unless `format` has them already.
  // Adds nothing for what the template does not render, or renders in no known syntax.
  void Complete(AnswerFormat* format) const;

 private:
  // Templates differ in how they want a message with calls.
  struct Manner {
    std::string_view content;  // As JSON.
    bool arguments_as_text = false;
  };

  // What follows the question if `answer` is the next message. Empty if the template fails.
  std::string Render(std::string_view answer) const;
  // The same for `count` calls with these arguments, and with slots for their names and ids.
  std::string RenderCalls(const Manner& manner, int count, std::string_view arguments) const;
  void FindThoughts(std::string_view before_text, AnswerFormat* format) const;
  ThoughtSpacing FindSpacing(const Enclosure& thoughts) const;
  std::optional<CallForm> FindCalls(const Manner& manner, const AnswerFormat& format) const;
  bool FindMembers(const Manner& manner, CallForm* form) const;
  void FindValues(const Manner& manner, MemberSyntax* members) const;
  void SplitEnd(std::string_view last, CallForm* form) const;

  const ChatTemplate& parsed_;
  bool with_tools_ = true;  // Some templates fail if they are given tools.
  std::string prompt_;      // What follows the question if the model is to answer.
  std::string with_text_;
  std::string with_thoughts_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_ANSWER_PROBE_H_
