// The promises of docs/dev/SIMULATION.md, as a model of one stored response or block.
#ifndef KVASIR_TESTS_SIMULATION_MODEL_H_
#define KVASIR_TESTS_SIMULATION_MODEL_H_

#include <cstdint>
#include <string>

#include "tests/simulation/machine.h"

namespace kvasir {

struct Promise {
  enum class State : uint8_t {
    kStored,
    kUncertain,  // It may or may not have been erased.
    kErasing,    // Its erasure got 503.
    kErased,
  };
  // What the simulation knows, and no process does.
  struct Truth {
    TimeUs now = 0;
    bool has_sound_copy = false;  // On a disk that is there or may return.
    bool is_calm = false;         // The faults have ended, and the stated time has passed.
  };

  // Returns the promise that a read with this status breaks; empty if there is none.
  std::string BrokenBy(int status, const Truth& truth) const {
    const bool has_expired = truth.now > last_used_at + 30 * kDay + kMinute;
    if (status == 200) {
      if (state == State::kErased) return "an erased one has returned";
      if (state == State::kErasing && truth.is_calm) return "an erasure was forgotten";
      return has_expired ? "an expired one is served" : "";
    }
    if (state != State::kStored || truth.now > renewed_at + 30 * kDay - kMinute) return "";
    if (!truth.has_sound_copy) return may_be_lost ? "" : "an acknowledged one was lost";
    if (status == 404) return "an existing one is not found";
    return truth.is_calm ? "one stays unavailable" : "";
  }

  State state = State::kStored;
  TimeUs stored_at = 0;
  TimeUs last_used_at = stored_at;
  TimeUs renewed_at = stored_at;  // The last use that reached all its holders.
  bool may_be_lost = false;       // To its quota, or to a fault that has hit its last copy.
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_MODEL_H_
