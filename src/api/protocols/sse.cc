#include "api/protocols/sse.h"

namespace kvasir {

std::string SseEvent(std::string_view json) {
  std::string event;
  event.reserve(json.size() + 8);
  event.append("data: ");
  event.append(json);
  event.append("\n\n");
  return event;
}

std::string SseEvent(std::string_view event, std::string_view json) {
  std::string named = "event: ";
  named.append(event);
  named.append("\n");
  return named + SseEvent(json);
}

}  // namespace kvasir
