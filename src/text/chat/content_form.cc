#include "text/chat/content_form.h"

#include <optional>
#include <span>
#include <utility>

#include "base/strings.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

jinja::Value PartsOfContent(std::string_view text, std::span<const jinja::Value> given,
                            std::vector<std::string>* ids) {
  using jinja::Value;
  const auto text_of = [](const Value& part) { return std::string(StringMember(part, "text")); };
  if (!given.empty() && JoinTexts(given, "\n", text_of) == text)
    return Value::Sequence(jinja::ValueList(given.begin(), given.end()));
  // A text that was merged or cut has the members of its last part.
  const Value text_part = !given.empty() && given.back().is(jinja::Kind::kDict)
                              ? given.back()
                              : Value::Dict({{"type", UntrustedString("text")}});
  const Value image = Value::Dict({{"type", UntrustedString("image")}});
  jinja::ValueList parts;
  const auto add_text = [&](std::string_view words) {
    parts.push_back(text_part.With("text", UntrustedString(words)));
  };
  while (const std::optional<FoundMark> mark = FindImageMark(text)) {
    std::string_view before = text.substr(0, mark->begin);
    if (before.ends_with('\n')) before.remove_suffix(1);
    if (!before.empty()) add_text(before);
    parts.push_back(image);
    ids->emplace_back(mark->id);
    text.remove_prefix(mark->end);
    if (text.starts_with('\n')) text.remove_prefix(1);
  }
  if (!text.empty() || parts.empty()) add_text(text);
  return Value::Sequence(std::move(parts));
}

}  // namespace

jinja::Value WithContentForm(const ShownByTemplate& shown, const jinja::Value& messages,
                             std::vector<std::string>* ids) {
  jinja::ValueList written = messages.items();
  for (jinja::Value& message : written) {
    std::span<const jinja::Value> given;
    if (shown.part_members) given = ArrayMember(message, kGivenParts);
    const jinja::Value* const content = FindMember(message, "content");
    if (content != nullptr && content->is(jinja::Kind::kString) &&
        (!shown.string_content || !given.empty() || FindImageMark(content->view()).has_value())) {
      message = message.With("content", PartsOfContent(content->view(), given, ids));
    }
    if (!message.is(jinja::Kind::kDict)) return jinja::Value::None();
    if (FindMember(message, kGivenParts) != nullptr) message = WithoutMember(message, kGivenParts);
  }
  return jinja::Value::Sequence(std::move(written));
}

}  // namespace kvasir
