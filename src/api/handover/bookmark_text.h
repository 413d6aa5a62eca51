// The format of bookmarks: decimal numbers, each followed by a blank. A text is its length and its bytes.
// Thread: a value, and pure functions.
#ifndef KVASIR_API_HANDOVER_BOOKMARK_TEXT_H_
#define KVASIR_API_HANDOVER_BOOKMARK_TEXT_H_

#include <cstdint>
#include <iterator>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "text/utf8.h"
#include "wire/frames.h"

namespace kvasir {

template <typename... Numbers>
void PutNumbers(std::string* out, Numbers... numbers) {
  (fmt::format_to(std::back_inserter(*out), "{} ", static_cast<uint64_t>(numbers)), ...);
}

inline void PutText(std::string* out, std::string_view text) {
  PutNumbers(out, text.size());
  out->append(text);
}

// After a mistake, failed() is true and all values are 0 or empty.
class BookmarkReader {
 public:
  explicit BookmarkReader(std::string_view text) : rest_(text) {}

  uint64_t Number(uint64_t max = UINT64_MAX) {
    const std::optional<uint64_t> number = TakeDecimal(&rest_);
    failed_ |= !number.has_value() || *number > max;
    return failed_ ? 0 : *number;
  }
  uint32_t Small(uint64_t max = UINT32_MAX) { return static_cast<uint32_t>(Number(max)); }
  std::string Text() {
    const uint64_t bytes = Number();
    std::string text(rest_.substr(0, bytes));
    rest_.remove_prefix(text.size());
    failed_ |= text.size() < bytes || RepairUtf8(text) != text;
    return failed_ ? "" : text;
  }
  bool failed() const { return failed_; }
  std::string_view rest() const { return rest_; }

 private:
  std::string_view rest_;
  bool failed_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_API_HANDOVER_BOOKMARK_TEXT_H_
