#include "base/check.h"

#include <fmt/format.h>

#include <cstdlib>

#include "base/standard_streams.h"

namespace kvasir::check_internal {

void Fail(const char* file, int line, const char* text, const char* values) {
  const bool has_values = *values != '\0';
  WriteLastWords({file, ":", std::to_string(line), ": check failed: ", text, has_values ? " (" : "",
                  values, has_values ? ")\n" : "\n"});
  std::abort();
}

std::string ToText(long long value) { return fmt::format("{}", value); }
std::string ToText(unsigned long long value) { return fmt::format("{}", value); }
std::string ToText(double value) { return fmt::format("{}", value); }
std::string ToText(const void* value) { return fmt::format("{}", value); }

}  // namespace kvasir::check_internal
