// Why a prompt's KV was computed and not loaded from a store, or not saved there. Thread: values.
#ifndef KVASIR_REQUEST_STORE_SKIPS_H_
#define KVASIR_REQUEST_STORE_SKIPS_H_

#include <array>
#include <cstdint>
#include <string_view>

namespace kvasir {

enum class StoreSkip : uint8_t {
  kNone,             // It was used or not needed.
  kNotHeld,          // It has nothing that the cache lacks.
  kComputingFaster,  // Than asking it, or than loading from it.
  kNoAnswer,         // It did not answer in the time that computing takes, now or shortly before.
  kFailed,           // It, or a part of it, is down or refuses.
  kLoadFailed,       // A block that it had listed was missing or damaged.
  kLoadLate,         // Loading took longer than computing would have.
  kNoRoom,           // The KV memory, or the places for loads, were needed for other requests.
};

// [StoreSkip] As replies and metrics call them.
inline constexpr std::array<std::string_view, 8> kStoreSkipNames = {
    "",       "not_held",    "computing_is_faster", "no_answer",
    "failed", "load_failed", "load_late",           "no_room"};
// [BlockStore::Kind]
inline constexpr std::array<std::string_view, 3> kStoreKindNames = {"host", "disk", "remote"};

using StoreSkips = std::array<StoreSkip, kStoreKindNames.size()>;  // [BlockStore::Kind]

enum class SaveFailure : uint8_t {
  kNone,
  kLate,      // The store was still at work when the request stopped waiting.
  kEvicted,   // Blocks left the KV memory before the store had room for them.
  kNoAnswer,  // It has not said which blocks it lacks.
  kDropped,   // It has not kept a block that it got.
  kCleared,   // The request's root was cleared after it had arrived.
};

using SaveFailures = std::array<SaveFailure, kStoreKindNames.size()>;  // [BlockStore::Kind]

}  // namespace kvasir

#endif  // KVASIR_REQUEST_STORE_SKIPS_H_
