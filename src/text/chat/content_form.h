// The form in which a template gets the content of a message: a string, or a list of parts.
//
// Until then, content is one string, which may have marks of images (image_marks.h).
// Thread: pure functions. Cost: linear.
#ifndef KVASIR_TEXT_CHAT_CONTENT_FORM_H_
#define KVASIR_TEXT_CHAT_CONTENT_FORM_H_

#include <string>
#include <string_view>
#include <vector>

#include "text/chat/shown_by_template.h"
#include "text/jinja/value.h"

namespace kvasir {

// If the text parts of a message have further members, such as the languages that TranslateGemma needs,
// this member of the message repeats the parts. Templates do not get it.
inline constexpr std::string_view kGivenParts = "kvasir_parts";

// Turns each "content" that has marks into parts of the types "text" and "image", and the others too
// if the template needs that. A line break beside a mark has only joined two parts, and is dropped.
// Appends the ids in their order. None: the messages have become too large for a value.
jinja::Value WithContentForm(const ShownByTemplate& shown, const jinja::Value& messages,
                             std::vector<std::string>* ids);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CONTENT_FORM_H_
