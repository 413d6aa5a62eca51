#include "text/indent_limit.h"

namespace kvasir {

bool IndentLimit::Cut(std::string* piece, bool is_last) {
  if (min_columns_ == 0) return false;
  size_t columns = held_.size();
  piece->insert(0, held_);
  for (size_t i = columns; i < piece->size(); ++i) {
    const char c = (*piece)[i];
    if (in_indentation_ && (c == ' ' || c == '\t')) {
      ++columns;
      continue;
    }
    if (in_indentation_ && c != '\n' && c != '\r' && columns < min_columns_) {
      piece->resize(i - columns);
      return true;
    }
    in_indentation_ = c == '\n';
    columns = 0;
  }
  held_.assign(*piece, piece->size() - (is_last ? 0 : columns));
  piece->resize(piece->size() - held_.size());
  return false;
}

}  // namespace kvasir
