#include "protocol/sse.h"

#include <fmt/core.h>

#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// JSON has characters beyond ASCII only in strings, where their escapes mean the same.
void AppendAsciiJson(std::string_view json, std::string* out) {
  if (IsAscii(json)) {
    out->append(json);
    return;
  }
  for (size_t at = 0; at < json.size();) {
    if (static_cast<unsigned char>(json[at]) < 0x80) {
      *out += json[at++];
      continue;
    }
    const Utf8Char character = DecodeUtf8(json, at);
    at += character.length;
    uint32_t unit = character.valid ? character.code_point : 0xFFFD;
    if (unit > 0xFFFF) {  // It takes a surrogate pair.
      *out += fmt::format("\\u{:04x}", 0xD800 + ((unit - 0x10000) >> 10));
      unit = 0xDC00 + (unit & 0x3FF);
    }
    *out += fmt::format("\\u{:04x}", unit);
  }
}

}  // namespace

std::string SseEvent(std::string_view json) {
  std::string event;
  event.reserve(json.size() + 8);
  event.append("data: ");
  AppendAsciiJson(json, &event);
  event.append("\n\n");
  return event;
}

std::string SseEvent(std::string_view event, std::string_view json) {
  std::string named;
  named.reserve(event.size() + json.size() + 16);
  named.append("event: ").append(event).append("\ndata: ");
  AppendAsciiJson(json, &named);
  named.append("\n\n");
  return named;
}

std::string JsonLine(std::string_view /*event*/, std::string_view json) {
  std::string line;
  line.reserve(json.size() + 1);
  AppendAsciiJson(json, &line);
  line += '\n';
  return line;
}

}  // namespace kvasir
