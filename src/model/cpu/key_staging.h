// KeyStaging: where the f16 keys of a step's rows lie until their unit of 16 tokens is quantized
// (staged KV types, KvLayout::staged), and when units are quantized.
//
// In a step each sequence has rows in units first .. last. Keys of the last unit go to the
// sequence's newest keys, where the next step finds them. Keys of the units before it go to
// scratch, which holds only the latest layer of each group. The newest keys that belong to the first of these
// units are copied there, too. Every row then finds the f16 keys of its own unit, and the units
// before last are quantized into their blocks before any row reads. So what a row reads follows
// from its position, however the prompt was cut into steps.
//
// Thread: one thread calls Plan. Then, for each KV head and sequence, one worker calls Begin,
// writes the keys and calls End.
#ifndef KVASIR_MODEL_CPU_KEY_STAGING_H_
#define KVASIR_MODEL_CPU_KEY_STAGING_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "model/batch.h"
#include "model/kv_memory.h"
#include "model/runner.h"

namespace kvasir {

// A layer and head of a KV group.
struct KvHeadPlace {
  uint32_t group;
  uint32_t slot;
  uint32_t head;
};

class KeyStaging {
 public:
  KeyStaging(const KvMemory& memory, const StepLimits& limits);  // `memory` must outlive it.

  // 0 when the layout stages nothing; OwnUnit, Begin and End are then not used.
  size_t scratch_bytes() const;
  void set_scratch(std::byte* scratch) { scratch_ = scratch; }

  void Plan(const Batch& batch);
  // Keys are read as f16 from OwnUnit.
  bool staged() const { return staged_; }
  // Whether the step goes beyond a unit. Quantization must then end before attention reads any.
  bool crosses() const { return crosses_; }

  // The f16 K unit that has this position of a sequence of the batch.
  std::byte* OwnUnit(KvHeadPlace place, uint32_t sequence, uint32_t position) const;
  // Before and after the sequence's keys are written to their OwnUnits.
  void Begin(KvHeadPlace place, uint32_t sequence) const;
  void End(KvHeadPlace place, uint32_t sequence) const;

 private:
  struct Staged {          // One sequence.
    uint32_t first = 0;    // Units, by position / 16.
    uint32_t last = 0;     //
    uint32_t scratch = 0;  // Index of unit `first` in scratch, if first < last.
  };
  std::byte* ScratchUnit(KvHeadPlace place, uint32_t index) const;
  std::byte* NewestUnit(KvHeadPlace place, uint32_t sequence) const;
  void Quantize(KvHeadPlace place, uint32_t sequence, uint32_t unit, const std::byte* from) const;

  const KvMemory& memory_;
  const KvLayout& layout_;
  const bool staged_;
  uint32_t max_units_ = 0;                   // In scratch, for each group and head.
  std::vector<size_t> group_offsets_ = {0};  // [groups + 1] in scratch
  std::byte* scratch_ = nullptr;
  const Batch* batch_ = nullptr;
  bool crosses_ = false;
  std::vector<Staged> sequences_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_KEY_STAGING_H_
