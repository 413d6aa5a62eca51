// FakeModelRunner: a ModelRunner without a model, for tests and simulations of the code that uses
// one.
//
// The KV of a token is a digest of the exact tokens up to it, computed from the digest that is
// *read back* from the block of the token before; the logits are a function of all digests that
// attention could see, read back likewise. So a stale, foreign, overwritten or missing block
// changes the reply, and a reply that equals Logits() of the same tokens proves that every block
// held what it should.
//
// At least two KV groups (full attention, and a window), each one layer with one head of 16 channels.
// With `state_bytes`, a running digest of the tokens is its state, and the logits depend on that too.
// The values of an image's row enter the digest in place of its token. With whole images those of all
// its rows do, and with M-RoPE the position does.
// Thread: as ModelRunner.
#ifndef KVASIR_MODEL_TESTING_FAKE_RUNNER_H_
#define KVASIR_MODEL_TESTING_FAKE_RUNNER_H_

#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "model/kv_memory.h"
#include "model/runner.h"

namespace kvasir {

class FakeModelRunner : public ModelRunner {
 public:
  struct Options {
    uint32_t vocab_size = 64;
    uint32_t context_length = 1024;
    uint32_t window = 24;
    std::vector<uint32_t> more_windows;  // One further group for each; 0: full attention.
    uint32_t block_tokens = 16;
    StepLimits limits;
    uint32_t block_count = 64;  // In each group.
    // As with a GPU, ReadKv and WriteKv copy at the last moment that ModelRunner allows.
    bool copies_late = false;
    size_t state_bytes = 0;    // A multiple of 64; 0: no recurrent layer.
    uint32_t state_count = 0;  // As in KvMemory::Allocate.
    ImageInput images = {};    // A vector of an image's row has 32 floats.
  };
  explicit FakeModelRunner(const Options& options);

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return kv_.layout(); }
  const StepLimits& limits() const override { return limits_; }
  void Run(const Batch& batch) override;
  Status CheckImages() const override { return OkStatus(); }
  void CopyKv(std::span<const KvCopy> copies) override;
  void ShrinkKv(const KvShrink& shrink) override;
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override;
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override;
  size_t UnfinishedKvCopies() override;
  std::span<const float> logits(uint32_t row) const override;
  std::span<const float> hidden(uint32_t row) const override { return logits(row); }

  // The logits after `tokens`, from the definition, without any KV.
  std::vector<float> Logits(std::span<const TokenId> tokens,
                            std::span<const BatchImage> images = {}) const;

  uint64_t rows_computed() const { return rows_computed_; }

 private:
  void Copy(std::function<void()> copy);
  void EndCopies();
  TokenId InputAt(std::span<const BatchImage> images, uint32_t position, TokenId token) const;
  uint64_t BeginState(const BatchSequence& sequence) const;
  uint64_t AdvanceState(const BatchSequence& sequence, uint32_t row, TokenId input,
                        uint64_t state) const;
  void FillLogits(uint64_t digest, std::span<float> row) const;

  ModelConfig config_;
  KvMemory kv_;
  StepLimits limits_;
  const bool copies_late_;
  std::vector<std::function<void()>> late_copies_;
  bool asked_if_copied_ = false;  // UnfinishedKvCopies was called since late_copies_ last grew.
  std::vector<float> logits_;
  uint64_t rows_computed_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_TESTING_FAKE_RUNNER_H_
