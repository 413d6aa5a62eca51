// Why a request waits in the queue, or is paused. Thread: values.
#ifndef KVASIR_REQUEST_WAIT_REASON_H_
#define KVASIR_REQUEST_WAIT_REASON_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

namespace kvasir {

enum class WaitReason : uint8_t {
  kNone,
  kPlace,   // The batch is full, or --batch-wait-ms has not passed.
  kMemory,  // It, or a request before it, does not fit into the KV memory.
  kPrefix,  // Another request is computing or loading its next blocks.
  kStore,   // The stores are being asked for its KV, or are delivering it.
  kTurn,    // It has given way to another request.
};

// As GET /v1/requests calls it.
constexpr std::string_view NameOf(WaitReason reason) {
  constexpr std::array kNames = {"", "batch", "memory", "prefix", "store", "turn"};
  return kNames[static_cast<size_t>(reason)];
}

}  // namespace kvasir

#endif  // KVASIR_REQUEST_WAIT_REASON_H_
