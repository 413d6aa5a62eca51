#include "text/chat/image_marks.h"

#include <utility>

#include "base/counted.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

constexpr char kMarkBorder = '\xff';

jinja::Value PartsOfContent(std::string_view text, std::vector<std::string>* ids) {
  using jinja::Value;
  const Value image = Value::Dict({{"type", UntrustedString("image")}});
  jinja::ValueList parts;
  const auto add_text = [&](std::string_view words) {
    parts.push_back(
        Value::Dict({{"type", UntrustedString("text")}, {"text", UntrustedString(words)}}));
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

std::string ImageMark(std::string_view id) { return kMarkBorder + std::string(id) + kMarkBorder; }

std::optional<FoundMark> FindImageMark(std::string_view text, size_t from) {
  const size_t begin = text.find(kMarkBorder, from);
  if (begin == std::string_view::npos) return std::nullopt;
  const size_t last = text.find(kMarkBorder, begin + 1);
  if (last == std::string_view::npos) return std::nullopt;
  return FoundMark{begin, last + 1, text.substr(begin + 1, last - begin - 1)};
}

jinja::Value WithImageParts(const jinja::Value& messages, bool all, std::vector<std::string>* ids) {
  jinja::ValueList written = messages.items();
  for (jinja::Value& message : written) {
    const jinja::Value* const content = FindMember(message, "content");
    if (content == nullptr || !content->is(jinja::Kind::kString)) continue;
    if (all || FindImageMark(content->view()).has_value()) {
      message = message.With("content", PartsOfContent(content->view(), ids));
    }
    if (!message.is(jinja::Kind::kDict)) return jinja::Value::None();
  }
  return jinja::Value::Sequence(std::move(written));
}

StatusOr<TracedText> WithImageMarks(const TracedText& prompt, std::string_view marker,
                                    std::span<const std::string> ids) {
  TracedText marked;
  size_t copied = 0;
  size_t count = 0;
  size_t begin = 0;
  for (const TracedText::Run& run : prompt.runs()) {
    const std::string_view text = prompt.view().substr(0, run.end);
    for (size_t at = begin; run.trusted && (at = text.find(marker, at)) != std::string_view::npos;
         ++count) {
      marked.AppendSlice(prompt, copied, at);
      if (count < ids.size()) marked.Append(ImageMark(ids[count]), /*trusted=*/true);
      copied = at += marker.size();
    }
    begin = run.end;
  }
  if (count != ids.size()) {
    return InvalidArgument("it writes {} for {}", Counted(count, "marker"),
                           Counted(ids.size(), "image"));
  }
  marked.AppendSlice(prompt, copied, prompt.size());
  return marked;
}

}  // namespace kvasir
