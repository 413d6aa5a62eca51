// CpuStep: the step (forward pass) that is being computed, and how worker threads share its work.
//
// A step has one row of activations for each token of its batch. It runs as a series of phases,
// each a parallel loop that ends with a barrier. The loop's iterations are its units, such as rows
// or panels (16 outputs of a matrix). A task is a range of units that a worker takes at once.
//
// The classes of the CPU's forward pass (stream.h, attention.h, feed_forward.h, head.h) all work on
// one CpuStep. CpuModelRunner calls their methods in this order, though not every class has all:
//   1. LayOut takes the buffers that all workers share, and LayOutWorker those of one worker. This
//      happens before the first step, and twice (model/scratch_layout.h).
//   2. In each step, Plan runs on one thread after Begin.
//   3. All running workers call Run for each sublayer ("part") of the model, in the model's order.
//
// Thread: one thread calls Begin and End. Between them every running worker calls the methods that
// take its number `worker`, all in the same order. The numbers are below running_count.
#ifndef KVASIR_MODEL_CPU_STEP_H_
#define KVASIR_MODEL_CPU_STEP_H_

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/slice.h"
#include "base/worker_team.h"
#include "kernels/matmul/matmul.h"
#include "model/batch.h"
#include "model/cpu/adapters.h"
#include "model/image_rows.h"
#include "model/panel_placement.h"
#include "model/runner.h"
#include "model/step_counters.h"

namespace kvasir {

// Returns a row of the array `base` [rows, width].
inline float* RowOf(float* base, uint32_t row, uint32_t width) {
  return base + static_cast<size_t>(row) * width;
}

// Weights of the type R8 multiply activations that are rotated and then quantized. This fills the
// fraction `share` of one row of x.rotated from x.values.
void RotateSlice(const Activations& x, uint32_t row, Slice share);

class CpuStep {
 public:
  // The token that a row stands for.
  struct RowPlace {
    uint32_t sequence;  // An index into Batch::sequences.
    uint32_t position;  // The token's position in its sequence.
    bool needs_logits;
    uint32_t batch_row;  // The row's number before KeepLogitsRows.
  };
  // One matrix multiplication: out = input * matrix + bias.
  struct Product {
    const PackedMatrix* matrix;
    float* out;                          // [rows, matrix->rows]
    uint32_t out_stride;                 // Floats from one row of `out` to the next.
    Store store = Store::kAssign;        // Whether the result replaces `out` or is added to it.
    std::span<const float> bias = {};    // [matrix->rows] Added to each row of `out`; empty: none.
    const Activations* input = nullptr;  // If set, replaces Multiply's input, and has its shape.
  };

  // Up to this many rows every worker normalizes and quantizes all of them itself, which costs less
  // than a barrier. Measured on two cores.
  static constexpr uint32_t kRedundantRows = 8;
  // A NUMA node with more workers than this gets smaller tasks in decode. Its cores often differ in
  // speed, and together they use all of the memory's bandwidth even with short sequential reads.
  static constexpr uint32_t kSmallNodeWorkers = 8;

  // `team` must outlive this object.
  CpuStep(const StepLimits& limits, WorkerTeam& team);

  // `batch` must stay valid until End, which returns the step's counters. If `keeps_rows` is true,
  // the rows that need no logits go through all layers too (see drops_rows).
  void Begin(const Batch& batch, bool keeps_rows);
  StepCounters End();
  StepCounters Counted() const;  // So far. REQUIRES: no worker is computing.
  // From now on every step adds its times to `profile`; null (as at first) ends that.
  void set_profile(StepProfile* profile) { profile_ = profile; }

