// ModelRunner: the forward pass, from token ids and KV blocks to logits and more KV.
//
// It owns the KV memory and knows no requests, no cache policy and no sampling: the caller says
// which tokens of which sequence to compute and in which blocks their KV lies. CpuModelRunner
// (model/cpu/runner.h) computes on this machine's cores, GpuModelRunner (model/gpu/runner.h) on a GPU,
// and StagedRunner (stages/runner.h) on several machines.
//
// Invariant: the logits and KV bytes of a token depend on the model, its adapter, the KV format and
// the tokens before it only; not on what else is in the batch, how the prompt was cut into steps,
// the number of threads or the instruction set. Bit for bit.
// Thread: one at a time; Run uses workers inside.
#ifndef KVASIR_MODEL_RUNNER_H_
#define KVASIR_MODEL_RUNNER_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/clock.h"
#include "base/ids.h"
#include "base/status.h"
#include "kernels/rows/logits_row.h"
#include "kv/layout.h"
#include "model/batch.h"
#include "model/config/model_config.h"
#include "model/device_profile.h"
#include "model/step_counters.h"

namespace kvasir {

// Hard limits of one step; buffers are sized by them at construction and never grow.
struct StepLimits {
  uint32_t max_rows = 512;  // Tokens a step, all sequences together.
  uint32_t max_sequences = 64;
  uint32_t max_logits_rows = 64;  // Each row is vocab_size floats.
  // What a team may take for partial results of attention, beyond the room that two workers get.
  uint64_t team_attention_bytes = uint64_t{8} << 20;
};

// Stops the process if a batch breaks what ModelRunner::Run REQUIRES. Only a runner that `embeds`
// the rows needs the values of images.
void CheckBatch(const Batch& batch, const ModelConfig& config, const KvLayout& layout,
                const StepLimits& limits, bool embeds = true);
// The part of CheckBatch that concerns a sequence's images.
void CheckImageRows(const BatchSequence& sequence, const ModelConfig& config, bool embeds = true);

// Whether a sequence wants the hidden states of rows without logits.
bool ReportsOtherRows(const Batch& batch, const ModelConfig& config);
// ModelRunner::CheckImages, for a runner that takes images.
Status CheckImagesWith(const ModelConfig& config, const KvLayout& layout);

class ModelRunner {
 public:
  virtual ~ModelRunner() = default;

  virtual const ModelConfig& config() const = 0;
  virtual const KvLayout& kv_layout() const = 0;
  virtual const StepLimits& limits() const = 0;
  virtual DeviceProfile profile() const { return {}; }

  // Computes the batch: writes its tokens' KV into their blocks and the logits asked for.
  // REQUIRES: within limits(); token ids in [0, vocab_size); positions below
  // config().context_length; every sequence has at least one token and blocks for all its
  // positions. Allocates nothing.
  virtual void Run(const Batch& batch) = 0;
  // The same for a batch without logits, of which only the first part's KV is needed.
  virtual void KeepFirstKv(const Batch& batch) { Run(batch); }
  // Whether the runner has lost a part of the model, which is for ever. No call waits then, no
  // further copy ends, and the results of the last Run must not be used.
  virtual bool has_failed() const { return false; }
  // If steps overlap, a Run returns before its step has ended, or waits for earlier ones. Adding this
  // to the duration of the last Run gives the time that its step would take alone.
  virtual TimeUs overlap_us() const { return 0; }

  // Whether batches may have images. If not, the status says why, for the log.
  virtual Status CheckImages() const {
    return Unimplemented("this device does not support image input");
  }

  // Copies KV within the KV memory, in the order of `copies`.
  virtual void CopyKv(std::span<const KvCopy> copies) = 0;
  // Gives KV memory back to the system, if the device can.
  virtual void ShrinkKv(const KvShrink& shrink) {}
  // As KvMemory::Prepare, if the device has page faults.
  virtual void PrepareKv(uint32_t begin, uint32_t end) {}

  // Copies a block's KV out of the KV memory, or into it. Both may return before the copy has ended.
  // Until it has, do not read or free `to`, and do not change or free `from`.
  // Later steps and copies see the finished result. REQUIRES: kv_layout().block_bytes(group) bytes.
  virtual void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) = 0;
  virtual void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) = 0;
  // All copies that ReadKv and WriteKv started have ended, except for at most so many of the latest.
  virtual size_t UnfinishedKvCopies() { return 0; }

  // Logits row i of the last Run, [vocab_size] float32, rows in batch order. Valid until the next
  // Run. REQUIRES: best_logits(row) is nullopt.
  virtual std::span<const float> logits(uint32_t row) const = 0;

  // The same row with its block summaries, which save the sampler work. For a sequence with
  // wants_log_sums, they include sums.
  virtual LogitsRow logits_row(uint32_t row) const { return logits(row); }

  // Set if the runner has only these values of the row, which the sequence has allowed by its `best`.
  virtual std::optional<BestLogits> best_logits(uint32_t row) const { return std::nullopt; }
  // Makes these rows whole, with one wait for the device. The const methods may be called by many threads.
  virtual void FetchLogits(std::span<const uint32_t> rows) {}

  // What that row's logits would be computed from: the model's last hidden state after the final norm,
  // [d_model]. Embeddings are made of it. REQUIRES: a row of a sequence with hidden_only.
  virtual std::span<const float> hidden(uint32_t row) const = 0;

  // The counters summed over all steps so far. The same batches give the same counts.
  const StepCounters& totals() const { return totals_; }

 protected:
  StepCounters totals_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_RUNNER_H_
