#include "text/chat/text_mark.h"

#include <cstring>
#include <optional>
#include <string_view>

namespace kvasir {
namespace {

// The last place at or before `limit` where a message has the text. Unlike string_view's searches,
// memmem takes linear time whatever the texts are.
std::optional<size_t> LastPlaceOf(const TracedText& chat, const TextMark& mark, size_t limit) {
  const std::string_view all = chat.view(), text = mark.text;
  std::optional<size_t> last;
  size_t from = 0;
  while (const void* found =
             memmem(all.data() + from, all.size() - from, text.data(), text.size())) {
    const auto begin = static_cast<size_t>(static_cast<const char*>(found) - all.data());
    from = begin + text.size();
    const size_t place = mark.side == TextMark::Side::kBefore ? begin : from;
    if (place > limit) break;
    if (!chat.TrustedAt(begin)) last = place;
  }
  return last;
}

}  // namespace

std::vector<size_t> FindTextMarks(const TracedText& chat, std::span<const TextMark> marks) {
  std::vector<size_t> places;
  size_t limit = chat.size();
  for (size_t i = marks.size(); i-- > 0;) {
    std::optional<size_t> place = LastPlaceOf(chat, marks[i], limit);
    limit = place.value_or(limit);
    if (!place.has_value()) place = LastPlaceOf(chat, marks[i], chat.size());  // It was moved.
    if (place.has_value()) places.push_back(*place);
  }
  return places;
}

}  // namespace kvasir
