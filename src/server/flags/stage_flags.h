// StageFlags: the options --stages and --stage-layers of a server (docs/guides/STAGES.md).
#ifndef KVASIR_SERVER_FLAGS_STAGE_FLAGS_H_
#define KVASIR_SERVER_FLAGS_STAGE_FLAGS_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

struct StageFlags {
  std::string addresses;  // Empty: the server computes all layers.
  std::string layers;     // Empty: the server chooses.

  bool given() const { return !addresses.empty(); }
  // Each as HOST:PORT. Errors of both name the option.
  StatusOr<std::vector<std::string>> Addresses() const;
  // One for the server and one for each stage, or none.
  StatusOr<std::vector<uint32_t>> LayerCounts() const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_STAGE_FLAGS_H_
