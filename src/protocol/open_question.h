// OpenQuestion: the attachments of the message that the model is to answer.
//
// An answer without the question's attachment would be wrong, so such a request is refused. But clients
// resend their history, and agents cannot take back a tool's result, so no other message is refused.
// The question is the user's newest message as the client sent it, before neighbours are merged, unless
// that holds or directly follows a tool's result, or a result follows it. A program that wants structured output
// shows no note to a person, so there all of the user's messages since the last answer are the question.
//
// Thread: a value.
#ifndef KVASIR_PROTOCOL_OPEN_QUESTION_H_
#define KVASIR_PROTOCOL_OPEN_QUESTION_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "protocol/error.h"
#include "text/jinja/value.h"

namespace kvasir {

// Claude Code joins a refused message with the user's next one, and so would be refused for ever. After
// an error with these words, it removes the attachment instead.
inline constexpr std::string_view kImageRefusal = "Could not process image";
inline constexpr std::string_view kFileRefusal = "Could not process PDF or other file";

class OpenQuestion {
 public:
  // A protocol's reader calls this with each message or item, before it reads the parts.
  void BeginMessage(const jinja::Value& message);
  // These two note a part of that message. `what` and `why` are as in UnreadableNote.
  void AddUnreadable(std::string_view path, std::string_view what, std::string_view why);
  void AddImage(std::string_view id);

  // For structured output. REQUIRES: all messages have been read.
  void IncludeUnanswered() { question_ = unanswered_; }

  // 400 if the model cannot read a part of the question.
  std::optional<ApiError> CheckReadable() const { return question_.refusal; }
  bool HasImage(std::string_view id) const { return question_.image_ids.contains(id); }

 private:
  struct Attachments {
    std::optional<ApiError> refusal;  // For the first unreadable part.
    std::set<std::string, std::less<>> image_ids;
  };

  // Returns whether the attachment is the question's.
  bool NoteAttachment();

  enum class Place : uint8_t { kElsewhere, kQuestion, kBehindResult };
  Place place_ = Place::kElsewhere;  // Where the reader is.
  bool follows_result_ = false;      // For the user's next message.
  bool follows_answer_ = false;      // The same.
  Attachments question_;
  Attachments unanswered_;  // Those of the question, and of the user's messages directly before it.
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_OPEN_QUESTION_H_
