// Runs a program that converts a document, such as pandoc.
//
// The document may be hostile. So the program gets no shell, no path of the document and none of this
// process's variables, and its time, memory and output are limited. Thread: any; it waits for the program.
#ifndef KVASIR_LIBRARY_CONVERT_CONVERTER_H_
#define KVASIR_LIBRARY_CONVERT_CONVERTER_H_

#include <atomic>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace kvasir {

struct ConverterLimits {
  TimeUs time_us = 60'000'000;
  uint64_t memory_bytes = uint64_t{2} << 30;
  uint64_t output_bytes = uint64_t{64} << 20;  // For each file that it writes.
};

// What a step of a conversion has made.
struct Converted {
  std::string text;
  std::string complaints = {};              // What a program has said although it has succeeded.
  std::vector<std::string> omissions = {};  // What else the text is known to lack.
};

// Returns what the program writes for `input`. It is killed once `stops` is set.
// kInvalidArgument: it cannot read the input, for the cause that it has named.
// kNotFound: it is not in PATH. kFailedPrecondition: it refuses an option.
// Other faults may be temporary.
StatusOr<Converted> RunConverter(const std::vector<std::string>& command, std::string_view input,
                                 const std::atomic<bool>& stops,
                                 const ConverterLimits& limits = {});

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_CONVERTER_H_
