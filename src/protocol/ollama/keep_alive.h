// Ollama's "keep_alive": how long a model stays loaded after a request. Thread: pure function.
// Source: Ollama's FAQ, and the documentation of Go's time.ParseDuration.
#ifndef KVASIR_PROTOCOL_OLLAMA_KEEP_ALIVE_H_
#define KVASIR_PROTOCOL_OLLAMA_KEEP_ALIVE_H_

#include <optional>
#include <string_view>

#include "base/clock.h"

namespace kvasir {

// `text` is a number of seconds, or a duration such as 1h30m, without quotes. A negative time gives
// kNever, and any other text nullopt.
std::optional<TimeUs> ParseKeepAlive(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_OLLAMA_KEEP_ALIVE_H_
