// KvFit: whether sequences would fit into a KvCache together, after some were closed and others opened.
//
// Shared blocks, windows and states make memory non-additive: closing a sequence frees only what no
// other one uses. So the question is answered on trial references, and has no effect on the cache.
// It counts neither as a lookup nor as a use of any block.
//
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_KV_FIT_H_
#define KVASIR_KV_KV_FIT_H_

#include <array>
#include <cstdint>
#include <span>

#include "base/ids.h"
#include "kv/kv_cache.h"
#include "kv/trial_references.h"

namespace kvasir {

// An open sequence, and the tokens that it will have computed.
struct KvDemand {
  SequenceId id{};
  uint32_t tokens = 0;
};

// The same for a sequence that is not open yet. The first three are the arguments of KvCache::Open.
struct KvNewcomer {
  KvPrompt prompt;
  uint32_t max_tokens = 0;
  bool reuse = true;
  uint32_t tokens = 0;
};

class KvFit {
 public:
  struct Question {
    std::span<const KvDemand> demands;
    uint32_t step_tokens = 0;  // The most that a step computes.
    std::span<const KvNewcomer> newcomers = {};
    std::span<const SequenceId> closed = {};
  };

  // `kv` must outlive it.
  explicit KvFit(const KvCache& kv);

  // Whether all could grow to their `tokens`, if everything that no sequence uses is evicted. Other
  // open sequences keep what they have. This is an estimate: Reserve may still fail.
  // O(blocks of the newcomers and the closed ones).
  bool FitsTogether(const Question& question);

 private:
  // One group of a sequence, and how far the sequence grows.
  struct Growth {
    uint32_t tokens = 0;
    uint32_t min_tokens = 0;  // These two as in KvCache::Sequence.
    uint32_t max_tokens = 0;
    uint32_t table_size = 0;
    uint32_t unshared_count = 0;  // In a window, the blocks that no other sequence has.
  };
  // New blocks of a group.
  struct Need {
    uint64_t kept = 0;
    uint64_t passing = 0;  // They leave the window after their step.
  };

  bool Try(const Question& question, bool looks_up);
  void AddNewcomer(std::span<const KvNewcomer> newcomers, bool looks_up);
  void AddDemand(const KvDemand& demand);
  void AddGrowth(uint32_t group, const Growth& growth);
  bool StatesFit(const Question& question, uint64_t* bytes) const;

  const KvCache& kv_;
  const KvLayout& layout_;
  TrialReferences trial_;
  std::array<Need, kMaxKvGroups> needs_;
};

}  // namespace kvasir

#endif  // KVASIR_KV_KV_FIT_H_
