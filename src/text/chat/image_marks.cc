#include "text/chat/image_marks.h"

#include "base/counted.h"

namespace kvasir {
namespace {

constexpr char kMarkBorder = '\xff';

}  // namespace

std::string ImageMark(std::string_view id) { return kMarkBorder + std::string(id) + kMarkBorder; }

std::optional<FoundMark> FindImageMark(std::string_view text, size_t from) {
  const size_t begin = text.find(kMarkBorder, from);
  if (begin == std::string_view::npos) return std::nullopt;
  const size_t last = text.find(kMarkBorder, begin + 1);
  if (last == std::string_view::npos) return std::nullopt;
  return FoundMark{begin, last + 1, text.substr(begin + 1, last - begin - 1)};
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
