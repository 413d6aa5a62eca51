// DraftHead: a model's runner together with a head that guesses its next tokens (head_file.h).
//
// As a ModelRunner it is the model, with the same bits. It follows each step and each copy, so the
// head is always level with the model, also for prompts that were cut, cancelled or preempted. The
// model never computes anything again for the head's sake. If blocks came from a store without the
// head's, it attends to the others.
//
// Guesses are computed in rounds: AddGuess for some sequences, then Guess.
// Thread: one at a time; it uses workers inside. Nothing allocates after Load.
#ifndef KVASIR_MODEL_DRAFT_DRAFT_HEAD_H_
#define KVASIR_MODEL_DRAFT_DRAFT_HEAD_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "base/worker_team.h"
#include "model/cpu/runner.h"
#include "model/draft/guess_logits.h"
#include "model/draft/head_file.h"
#include "model/draft/head_memory.h"
#include "model/gpu/weights.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

class DraftHead : public ModelRunner {
 public:
  // The model. All references must outlive the head.
  struct Model {
    ModelRunner& runner;  // The CPU's, or with `device` that device's.
    const Weights& weights;
    WorkerTeam& team;
    gpu::Device* device = nullptr;  // The head computes there too.
    const GpuWeights* sent = nullptr;
  };

  // The memory of a head for a model with so many blocks in its group 0, and ids of sequences below
  // `max_sequences`.
  static HeadMemory::Options MemoryFor(const DraftHeadFile& file, const ModelConfig& model,
                                       uint32_t block_tokens, uint32_t block_count,
                                       uint32_t max_sequences);
  // kResourceExhausted without memory. REQUIRES: the model has no sequence yet.
  static StatusOr<std::unique_ptr<DraftHead>> Load(const DraftHeadFile& file, const Model& model,
                                                   const HeadMemory::Options& memory,
                                                   const WeightsLoadOptions& loading);

  const ModelConfig& config() const override { return model_.runner.config(); }
  const KvLayout& kv_layout() const override { return model_.runner.kv_layout(); }
  const StepLimits& limits() const override { return model_.runner.limits(); }
  bool has_failed() const override { return model_.runner.has_failed(); }
  DeviceProfile profile() const override { return model_.runner.profile(); }
  void Run(const Batch& batch) override;
  Status CheckImages() const override { return model_.runner.CheckImages(); }
  void CopyKv(std::span<const KvCopy> copies) override;
  void ShrinkKv(const KvShrink& shrink) override;
  void PrepareKv(uint32_t begin, uint32_t end) override { model_.runner.PrepareKv(begin, end); }
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override {
    model_.runner.ReadKv(group, block, to);
  }
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override;
  size_t UnfinishedKvCopies() override { return model_.runner.UnfinishedKvCopies(); }
  std::span<const float> logits(uint32_t row) const override { return model_.runner.logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return model_.runner.logits_row(row); }
  std::optional<BestLogits> best_logits(uint32_t row) const override {
    return model_.runner.best_logits(row);
  }
  void FetchLogits(std::span<const uint32_t> rows) override { model_.runner.FetchLogits(rows); }
  std::span<const float> hidden(uint32_t row) const override { return model_.runner.hidden(row); }

  // Whether the head has what it needs to guess for a sequence with `computed` tokens.
  // REQUIRES: the sequence's last step has ended with a row of logits.
  bool CanGuess(const KvView& view, uint32_t computed) const;
  // Adds a sequence to the round. Its last known token is not computed. `guesses` are those of the
  // rounds since its last step. Returns how many of its blocks the head lacks. REQUIRES: CanGuess; fewer
  // than HeadMemory::kNewestStates guesses, which fit into the context; `view` stays valid until Guess.
  uint32_t AddGuess(const KvView& view, std::span<const TokenId> known,
                    std::span<const TokenId> guesses);
  // Returns the number of sequences. guess_logits has a row for each.
  uint32_t Guess();
  LogitsRow guess_logits(uint32_t row) const { return logits_.row(row); }

  const ModelConfig& head_config() const { return runner_->config(); }
  const Digest& head_digest() const { return weights_.layers.digest(); }
  bool keeps_kv() const { return memory_.keeps_kv(); }
  HeadMemory& memory() { return memory_; }
  const HeadMemory& memory() const { return memory_; }

 private:
  struct Input {
    TokenId token{};
    std::span<const float> state;  // The hidden state before it; empty: zeros.
  };
  // Rows of the head that have not been computed yet.
  struct Rows {
    Batch batch;
    std::vector<BatchImage> embedded;  // By sequence: its rows after the input's projection.
    std::vector<Input> inputs;         // By row.

    BatchSequence& Add(std::span<const TokenId> tokens, uint32_t start);
    void Clear();
  };

  DraftHead(const Model& model, DraftHeadWeights weights, HeadMemory memory,
            const StepLimits& limits);
  Status StartOnCpu(const ModelConfig& config, const StepLimits& limits);
  Status StartOnGpu(const ModelConfig& config, const StepLimits& limits);
  void Join(const Input& input, std::span<float> joined) const;
  void Embed(Rows& rows) const;
  void AddSlots(const KvView& view, uint32_t start, std::span<const TokenId> tokens,
                std::span<const float> before, std::span<const float> states);
  void KeepSlots();
  void ListBlocks(const KvView& view, std::span<const TokenId> known);
  std::span<float> OwnState(SequenceId sequence) {
    return std::span(own_states_).subspan(size_t{Index(sequence)} * width_, width_);
  }

  const Model model_;
  const uint32_t width_;  // The model's.
  DraftHeadWeights weights_;
  GpuWeights sent_;
  HeadMemory memory_;
  GuessLogits logits_;
  std::unique_ptr<ModelRunner> runner_;
  const std::vector<TokenId> no_tokens_;  // [max_rows] The head's runner reads no embedding.
  Batch step_;                            // The model's batch, with places for the hidden states.
  std::vector<float> states_;             // [max_rows, width]
  std::vector<uint8_t> knew_state_;       // By sequence of step_.
  Rows slots_;                            // They only keep KV.
  Rows round_;
  std::vector<float> own_states_;             // [ids of sequences, width] After the last guess.
  std::vector<std::vector<BlockId>> tables_;  // [ids of sequences] The blocks that guesses see.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_DRAFT_HEAD_H_
