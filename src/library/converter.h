// Runs a program that converts a document, such as pandoc.
//
// The document may be hostile. So the program gets no shell, no name of a file and none of this
// process's variables, and its time, memory and output are limited. Thread: any; it waits for the program.
#ifndef KVASIR_LIBRARY_CONVERTER_H_
#define KVASIR_LIBRARY_CONVERTER_H_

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
  uint64_t output_bytes = uint64_t{64} << 20;
};

// Returns what the program writes for `input`. It is killed once `stops` is set.
// kNotFound: it is not in PATH. Other errors have its last complaint.
StatusOr<std::string> RunConverter(std::vector<std::string> command, std::string_view input,
                                   const std::atomic<bool>& stops,
                                   const ConverterLimits& limits = {});

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERTER_H_