  const StepLimits& limits() const { return limits_; }
  WorkerTeam& team() const { return team_; }
  // Memory is laid out for all workers of the team. A step may run on fewer, if other processes use
  // the cores, and its work is divided among those that run.
  uint32_t worker_count() const { return static_cast<uint32_t>(team_.worker_count()); }
  uint32_t running_count() const { return running_count_; }
  const Batch& batch() const { return *batch_; }
  uint32_t rows() const { return rows_; }
  const RowPlace& place(uint32_t row) const { return places_[row]; }
  const BatchSequence& sequence(uint32_t row) const {
    return batch_->sequences[places_[row].sequence];
  }
  TokenId token(uint32_t row) const {
    return sequence(row).tokens[places_[row].position - sequence(row).start];
  }
  // The image embeddings of this row; empty for text.
  std::span<const float> image_row(uint32_t row) const {
    return ImageRowAt(sequence(row).images, places_[row].position);
  }
  // The most floats that image_row has for any row; 0 in a step without images.
  size_t image_row_floats() const { return image_row_floats_; }
  // The rows that need logits, in order.
  std::span<const uint32_t> logits_sources() const { return {sources_.data(), logits_rows_}; }
  uint32_t logits_rows() const { return logits_rows_; }
  // Whether every worker normalizes all rows itself, because the step began with at most
  // kRedundantRows rows.
  bool redundant() const { return redundant_; }
  // Whether the rows that need no logits are dropped as soon as the model's last KV or recurrent
  // state is stored. Nothing would read their later results.
  bool drops_rows() const { return drops_rows_; }
  // These two drop them. MoveLogitsRows moves the rows that need logits to the front of a buffer,
  // and is called for every buffer that is still needed. Then KeepLogitsRows makes them the step's
  // only rows. One worker calls both while the others wait.
  void MoveLogitsRows(float* values, uint32_t width) const;
  void KeepLogitsRows();

  CpuAdapters& adapters() { return adapters_; }

  // The worker's counters of the bytes of weights and KV that it has read and written.
  MovedBytes& moved(int worker) { return counts_[static_cast<size_t>(worker)].moved; }
  // The tasks of the last step in all phases of a kind. Their number does not depend on timing.
  uint32_t TaskCount(StepPhase phase) const;

