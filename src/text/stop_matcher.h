// StopMatcher: finds stop strings in text that arrives in pieces, and releases the text before
// them.
//
// Text that could be the beginning of a stop string is held back until this is decided; all other
// text is released at once. The first complete stop string ends the text. If several end with the
// same byte, the longest counts. So the result does not depend on how the text is cut into pieces.
//
// Cost:   O(1) amortised per byte for few strings (Aho-Corasick: all strings at once).
// Thread: one at a time.
// Source: Aho, Corasick 1975, "Efficient string matching: an aid to bibliographic search".
#ifndef KVASIR_TEXT_STOP_MATCHER_H_
#define KVASIR_TEXT_STOP_MATCHER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

class StopMatcher {
 public:
  struct Result {
    std::string_view emit;          // Text to show now; valid until the next call.
    std::optional<size_t> matched;  // Index of the stop string that ended the text.
  };

  // InvalidArgument: an empty stop string (it would match before anything is generated) or more
  // than kMaxTotalBytes of them. No stop strings at all is fine: everything passes. Of equal
  // strings the first is reported.
  static StatusOr<StopMatcher> Create(std::span<const std::string> stops);
  static constexpr size_t kMaxTotalBytes = size_t{1} << 20;

  // The next piece of text. After a match everything further is dropped: emit is empty, `matched`
  // stays. A `hidden` piece, such as the spelling of a control token, is never released, and completes
  // only stop strings that contain all of it.
  Result Feed(std::string_view text, bool hidden = false);
  // Whether a stop string contains `text`. O(bytes of all stop strings).
  bool Mentions(std::string_view text) const;

  // The end of the text: what was held back, now that no stop string can come of it. Empty after a
  // match.
  std::string_view Flush();

  size_t held_bytes() const { return buffer_.size() - released_; }

 private:
  // A node of the trie of stop strings: the text read so far ends with the string that leads here,
  // and with no longer prefix of a stop string.
  struct Node {
    uint32_t first_child = 0;  // 0: none, because the root is never a child.
    uint32_t sibling = 0;      // Next child of the same parent; 0: none.
    uint32_t fail = 0;         // The longest proper suffix that is a node.
    uint32_t depth = 0;        // Bytes from the root: what has to be held back.
    int32_t match = -1;        // The longest stop string that is a suffix; -1: none.
    uint8_t byte = 0;          // On the edge from the parent.
  };

  StopMatcher() = default;
  void Insert(std::string_view stop, int32_t index);
  void LinkFailures();
  uint32_t Child(uint32_t node, uint8_t byte) const;  // 0: none.
  uint32_t Step(uint32_t node, uint8_t byte) const;
  std::string_view Release(size_t count);  // The first bytes of buffer_, without the hidden ones.

  std::vector<std::string> stops_;
  std::vector<Node> nodes_;
  std::array<uint32_t, 256> root_children_{};  // By byte: most text is read at the root.

  uint32_t state_ = 0;
  std::string buffer_;  // [released_, end) is held back; what lies before was returned last time.
  size_t released_ = 0;
  std::vector<bool> hidden_;  // For each byte that is held back, up to the last hidden one.
  std::optional<size_t> matched_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_STOP_MATCHER_H_
