// IndentLimit: ends a code suggestion before the first line that leaves its block.
//
// A space and a tab count as one column each, as in llama-server's n_indent. The first line continues
// a line of the prompt and is not measured; neither are blank lines. A line's indentation is held
// back until it is decided, so the result does not depend on how the text is cut into pieces.
// Thread: one at a time.
#ifndef KVASIR_TEXT_INDENT_LIMIT_H_
#define KVASIR_TEXT_INDENT_LIMIT_H_

#include <cstdint>
#include <string>

namespace kvasir {

class IndentLimit {
 public:
  explicit IndentLimit(uint32_t min_columns) : min_columns_(min_columns) {}

  // Replaces the next piece by the text that may be shown now. True if the block has ended.
  bool Cut(std::string* piece, bool is_last);

 private:
  uint32_t min_columns_;
  bool in_indentation_ = false;
  std::string held_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_INDENT_LIMIT_H_
