// The conversation of `kvasir chat`, which `kvasir run` starts too if it has no prompt.
#ifndef KVASIR_APP_CHAT_H_
#define KVASIR_APP_CHAT_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/status.h"
#include "server/flags/sampling_flags.h"
#include "server/flags/thinking_flags.h"
#include "server/model/model_flags.h"
#include "server/model/speculation_flag.h"
#include "server/store_flags.h"

namespace kvasir {

struct ChatFlags {
  ModelFlags model;
  SpeculationFlag speculate;
  StoreFlags stores;
  std::string read_ahead = "on";
  SamplingFlags sampling;
  ThinkingFlags thinking;
  std::string system;
  std::string template_path;
  std::optional<uint32_t> max_tokens;
};

// Returns when the user leaves, as Command::Run does.
StatusOr<int> RunChat(ChatFlags flags);

}  // namespace kvasir

#endif  // KVASIR_APP_CHAT_H_