  // A phase over [0, units). Workers take tasks of `units_per_task` until none is left, and call
  // body(begin, end) for each. `phase` only says where the profile and TaskCount count the work.
  template <typename Body>
  void Share(int worker, StepPhase phase, uint32_t units, uint32_t units_per_task, Body&& body) {
    team_.Claim(units, units_per_task, CountingTasks(worker, phase, body));
    EndPhase(worker, phase);
  }
  // The same with work stealing: each of `workers`, a range of worker numbers, begins with a
  // contiguous range of tasks, and then helps the others. In phases that read weights, `workers`
  // are those of the caller's NUMA node (WorkerTeam::NodeOf), and the units are that node's slice
  // of the matrices.
  template <typename Body>
  void ShareAmong(Slice workers, int worker, StepPhase phase, uint32_t units,
                  uint32_t units_per_task, Body&& body) {
    // Stealing from all workers pays only if a slow worker has a second task.
    const bool all = units / units_per_task > workers.size();
    team_.ClaimAmong(workers, worker, all ? WorkerTeam::Help::kAll : WorkerTeam::Help::kNeighbours,
                     units, units_per_task, CountingTasks(worker, phase, body));
    EndPhase(worker, phase);
  }
  // A phase that calls body(begin, end) for ranges of [0, rows). Neighbouring rows of quantized
  // activations share cache lines, so a task has several rows, but few enough that a fast worker
  // can take over from a slow one.
  template <typename Body>
  void ShareRows(int worker, StepPhase phase, uint32_t rows, Body&& body) {
    constexpr uint32_t kTasksPerWorker = 2;
    constexpr uint32_t kMaxTaskRows = 16;
    const uint32_t task_rows = rows / (running_count_ * kTasksPerWorker);
    Share(worker, phase, rows, std::clamp(task_rows, 1u, kMaxTaskRows), body);
  }
  // A phase that calls body(row, slice) for all rows. The slice is a fraction of the row's columns:
  // the whole row, unless workers outnumber the rows.
  template <typename Body>
  void ShareRowSlices(int worker, StepPhase phase, Body&& body) {
    ShareRowSlices(worker, phase, rows_, body);
  }
  // The same for the rows [0, rows). REQUIRES: rows > 0.
  template <typename Body>
  void ShareRowSlices(int worker, StepPhase phase, uint32_t rows, Body&& body) {
    constexpr uint32_t kMaxSlices = 16;
    const uint32_t slices = std::clamp(running_count_ / rows, 1u, kMaxSlices);
    ShareRows(worker, phase, rows * slices, [&](uint32_t begin, uint32_t end) {
      for (uint32_t i = begin; i < end; ++i) {
        body(i / slices, Slice{i % slices, i % slices + 1, slices});
      }
    });
  }
  // A phase that computes several products of the same input, with their LoRA updates.
  void Multiply(int worker, StepPhase phase, const Activations& input,
                std::span<const Product> products);
  // The phase that applies the first LoRA factor (CpuAdapters::Shrink). Multiply runs it itself.
  // Product i uses the adapters' slot i. Returns the adapters that must add their updates to these
  // products. Returns null, without a phase, if no adapter changes them.
  const CpuAdapters* Shrink(int worker, StepPhase phase, const Activations& input,
                            std::span<const Product> products);
  // These two are for callers that divide the work of Multiply themselves. `node` is the workers of
  // a NUMA node, which compute a slice of each matrix. The panels of these slices are numbered
  // through all products, from 0 to PanelCount. MultiplyPanels computes the panels [begin, end) for
  // one block of the input's rows (RowBlocks in matmul.h), and returns the bytes of their weights.
  // `adapters` is the result of Shrink; with null, no LoRA updates are added.
  static uint32_t PanelCount(Slice node, std::span<const Product> products);
  static size_t MultiplyPanels(Slice node, const Activations& input,
                               std::span<const Product> products, uint32_t row_block,
                               uint32_t begin, uint32_t end, const CpuAdapters* adapters = nullptr);

  // Both add the phase's time to the profile. EndPhase also waits at the barrier. The methods above
  // that run a phase call it themselves.
  void EndWork(int worker, StepPhase phase) {
    if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/false);
  }
  void EndPhase(int worker, StepPhase phase) {
    EndWork(worker, phase);
    team_.Barrier();
    if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/true);
  }

 private:
  struct WorkerCounts {
    MovedBytes moved;
    std::array<uint32_t, kStepPhaseCount> tasks{};
  };

  template <typename Body>
  auto CountingTasks(int worker, StepPhase phase, Body& body) {
    uint32_t& tasks = counts_[static_cast<size_t>(worker)].tasks[static_cast<size_t>(phase)];
    return [&tasks, &body](uint32_t begin, uint32_t end) {
      ++tasks;
      body(begin, end);
    };
  }
  // Adds the time since the last call to the profile, as the phase's wait or as its work.
  void Mark(StepPhase phase, bool waited);
  void FindAdaptedRows();  // Tells adapters_ which rows use an adapter.

  const StepLimits limits_;
  WorkerTeam& team_;
  const Batch* batch_ = nullptr;
  uint32_t running_count_ = 1;
  uint32_t rows_ = 0;
  uint32_t logits_rows_ = 0;
  size_t image_row_floats_ = 0;
  bool redundant_ = false;
  bool drops_rows_ = false;
  std::vector<RowPlace> places_;      // [max_rows]
  std::vector<uint32_t> sources_;     // [max_logits_rows]
  std::vector<WorkerCounts> counts_;  // [workers]
  CpuAdapters adapters_;
  uint32_t barriers_before_ = 0;  // The team's count at Begin.
  StepProfile* profile_ = nullptr;
  uint64_t last_mark_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STEP_H_
