#include "api/prompt/damaged_images.h"

#include <optional>
#include <string>
#include <utility>

#include "text/chat/image_marks.h"
#include "text/chat/members.h"

namespace kvasir {

Status ReplaceDamagedImages(ImageReader& reader, bool decodes, ChatPromptInput* input,
                            jinja::Value* messages) {
  if (!messages->is(jinja::Kind::kSequence)) return OkStatus();  // The template reports it.
  jinja::ValueList written = messages->items();
  const StopCheck& stop = input->chat.stop;
  for (jinja::Value& message : written) {
    const std::string_view text = StringMember(message, "content");
    std::string replaced;
    size_t copied = 0;
    for (auto mark = FindImageMark(text); mark.has_value(); mark = FindImageMark(text, mark->end)) {
      if (stop && stop()) return MakeStatus(StatusCode::kCancelled, "decoding was stopped");
      if (input->question.HasImage(mark->id)) continue;
      KV_ASSIGN_OR_RETURN(const std::string damage, reader.FindDamage(mark->id, decodes));
      if (damage.empty()) continue;
      // The words of a decoder differ between its versions, so they stay out of the prompt.
      replaced.append(text, copied, mark->begin - copied)
          .append("[An image was here. You cannot see it, because its file cannot be read.]");
      copied = mark->end;
      input->adjustments.Omit(Adjustments::kUnreadablePart, input->images.Find(mark->id)->path,
                              "An image was left out, because it " + damage);
    }
    if (copied > 0)
      message = message.With("content", UntrustedString(replaced.append(text, copied)));
  }
  *messages = jinja::Value::Sequence(std::move(written));
  return OkStatus();
}

}  // namespace kvasir
