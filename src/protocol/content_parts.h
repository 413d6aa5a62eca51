// The parts of a message in any protocol, as text.
//
// A history may hold whatever a vendor's API has accepted or returned. Documents of plain text are
// written out. An image becomes a mark (text/chat/image_marks.h) if the model can see. Other
// images and files become a short note that it cannot see them, and are named in Adjustments and in the
// OpenQuestion. Items of tools that ran on a vendor's servers become a list of their fields.
//
// Thread: pure functions. Cost: linear.
#ifndef KVASIR_PROTOCOL_CONTENT_PARTS_H_
#define KVASIR_PROTOCOL_CONTENT_PARTS_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "protocol/chat_request.h"
#include "protocol/error.h"
#include "text/jinja/value.h"

namespace kvasir {

// Stands before the result of a call that has failed.
inline constexpr std::string_view kFailedCallPrefix = "Error: ";

// Appends the text of one part. 400 if no protocol has a part of its type.
std::optional<ApiError> ReadPart(const std::string& path, const jinja::Value& part,
                                 ChatPromptInput* prompt, std::vector<std::string>* out);

// Appends `content`, which is absent, a string, or an array of parts.
std::optional<ApiError> ReadContent(const std::string& path, const jinja::Value* content,
                                    ChatPromptInput* prompt, std::vector<std::string>* out);

// The value for kGivenParts (text/chat/content_form.h): the parts of `message`, if all are text and one
// has further members. Otherwise none.
jinja::ValueList PartsWithMembers(const jinja::Value& message);

// Stands for a part that the model cannot read. `what` begins a sentence: "An image".
std::string UnreadableNote(const std::string& path, std::string_view what, ChatPromptInput* prompt,
                           std::string_view why = "the model cannot read it");

// The type of `item` and a line for each of its fields, without ids, secrets and encrypted data.
std::string DescribeItem(const std::string& path, const jinja::Value& item,
                         ChatPromptInput* prompt);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_CONTENT_PARTS_H_
