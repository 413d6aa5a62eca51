// Reads a text file of any size line by line. It accepts the files that ReadText does (io/text_file.h).
// Thread: any.
#ifndef KVASIR_IO_TEXT_LINES_H_
#define KVASIR_IO_TEXT_LINES_H_

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// It gets a line in UTF-8, without the blanks around it. The first line has the number 1.
using LineVisitor = std::function<Status(uint64_t number, std::string_view line)>;

// Visits the lines that are not empty, and stops at the first error. "-" is standard input.
// Its own errors are as for ReadText, whose limit applies to each line.
Status VisitTextLines(const std::string& path, const LineVisitor& visit);

}  // namespace kvasir

#endif  // KVASIR_IO_TEXT_LINES_H_
