// How images stand in the text of a chat until its prompt is tokenized.
//
// An image is a *mark* in the content of its message: its id between two bytes 0xFF. All other text
// is valid UTF-8, which never has this byte, so no user can type a mark. A history is fitted to its
// template as text, and the marks move along. Only the template itself gets lists of parts
// (content_form.h).
// Thread: pure functions. Cost: linear.
#ifndef KVASIR_TEXT_CHAT_IMAGE_MARKS_H_
#define KVASIR_TEXT_CHAT_IMAGE_MARKS_H_

#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"
#include "text/traced_text.h"

namespace kvasir {

// REQUIRES: `id` is valid UTF-8.
std::string ImageMark(std::string_view id);

struct FoundMark {
  size_t begin = 0;
  size_t end = 0;
  std::string_view id;
};

// The first mark from `from` on. REQUIRES: `from` is not inside a mark.
std::optional<FoundMark> FindImageMark(std::string_view text, size_t from = 0);

// Replaces each `marker` that the template has written by the mark of the next id.
// kInvalidArgument if their numbers differ.
StatusOr<TracedText> WithImageMarks(const TracedText& prompt, std::string_view marker,
                                    std::span<const std::string> ids);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_IMAGE_MARKS_H_
