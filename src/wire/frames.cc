#include "wire/frames.h"

#include <fmt/core.h>

#include <algorithm>
#include <charconv>

namespace kvasir {
namespace {

constexpr std::string_view kFrameStart = ":kvasir ";

}  // namespace

std::string FormatFrame(int status, std::string_view bookmark, std::string_view data,
                        const TokenCounts& usage) {
  return fmt::format("{}{} {} {} {} {} {}\n{}{}", kFrameStart, status, bookmark.size(), data.size(),
                     usage.prompt, usage.cached, usage.generated, bookmark, data);
}

std::optional<FrameHead> ReadFrameHead(std::string_view line) {
  if (!line.starts_with(kFrameStart)) return std::nullopt;
  line.remove_prefix(kFrameStart.size());
  const uint64_t status = TakeDecimal(&line).value_or(UINT64_MAX);
  const uint64_t bookmark_bytes = TakeDecimal(&line).value_or(UINT64_MAX);
  const uint64_t data_bytes = TakeDecimal(&line).value_or(UINT64_MAX);
  if (status > 599 || bookmark_bytes > UINT32_MAX || data_bytes > UINT32_MAX) return std::nullopt;
  const auto count = [&line] {
    return std::min<uint64_t>(TakeDecimal(&line).value_or(0), UINT32_MAX);
  };
  return FrameHead{
      static_cast<int>(status), bookmark_bytes, data_bytes, {count(), count(), count()}};
}

std::optional<uint64_t> TakeDecimal(std::string_view* text) {
  uint64_t number = 0;
  const auto read = std::from_chars(text->data(), text->data() + text->size(), number);
  if (read.ec != std::errc()) return std::nullopt;
  text->remove_prefix(static_cast<size_t>(read.ptr - text->data()));
  if (text->starts_with(' ')) text->remove_prefix(1);
  return number;
}

std::optional<uint64_t> NumberIn(const HttpHeaders& headers, std::string_view name) {
  const std::string* value = headers.Find(name);
  std::string_view text = value != nullptr ? *value : std::string_view();
  return TakeDecimal(&text);
}

}  // namespace kvasir
