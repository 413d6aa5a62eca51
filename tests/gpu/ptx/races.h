// Finds races between the threads of a launch, although the interpreter runs them one after the other.
//
// A clock ticks at each event that orders accesses. Each word of memory remembers its last write and two
// reads. Two threads race if they touch the same byte with no such event in between, unless both read or
// both use atomics. No race is reported wrongly. One can be missed if three threads touch different
// bytes of a word.
#ifndef KVASIR_TESTS_GPU_PTX_RACES_H_
#define KVASIR_TESTS_GPU_PTX_RACES_H_

#include <cstdint>

#include "tests/gpu/ptx/arithmetic.h"

namespace kvasir::ptx {

struct Access {
  uint32_t time = 0;
  uint16_t thread = 0;  // In its block.
  uint8_t bytes = 0;    // A bit for each byte of the word.
  bool is_atomic = false;
};

class RaceClock {
 public:
  void StartLaunch() { launch_ = ++now_; }
  void StartBlock() { block_ = ++now_; }
  void PassBlockBarrier() { block_barrier_ = ++now_; }
  // The warps of a block take turns between two of its barriers.
  void StartWarp() { warp_barrier_ = 0; }
  void PassWarpBarrier() { warp_barrier_ = ++now_; }
  uint32_t now() const { return now_; }

  // Whether a GPU finishes `earlier` before the running warp's `thread` goes on.
  bool Orders(const Access& earlier, uint32_t thread) const {
    if (earlier.time < launch_) return true;
    if (earlier.time < block_) return false;
    if (earlier.time < block_barrier_ || earlier.thread == thread) return true;
    return earlier.thread / kLanes == thread / kLanes && earlier.time < warp_barrier_;
  }

 private:
  uint32_t now_ = 0;
  uint32_t launch_ = 0;
  uint32_t block_ = 0;
  uint32_t block_barrier_ = 0;
  uint32_t warp_barrier_ = 0;
};

// The accesses to four bytes. Read and Write return false if the access races with an earlier one.
class WordHistory {
 public:
  bool Read(const Access& access, const RaceClock& clock) {
    reads_[clock.Orders(reads_[0], access.thread) ? 0 : 1] = access;
    return !Races(write_, access, clock);
  }
  bool Write(const Access& access, const RaceClock& clock) {
    const bool races = Races(write_, access, clock) || Races(reads_[0], access, clock) ||
                       Races(reads_[1], access, clock);
    write_ = access;
    written_ |= access.bytes;
    return !races;
  }
  bool IsWritten(uint8_t bytes) const { return (written_ & bytes) == bytes; }

 private:
  static bool Races(const Access& earlier, const Access& later, const RaceClock& clock) {
    return (earlier.bytes & later.bytes) != 0 && !(earlier.is_atomic && later.is_atomic) &&
           !clock.Orders(earlier, later.thread);
  }

  Access write_;
  Access reads_[2];  // The oldest one that is still unordered, and the latest one.
  uint8_t written_ = 0;
};

}  // namespace kvasir::ptx

#endif  // KVASIR_TESTS_GPU_PTX_RACES_H_
