#include "model/cpu/runner.h"

#if defined(__x86_64__)
#include <x86intrin.h>
#endif

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "kernels/attention/head_spread.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/block.h"

namespace kvasir {

// Hands out aligned pieces of one scratch buffer; a first pass with a null base measures.
class ScratchLayout {
 public:
  explicit ScratchLayout(std::byte* base) : base_(base) {}
  template <typename T>
  T* Take(size_t count) {
    T* piece = base_ == nullptr ? nullptr : reinterpret_cast<T*>(base_ + used_);
    used_ += (count * sizeof(T) + 63) / 64 * 64;
    return piece;
  }
  // Another worker's pieces follow. They start in a new pair of cache lines, because the hardware's
  // prefetcher fetches lines in pairs.
  void NextWorker() { used_ = (used_ + 255) / 128 * 128; }
  size_t used() const { return used_; }

 private:
  std::byte* base_;
  size_t used_ = 0;
};

namespace {

// Time stamps; 0 where there is no counter.
uint64_t Now() {
#if defined(__x86_64__)
  return __rdtsc();
#else
  return 0;
#endif
}

// Rows claimed at a time: even shares, of neighbours, since rows of one tile of activations lie in
// common cache lines.
uint32_t RowGrain(uint32_t rows, int workers) {
  return std::clamp(rows / (static_cast<uint32_t>(workers) * 2), 1u, 16u);
}

// Sums of spread values become sums of the values.
void SpreadSums(const AttentionTile& tile, float* const* out) {
  for (uint32_t head = 0; head < tile.row_count * tile.group; ++head) {
    SpreadHead({out[head / tile.group] + head % tile.group * tile.head_dim, tile.head_dim});
  }
}

}  // namespace

CpuModelRunner::CpuModelRunner(const ModelConfig& config, const Weights& weights, KvMemory kv,
                               const StepLimits& limits, WorkerTeam& team)
    : config_(config),
      weights_(weights),
      kv_(std::move(kv)),
      layout_(kv_.layout()),
      limits_(limits),
      team_(team),
      staging_(kv_, limits),
      max_blocks_(layout_.BlocksFor(config.context_length)),
      rope_(config) {
  const uint32_t workers = static_cast<uint32_t>(team.worker_count());
  kv_places_.resize(config.layer_count);
  for (uint32_t g = 0; g < layout_.groups.size(); ++g) {
    const KvGroup& group = layout_.groups[g];
    AttentionPlan::Options options;
    options.kv_heads = config.kv_head_count;
    options.group = config.group();
    options.window = group.window;
    options.worker_count = workers;
    options.max_rows = limits.max_rows;
    options.context_length = config.context_length;
    options.block_tokens = layout_.block_tokens;
    options.kv_group = g;
    plans_.emplace_back(options);
    chunks_left_.emplace_back(plans_.back().max_states());
    for (uint32_t slot = 0; slot < group.layers.size(); ++slot) {
      kv_places_[group.layers[slot]] = {group.layers[slot], g, slot};
    }
  }
  for (const LayerWeights& layer : weights.layers()) {
    post_norms_ = post_norms_ || !layer.post_attn_norm.empty() || !layer.post_ffn_norm.empty();
  }
  float_inputs_ = weights.has_float_matrices();
  heads_are_blocks_ = head_floats() % 32 == 0;
  order_.reserve(limits.max_sequences);
  row_places_.resize(limits.max_rows);
  logits_sources_.resize(limits.max_logits_rows);
  sums_wanted_.resize(limits.max_logits_rows);
  moved_.resize(workers);
  own_.resize(workers);
}

StatusOr<std::unique_ptr<CpuModelRunner>> CpuModelRunner::Create(const ModelConfig& config,
                                                                 const Weights& weights,
                                                                 KvMemory kv,
                                                                 const StepLimits& limits,
                                                                 WorkerTeam& team) {
  KV_CHECK_GT(limits.max_rows, 0u);
  KV_CHECK_GT(limits.max_sequences, 0u);
  KV_CHECK_GT(limits.max_logits_rows, 0u);
  std::unique_ptr<CpuModelRunner> runner(
      new CpuModelRunner(config, weights, std::move(kv), limits, team));
  KV_RETURN_IF_ERROR(runner->AllocateScratch());
  return runner;
}

Status CpuModelRunner::AllocateScratch() {
  ScratchLayout measure(nullptr);
  LayOut(measure);
  KV_ASSIGN_OR_RETURN(scratch_, HugeBuffer::Allocate(measure.used()));
  ScratchLayout place(scratch_.data());
  LayOut(place);
  if (weights_.head_sketch() != nullptr) {
    KV_ASSIGN_OR_RETURN(HeadScan scan,
                        HeadScan::Create(weights_.head(), *weights_.head_sketch(), team_,
                                         static_cast<float>(config_.logit_cap)));
    head_scan_.emplace(std::move(scan));
  }
  return OkStatus();
}

void CpuModelRunner::LayOut(ScratchLayout& scratch) {
  const size_t rows = limits_.max_rows;
  const uint32_t max_rows = std::max(limits_.max_rows, limits_.max_logits_rows);
  x_ = scratch.Take<float>(rows * config_.d_model);
  branch_ = scratch.Take<float>(rows * config_.d_model);
  normed_ = scratch.Take<float>(size_t{max_rows} * config_.d_model);
  q_ = scratch.Take<float>(rows * q_width());
  k_ = scratch.Take<float>(rows * kv_width());
  v_ = scratch.Take<float>(rows * kv_width());
  attended_ = scratch.Take<float>(rows * q_width());
  activated_ = scratch.Take<float>(float_inputs_ ? rows * config_.d_ffn : 0);
  const size_t angles = rope_.count() * rows * (config_.rope_dim / 2);
  cosine_ = scratch.Take<float>(angles);
  sine_ = scratch.Take<float>(angles);
  normed_q_ = scratch.Take<std::byte>(ActivationBytes(max_rows, config_.d_model));
  attended_q_ = scratch.Take<std::byte>(ActivationBytes(limits_.max_rows, q_width()));
  activated_q_ = scratch.Take<std::byte>(ActivationBytes(limits_.max_rows, config_.d_ffn));
  staging_.set_scratch(scratch.Take<std::byte>(staging_.scratch_bytes()));
  logits_ = scratch.Take<float>(size_t{limits_.max_logits_rows} * config_.vocab_size);
  const size_t notes = size_t{limits_.max_logits_rows} * LogitsBlocks(config_.vocab_size);
  logits_maxima_ = scratch.Take<float>(notes);
  logits_sums_ = scratch.Take<float>(notes);
  hidden_ = scratch.Take<float>(size_t{limits_.max_logits_rows} * config_.d_model);
  LayOutWorkers(scratch);
  uint32_t states = 0;
  for (const AttentionPlan& plan : plans_) states = std::max(states, plan.max_states());
  states_ = scratch.Take<float>(states * state_floats());
  block_addresses_ =
      scratch.Take<const std::byte*>(plans_.size() * limits_.max_sequences * max_blocks_);
}

void CpuModelRunner::LayOutWorkers(ScratchLayout& scratch) {
  ffn_floats_ =
      std::max(size_t{limits_.max_rows} * kActivationBlock, kSmallGateRows * kSmallGateCols);
  const uint32_t tile_rows = kMaxAttentionRows / config_.group();
  for (WorkerBuffers& own : own_) {
    scratch.NextWorker();
    own.x = scratch.Take<float>(size_t{kRedundantRows} * config_.d_model);
    own.row = scratch.Take<float>(config_.d_model);
    own.branch = scratch.Take<float>(config_.d_model);
    own.normed = scratch.Take<float>(size_t{kRedundantRows} * config_.d_model);
    own.normed_q = scratch.Take<std::byte>(ActivationBytes(kRedundantRows, config_.d_model));
    own.gate = scratch.Take<float>(ffn_floats_);
    own.up = scratch.Take<float>(ffn_floats_);
    own.q = scratch.Take<float>(size_t{kMaxAttentionRows} * config_.head_dim);
    own.attend =
        scratch.Take<float>(AttendScratchFloats(tile_rows, config_.group(), config_.head_dim));
  }
  scratch.NextWorker();
}

std::span<const float> CpuModelRunner::logits(uint32_t row) const {
  KV_CHECK_LT(row, logits_rows_);
  return {logits_ + static_cast<size_t>(row) * config_.vocab_size, config_.vocab_size};
}

std::span<const float> CpuModelRunner::hidden(uint32_t row) const {
  KV_CHECK_LT(row, logits_rows_);
  KV_CHECK(hidden_wanted_);
  return {Row(hidden_, row, config_.d_model), config_.d_model};
}

LogitsRow CpuModelRunner::logits_row(uint32_t row) const {
  const std::span<const float> values = logits(row);
  if (scans_head_) return values;
  const size_t blocks = LogitsBlocks(config_.vocab_size);
  const std::span<const float> sums(logits_sums_ + row * blocks, blocks);
  return {values,
          {logits_maxima_ + row * blocks, blocks},
          sums_wanted_[row] != 0 ? sums : std::span<const float>()};
}

LogitsRow CpuModelRunner::AllLogits(uint32_t row) {
  if (scans_head_) {
    scans_head_ = false;
    // Worker 0 takes part in every step, so its copy of the normalized rows is complete.
    const Activations input = Normed(0, logits_rows_);
    team_.RunElastic([&](int worker) { ProjectWholeHead(worker, input); });
  }
  return logits_row(row);
}

// Block numbers become addresses once a step, for all layers.
void CpuModelRunner::ResolveBlocks(const Batch& batch) {
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    const uint32_t window = layout_.groups[g].window;
    for (size_t s = 0; s < batch.sequences.size(); ++s) {
      const BatchSequence& sequence = batch.sequences[s];
      const uint32_t first =
          window == 0 || sequence.start < window ? 0 : sequence.start + 1 - window;
      const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
      const std::byte** const addresses = BlockAddresses(g, s);
      for (uint32_t i = first / layout_.block_tokens; i < layout_.BlocksFor(end); ++i) {
        addresses[i] = kv_.block(g, sequence.kv.blocks[g][i]);
      }
    }
  }
}

void CpuModelRunner::Run(const Batch& batch) {
  CheckBatch(batch, config_, layout_, limits_);
  last_mark_ = profile_ == nullptr ? 0 : Now();
  batch_ = &batch;
  rows_ = 0;
  logits_rows_ = 0;
  hidden_wanted_ = std::any_of(batch.sequences.begin(), batch.sequences.end(),
                               [](const BatchSequence& sequence) { return sequence.wants_hidden; });
  for (uint32_t s = 0; s < batch.sequences.size(); ++s) {
    const BatchSequence& sequence = batch.sequences[s];
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i) {
      if (i >= sequence.logits_begin) {
        sums_wanted_[logits_rows_] = sequence.wants_log_sums ? 1 : 0;
        logits_sources_[logits_rows_++] = rows_;
      }
      row_places_[rows_++] = {s, sequence.start + i, i >= sequence.logits_begin};
    }
  }
  if (rows_ == 0) return;
  redundant_ = rows_ <= kRedundantRows;
  drops_rows_ = !redundant_ && logits_rows_ < rows_;
  scans_head_ = head_scan_.has_value() && logits_rows_ <= HeadScan::kMaxRows;
  for (const BatchSequence& sequence : batch.sequences) {
    if (sequence.logits_begin < sequence.tokens.size() && sequence.largest_only != 1) {
      scans_head_ = false;
    }
  }
  staging_.Plan(batch);
  ResolveBlocks(batch);
  OrderByPrefix(batch, order_);
  for (size_t g = 0; g < plans_.size(); ++g) {
    plans_[g].Build(batch, order_, {BlockAddresses(static_cast<uint32_t>(g), 0), max_blocks_});
    for (const PlannedTile& tile : plans_[g].tiles()) {
      if (!tile.is_cut()) continue;
      for (uint32_t head = 0; head < config_.kv_head_count; ++head) {
        chunks_left_[g][tile.first_counter + head].store(tile.chunk_count,
                                                         std::memory_order_relaxed);
      }
    }
  }
  std::fill(moved_.begin(), moved_.end(), MovedBytes{});
  const uint32_t barriers_before = team_.barrier_count();
  team_.RunElastic([this](int worker) { Program(worker); });
  CountStep(barriers_before);
  if (profile_ != nullptr) Mark(StepPhase::kHead, /*waited=*/true);
  batch_ = nullptr;
}

void CpuModelRunner::Program(int worker) {
  Embed(worker);
  const std::vector<LayerWeights>& layers = weights_.layers();
  std::span<const float> branch_norm;
  for (uint32_t i = 0; i < layers.size(); ++i) {
    const LayerWeights& layer = layers[i];
    const LayerKvPlace& place = kv_places_[i];
    Normalize(worker, StepPhase::kNorm, branch_norm, layer.attn_norm);
    const MatrixProduct qkv[] = {{&layer.q, q_, q_width(), Store::kAssign},
                                 {&layer.k, k_, kv_width(), Store::kAssign},
                                 {&layer.v, v_, kv_width(), Store::kAssign}};
    Multiply(worker, StepPhase::kQkv, Normed(worker, rows_), qkv);
    if (!pieces_store(place)) RotateAndStore(worker, place, layer);
    AttendAll(worker, place, layer);
    if (drops_rows(place)) {
      if (logits_rows_ == 0) return;
      if (worker == 0) KeepLogitsRows();
      EndPhase(worker, StepPhase::kCollect);
    }
    const MatrixProduct output[] = {Residual(layer.attn_output, !layer.post_attn_norm.empty())};
    Multiply(worker, StepPhase::kOutput, Attended(), output);
    Normalize(worker, StepPhase::kFfnNorm, layer.post_attn_norm, layer.ffn_norm);
    GateUp(worker, layer);
    const MatrixProduct down[] = {Residual(layer.down, !layer.post_ffn_norm.empty())};
    Multiply(worker, StepPhase::kDown, Activated(), down);
    branch_norm = layer.post_ffn_norm;
  }
  if (logits_rows_ > 0) ProjectLogits(worker);
}

// Moves the rows that need logits to the front, and drops the others from the step. The other workers wait.
void CpuModelRunner::KeepLogitsRows() {
  rows_ = logits_rows_;
  for (uint32_t row = 0; row < rows_; ++row) {
    const uint32_t source = std::exchange(logits_sources_[row], row);
    for (const auto& [values, width] : {std::pair(x_, config_.d_model), {attended_, q_width()}}) {
      std::memmove(Row(values, row, width), Row(values, source, width), width * sizeof(float));
    }
    QuantizeRow({Row(attended_, row, q_width()), q_width()}, row, Attended());
  }
}

void CpuModelRunner::CountStep(uint32_t barriers_before) {
  last_step_ = StepCounters{};
  last_step_.steps = 1;
  last_step_.rows = batch_->row_count();
  last_step_.barriers = team_.barrier_count() - barriers_before;
  for (const MovedBytes& moved : moved_) {
    last_step_.weight_bytes += moved.weights;
    last_step_.kv_read_bytes += moved.kv_read;
    last_step_.kv_written_bytes += moved.kv_written;
  }
  totals_ += last_step_;
}

// Ends worker 0's work of a phase in the profile, if one is wanted.
void CpuModelRunner::MarkWork(int worker, StepPhase phase) {
  if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/false);
}

void CpuModelRunner::EndPhase(int worker, StepPhase phase) {
  MarkWork(worker, phase);
  team_.Barrier();
  if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/true);
}

void CpuModelRunner::Mark(StepPhase phase, bool waited) {
  const uint64_t now = Now();
  StepProfile::Ticks& ticks = profile_->phases[static_cast<size_t>(phase)];
  (waited ? ticks.wait : ticks.work) += now - last_mark_;
  last_mark_ = now;
}

// Row by row, and the products.

// The residual connection after a projection: directly, or through the norm that follows it.
CpuModelRunner::MatrixProduct CpuModelRunner::Residual(const PackedMatrix& matrix,
                                                       bool normed) const {
  return {&matrix, normed ? branch_ : x_, config_.d_model, normed ? Store::kAssign : Store::kAdd};
}

// Where `worker` finds the residual stream. If a norm lies between a projection and its residual,
// the addition is a part of the next phase. Workers that normalize for themselves then also add for
// themselves.
float* CpuModelRunner::ResidualStream(int worker) const {
  return redundant_ && post_norms_ ? OwnOf(worker).x : x_;
}

Activations CpuModelRunner::Normed(int worker, uint32_t rows) const {
  const WorkerBuffers& own = OwnOf(worker);
  return redundant_ ? Activations{rows, config_.d_model, own.normed, own.normed_q}
                    : Activations{rows, config_.d_model, normed_, normed_q_};
}

void CpuModelRunner::EmbedRow(uint32_t row, float* x) const {
  const BatchRowPlace& place = row_places_[row];
  const BatchSequence& sequence = batch_->sequences[place.sequence];
  const TokenId token = sequence.tokens[place.position - sequence.start];
  UnpackRow(weights_.token_embedding(), static_cast<uint32_t>(Index(token)), {x, config_.d_model});
  if (config_.embedding_scale != 1.0) {
    Scale({x, config_.d_model}, static_cast<float>(config_.embedding_scale));
  }
}

void CpuModelRunner::Embed(int worker) {
  const PackedMatrix& table = weights_.token_embedding();
  const size_t row_bytes = PackedPanelBytes(table.format, table.cols) / kPanelRows;
  float* const x = ResidualStream(worker);
  const bool own = x != x_;
  for (uint32_t row = 0; own && row < rows_; ++row) EmbedRow(row, Row(x, row, config_.d_model));
  const uint32_t half = config_.rope_dim / 2;
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      if (!own) EmbedRow(row, Row(x, row, config_.d_model));
      Moved(worker).weights += row_bytes;
      for (uint32_t kind = 0; kind < rope_.count(); ++kind) {
        const size_t at = (size_t{kind} * limits_.max_rows + row) * half;
        rope_.Fill(kind, row_places_[row].position, {cosine_ + at, half}, {sine_ + at, half});
      }
    }
  };
  Share(worker, StepPhase::kEmbed, rows_, RowGrain(rows_, team_.worker_count()), body);
}

// x += norm(branch) if there is a branch to add, then norm(x) as row `out_row` of `into`.
void CpuModelRunner::NormalizeRow(int worker, uint32_t row, std::span<const float> branch_norm,
                                  std::span<const float> norm, uint32_t out_row,
                                  const Activations& into) {
  const uint32_t width = config_.d_model;
  const WorkerBuffers& own = OwnOf(worker);
  const std::span<float> x(Row(ResidualStream(worker), row, width), width);
  if (!branch_norm.empty()) {
    const std::span<float> branch(own.branch, width);
    RmsNorm({Row(branch_, row, width), width}, branch_norm, config_.norm_eps, branch);
    Add(x, branch);
  }
  const std::span<float> out(own.row, width);
  RmsNorm(x, norm, config_.norm_eps, out);
  if (float_inputs_) {
    float* const values = redundant_ ? own.normed : normed_;
    std::memcpy(Row(values, out_row, width), out.data(), width * sizeof(float));
  }
  QuantizeRow(out, out_row, into);
}

void CpuModelRunner::Normalize(int worker, StepPhase phase, std::span<const float> branch_norm,
                               std::span<const float> norm) {
  const Activations into = Normed(worker, rows_);
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      NormalizeRow(worker, row, branch_norm, norm, row, into);
    }
  };
  if (redundant_) {
    body(0, rows_);
    MarkWork(worker, phase);
  } else {
    Share(worker, phase, rows_, RowGrain(rows_, team_.worker_count()), body);
  }
}

void CpuModelRunner::MultiplyPanels(int worker, const Activations& input,
                                    std::span<const MatrixProduct> products, uint32_t row_block,
                                    uint32_t begin, uint32_t end) {
  uint32_t first = 0;
  for (const MatrixProduct& product : products) {
    const uint32_t count = product.matrix->panel_count();
    const uint32_t from = std::max(begin, first);
    const uint32_t to = std::min(end, first + count);
    if (from < to) {
      MatMulRowBlock(*product.matrix, input, row_block, from - first, to - first, product.store,
                     product.out, product.out_stride);
      if (row_block == 0) {
        Moved(worker).weights +=
            (to - from) * PackedPanelBytes(product.matrix->format, product.matrix->cols);
      }
    }
    first += count;
  }
}

void CpuModelRunner::Multiply(int worker, StepPhase phase, const Activations& input,
                              std::span<const MatrixProduct> products) {
  uint32_t panels = 0;
  for (const MatrixProduct& product : products) panels += product.matrix->panel_count();
  const uint32_t grain = PanelGrain(panels, input.rows, team_.worker_count());
  const uint32_t units = panels * RowBlocks(input.rows, input.cols);
  // Workers claim neighbouring units, so that each reads one run of the weights.
  team_.ClaimNear(worker, units, grain, [&](uint32_t begin, uint32_t end) {
    ForRowBlocks(panels, begin, end, [&](uint32_t block, uint32_t from, uint32_t to) {
      MultiplyPanels(worker, input, products, block, from, to);
    });
  });
  EndPhase(worker, phase);
}

namespace {

// The panels of a matrix from `begin` on as a matrix of their own.
PackedMatrix PanelsFrom(const PackedMatrix& matrix, uint32_t begin) {
  PackedMatrix part = matrix;
  part.rows -= begin * kPanelRows;
  part.bytes += begin * PackedPanelBytes(matrix.format, matrix.cols);
  return part;
}

}  // namespace

// Blocks of 32 columns of the activation, each from two panels of gate and the same two of up:
// products, activation and quantization while all of it is in the nearest cache.
void CpuModelRunner::GateUpBlocks(int worker, const LayerWeights& layer, uint32_t row_block,
                                  uint32_t begin, uint32_t end) {
  constexpr uint32_t kPanels = kActivationBlock / kPanelRows;
  const WorkerBuffers& own = OwnOf(worker);
  const Activations input = Normed(worker, rows_);
  const Activations output = Activated();
  const uint32_t width = (end - begin) * kActivationBlock;
  const uint32_t panels = (end - begin) * kPanels;
  for (const auto& [matrix, out] : {std::pair(&layer.gate, own.gate), {&layer.up, own.up}}) {
    MatMulRowBlock(PanelsFrom(*matrix, begin * kPanels), input, row_block, 0, panels,
                   Store::kAssign, out, width);
    if (row_block == 0) {
      Moved(worker).weights += panels * PackedPanelBytes(matrix->format, matrix->cols);
    }
  }
  const uint32_t first_row = RowBlockStart(input, row_block);
  const uint32_t end_row = RowBlockStart(input, row_block + 1);
  // Rows of the worker's buffers lie one behind the other; so many at once stay in the L1.
  constexpr uint32_t kRows = 32;
  for (uint32_t row = first_row; row < end_row; row += kRows) {
    const uint32_t row_end = std::min(row + kRows, end_row);
    const std::span<float> gate(Row(own.gate, row, width), size_t{row_end - row} * width);
    GatedActivation(config_.activation, gate, {Row(own.up, row, width), gate.size()}, gate);
    QuantizeRows(gate.data(), width, width, row, row_end, begin, output);
  }
  for (uint32_t row = first_row; float_inputs_ && row < end_row; ++row) {
    std::memcpy(Row(activated_, row, config_.d_ffn) + begin * kActivationBlock,
                Row(own.gate, row, width), width * sizeof(float));
  }
}

void CpuModelRunner::GateUp(int worker, const LayerWeights& layer) {
  const uint32_t blocks = config_.d_ffn / kActivationBlock;
  uint32_t grain = 1;
  if (rows_ <= kSmallGateRows) {
    const uint32_t claims = static_cast<uint32_t>(team_.worker_count()) * 8;
    grain = std::clamp(blocks / claims, 1u, uint32_t{kSmallGateCols / kActivationBlock});
  }
  team_.ClaimNear(
      worker, blocks * RowBlocks(rows_, config_.d_model), grain, [&](uint32_t begin, uint32_t end) {
        ForRowBlocks(blocks, begin, end, [&](uint32_t row_block, uint32_t from, uint32_t to) {
          GateUpBlocks(worker, layer, row_block, from, to);
        });
      });
  EndPhase(worker, StepPhase::kGateUp);
}

// Blocks of logits, and the notes of them while they lie in the nearest cache.
void CpuModelRunner::ProjectBlocks(int worker, const Activations& input, uint32_t begin,
                                   uint32_t end) {
  constexpr uint32_t kPanels = kLogitsBlock / kPanelRows;
  static_assert(kLogitsBlock % kPanelRows == 0);
  const PackedMatrix& head = weights_.head();
  const uint32_t panel_end = std::min(end * kPanels, head.panel_count());
  MatMulPanels(head, input, begin * kPanels, panel_end, Store::kAssign, logits_,
               config_.vocab_size);
  Moved(worker).weights += (panel_end - begin * kPanels) * PackedPanelBytes(head.format, head.cols);
  const size_t first = begin * kLogitsBlock;
  const size_t size = std::min<size_t>(end * kLogitsBlock, config_.vocab_size) - first;
  const size_t row_blocks = LogitsBlocks(config_.vocab_size);
  for (uint32_t row = 0; row < logits_rows_; ++row) {
    const size_t notes = row * row_blocks + begin;
    const std::span<float> logits(Row(logits_, row, config_.vocab_size) + first, size);
    if (config_.logit_cap != 0.0) SoftCap(logits, static_cast<float>(config_.logit_cap));
    SummarizeBlocks(logits, {logits_maxima_ + notes, end - begin},
                    {logits_sums_ + notes, sums_wanted_[row] != 0 ? end - begin : size_t{0}});
  }
}

void CpuModelRunner::ProjectLogits(int worker) {
  const WorkerBuffers& own = OwnOf(worker);
  const Activations input = Normed(worker, logits_rows_);
  const std::span<const float> post_norm = weights_.layers().back().post_ffn_norm;
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      NormalizeRow(worker, logits_sources_[i], post_norm, weights_.output_norm(), i, input);
      // With few rows, every worker computes all of them.
      if (hidden_wanted_ && (!redundant_ || worker == 0)) {
        std::memcpy(Row(hidden_, i, config_.d_model), own.row, config_.d_model * sizeof(float));
      }
      if (!scans_head_) continue;
      // The bounds want floats: NormalizeRow has left them in the worker's row.
      std::memcpy(Row(redundant_ ? own.normed : normed_, i, config_.d_model), own.row,
                  config_.d_model * sizeof(float));
    }
  };
  if (redundant_) {
    body(0, logits_rows_);
  } else {
    Share(worker, StepPhase::kHead, logits_rows_, RowGrain(logits_rows_, team_.worker_count()),
          body);
  }
  if (scans_head_) {
    Moved(worker).weights += head_scan_->ArgMaxLogits(input, logits_, config_.vocab_size, worker);
    MarkWork(worker, StepPhase::kHead);
    return;
  }
  ProjectWholeHead(worker, input);
  EndPhase(worker, StepPhase::kHead);
}

void CpuModelRunner::ProjectWholeHead(int worker, const Activations& input) {
  const uint32_t blocks = static_cast<uint32_t>(LogitsBlocks(config_.vocab_size));
  const uint32_t claims = static_cast<uint32_t>(team_.worker_count()) * 16;
  team_.ClaimNear(worker, blocks, std::clamp(blocks / claims, 1u, 2u),
                  [&](uint32_t begin, uint32_t end) { ProjectBlocks(worker, input, begin, end); });
}

// Attention.

// Applies bias, norm and RoPE to one head of batch row `row`, in place. Then spreads it, be it a
// query or a key, if keys of the stored type are spread.
void CpuModelRunner::PrepareHead(float* head, std::span<const float> bias,
                                 std::span<const float> norm, uint32_t layer, uint32_t row) const {
  const uint32_t half = config_.rope_dim / 2;
  const std::span<float> values(head, config_.head_dim);
  if (!bias.empty()) Add(values, bias);
  if (!norm.empty()) RmsNorm(values, norm, config_.norm_eps, values);
  const size_t at = (size_t{rope_.of_layer(layer)} * limits_.max_rows + row) * half;
  Rope(values.first(config_.rope_dim), {cosine_ + at, half}, {sine_ + at, half},
       config_.rope_pairing);
  if (SpreadsK(layout_.types.k)) SpreadHead(values);
}

// K (after RoPE) and V of one head of batch row `row` to their units. Keys of a staged type are
// kept as f16 until their unit is complete.
void CpuModelRunner::StoreKv(int worker, const LayerKvPlace& place, const LayerWeights& layer,
                             uint32_t row, uint32_t kv_head) {
  const uint32_t dim = config_.head_dim;
  float* const k = Row(k_, row, kv_width()) + kv_head * dim;
  PrepareHead(k, HeadBias(layer.k_bias, kv_head), layer.k_norm, place.layer, row);
  float* const v = Row(v_, row, kv_width()) + kv_head * dim;
  if (!layer.v_bias.empty()) Add({v, dim}, HeadBias(layer.v_bias, kv_head));
  if (SpreadsV(layout_.types.v)) SpreadHead({v, dim});
  const BatchRowPlace& at = row_places_[row];
  const uint32_t index = at.position / layout_.block_tokens;
  std::byte* const block =
      kv_.block(place.group, batch_->sequences[at.sequence].kv.blocks[place.group][index]);
  const size_t unit = at.position % layout_.block_tokens / kUnitTokens;
  const size_t k_bytes = layout_.k_unit_bytes(place.group);
  const size_t v_bytes = layout_.v_unit_bytes(place.group);
  const uint32_t slot = at.position % kUnitTokens;
  if (staging_.staged()) {
    std::byte* const own =
        staging_.OwnUnit({place.group, place.slot, kv_head}, at.sequence, at.position);
    WriteK(KvType::kF16, {k, dim}, own, slot);
  } else {
    WriteK(layout_.types.k, {k, dim},
           block + layout_.k_offset(place.group, place.slot, kv_head) + unit * k_bytes, slot);
  }
  WriteV(layout_.types.v, {v, dim},
         block + layout_.v_offset(place.group, place.slot, kv_head) + unit * v_bytes, slot);
  Moved(worker).kv_written += (k_bytes + v_bytes) / kUnitTokens;
}

// All rows of a sequence, where some of a unit's bytes hold several tokens: by one worker.
void CpuModelRunner::StoreSequence(int worker, const LayerKvPlace& place, const LayerWeights& layer,
                                   uint32_t sequence, uint32_t kv_head) {
  const KvHeadPlace head{place.group, place.slot, kv_head};
  uint32_t row = 0;
  for (uint32_t s = 0; s < sequence; ++s) {
    row += static_cast<uint32_t>(batch_->sequences[s].tokens.size());
  }
  if (staging_.staged()) staging_.Begin(head, sequence);
  for (size_t i = 0; i < batch_->sequences[sequence].tokens.size(); ++i, ++row) {
    StoreKv(worker, place, layer, row, kv_head);
  }
  if (staging_.staged()) staging_.End(head, sequence);
}

// A phase of its own, for batches in which pieces of attention read what other pieces would write.
// Units are a KV head of 16 rows, so that workers seldom write into the same cache lines of a
// block. Two nibbles share a byte, and a K unit can only be quantized as a whole. For such types KV
// is stored in units of a KV head and a sequence, which come first.
void CpuModelRunner::RotateAndStore(int worker, const LayerKvPlace& place,
                                    const LayerWeights& layer) {
  const uint32_t heads = config_.kv_head_count;
  const uint32_t row_groups = (rows_ + kUnitTokens - 1) / kUnitTokens;
  const bool by_sequence = staging_.staged() || layout_.types.v == KvType::kInt4;
  const uint32_t store_units =
      by_sequence ? static_cast<uint32_t>(batch_->sequences.size()) * heads : 0;
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t unit = begin; unit < end; ++unit) {
      const uint32_t kv_head = unit % heads;
      if (unit < store_units) {
        StoreSequence(worker, place, layer, unit / heads, kv_head);
        continue;
      }
      const uint32_t first = (unit - store_units) / heads * kUnitTokens;
      for (uint32_t row = first; row < std::min(first + kUnitTokens, rows_); ++row) {
        float* const q = Row(q_, row, q_width()) + kv_head * head_floats();
        for (uint32_t g = 0; g < config_.group(); ++g) {
          PrepareHead(q + g * config_.head_dim,
                      HeadBias(layer.q_bias, kv_head * config_.group() + g), layer.q_norm,
                      place.layer, row);
        }
        if (!by_sequence) StoreKv(worker, place, layer, row, kv_head);
      }
    }
  };
  Share(worker, StepPhase::kRope, store_units + row_groups * heads, 1, body);
}

AttentionState CpuModelRunner::StateAt(uint32_t slot, uint32_t rows) const {
  float* const o = states_ + slot * state_floats();
  float* const max = o + static_cast<size_t>(rows) * head_floats();
  return {o, max, max + rows * config_.group()};
}

// All chunks of a KV head of a tile that was cut, left to right, into the first one's state.
void CpuModelRunner::MergeChunks(const AttentionTile& tile, const PlannedTile& planned,
                                 uint32_t kv_head) const {
  const AttentionState total = StateAt(planned.state(kv_head, planned.first_chunk), tile.row_count);
  for (uint32_t c = 1; c < planned.chunk_count; ++c) {
    const uint32_t slot = planned.state(kv_head, planned.first_chunk + c);
    MergeAttention(tile.row_count * tile.group, tile.head_dim, StateAt(slot, tile.row_count),
                   total);
  }
}

void CpuModelRunner::QuantizeAttended(const PlannedTile& planned, const AttentionPlan& plan,
                                      uint32_t kv_head) {
  const Activations into = Attended();
  const uint32_t first_block = kv_head * head_floats() / kActivationBlock;
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    const uint32_t row = plan.batch_rows()[planned.first_row + i];
    const float* const values = Row(attended_, row, q_width()) + kv_head * head_floats();
    QuantizeBlocks({values, head_floats()}, row, first_block, into);
  }
}

// The tile of a piece, but for its queries.
AttentionTile CpuModelRunner::TileOf(const LayerKvPlace& place, const AttentionPiece& piece) const {
  const AttentionPlan& plan = plans_[place.group];
  const PlannedTile& planned = plan.tiles()[piece.tile];
  AttentionTile tile;
  tile.rows = plan.rows().data() + planned.first_row;
  tile.row_count = planned.row_count;
  tile.group = config_.group();
  tile.head_dim = config_.head_dim;
  tile.scale = static_cast<float>(config_.attention_scale);
  tile.cap = static_cast<float>(config_.attention_cap);
  tile.window = config_.layers[place.layer].window;
  tile.block_tokens = layout_.block_tokens;
  tile.k_offset = layout_.k_offset(place.group, place.slot, piece.kv_head);
  tile.v_offset = layout_.v_offset(place.group, place.slot, piece.kv_head);
  tile.k_type = layout_.types.k;
  tile.v_type = layout_.types.v;
  return tile;
}

void CpuModelRunner::AttendPiece(int worker, const LayerKvPlace& place, const LayerWeights& layer,
                                 const AttentionPiece& piece, const AttentionPiece* after) {
  const AttentionPlan& plan = plans_[place.group];
  const PlannedTile& planned = plan.tiles()[piece.tile];
  const WorkerBuffers& own = OwnOf(worker);
  const float* q[kMaxAttentionRows];
  float* out[kMaxAttentionRows];
  const std::byte* own_k[kMaxAttentionRows];
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    const uint32_t row = plan.batch_rows()[planned.first_row + i];
    const float* const source = Row(q_, row, q_width()) + piece.kv_head * head_floats();
    q[i] = source;
    out[i] = Row(attended_, row, q_width()) + piece.kv_head * head_floats();
    if (staging_.staged()) {
      const BatchRowPlace& at = row_places_[row];
      own_k[i] =
          staging_.OwnUnit({place.group, place.slot, piece.kv_head}, at.sequence, at.position);
    }
    if (!pieces_store(place)) continue;
    // Several pieces may need these queries, so each turns a copy.
    float* const copy = Row(own.q, i, head_floats());
    std::memcpy(copy, source, head_floats() * sizeof(float));
    for (uint32_t g = 0; g < config_.group(); ++g) {
      PrepareHead(copy + g * config_.head_dim,
                  HeadBias(layer.q_bias, piece.kv_head * config_.group() + g), layer.q_norm,
                  place.layer, row);
    }
    q[i] = copy;
    // The new tokens are read by the piece that has their chunk, and by no other.
    if (piece.computes(row_places_[row].position / kChunkTokens)) {
      StoreKv(worker, place, layer, row, piece.kv_head);
    }
  }
  AttentionTile tile = TileOf(place, piece);
  tile.q = q;
  tile.own_k = own_k;
  AttentionTile after_tile;
  AttentionNext next;
  if (after != nullptr) {
    after_tile = TileOf(place, *after);
    next.tile = &after_tile;
    next.chunk = after->chunk == kWholeRange ? plan.tiles()[after->tile].first_chunk : after->chunk;
  }
  // The size of a K and a V unit together. A staged K unit counts like the others.
  const size_t unit_bytes =
      (layout_.k_unit_bytes(place.group) + layout_.v_unit_bytes(place.group)) / 2;
  if (piece.chunk == kWholeRange) {
    Moved(worker).kv_read += Attend(tile, own.attend, out, next) * unit_bytes;
  } else {
    uint32_t units = 0;
    for (uint32_t chunk = piece.chunk; chunk < piece.chunk + piece.chunks; ++chunk) {
      const AttentionState state = StateAt(planned.state(piece.kv_head, chunk), planned.row_count);
      const bool last = chunk + 1 == piece.chunk + piece.chunks;
      units += AttendChunk(tile, chunk, state, last ? next : AttentionNext{&tile, chunk + 1});
    }
    Moved(worker).kv_read += units * unit_bytes;
    // The worker that finishes the last chunk of the head merges them all.
    std::atomic<uint32_t>& left = chunks_left_[place.group][planned.first_counter + piece.kv_head];
    if (left.fetch_sub(piece.chunks, std::memory_order_acq_rel) != piece.chunks) return;
    left.store(planned.chunk_count, std::memory_order_relaxed);  // For the next layer.
    MergeChunks(tile, planned, piece.kv_head);
    const AttentionState total =
        StateAt(planned.state(piece.kv_head, planned.first_chunk), planned.row_count);
    FinishAttention(tile, total, out);
  }
  if (SpreadsV(tile.v_type)) SpreadSums(tile, out);
  if (heads_are_blocks_) QuantizeAttended(planned, plan, piece.kv_head);
}

// A piece is needed if it stores KV, or if a later phase reads one of its rows.
bool CpuModelRunner::IsNeeded(const LayerKvPlace& place, const AttentionPiece& piece) const {
  if (!drops_rows(place) || pieces_store(place)) return true;
  const AttentionPlan& plan = plans_[place.group];
  const PlannedTile& tile = plan.tiles()[piece.tile];
  const auto first = plan.batch_rows().begin() + tile.first_row;
  return std::any_of(first, first + tile.row_count,
                     [&](uint32_t row) { return row_places_[row].needs_logits; });
}

void CpuModelRunner::AttendAll(int worker, const LayerKvPlace& place, const LayerWeights& layer) {
  const std::vector<AttentionPiece>& pieces = plans_[place.group].pieces();
  const uint32_t count = static_cast<uint32_t>(pieces.size());
  // Workers claim several pieces at once, so that one's keys are prefetched during the one before.
  // Long pieces are claimed one by one; a worker's next one is then likely `workers` pieces further
  // on.
  const AttentionPlan& plan = plans_[place.group];
  const uint32_t workers = static_cast<uint32_t>(team_.worker_count());
  const bool single = plan.cuts() || !plan.one_tile_each();
  const uint32_t grain = single ? 1 : std::max(count / (workers * 4), 1u);
  Share(worker, StepPhase::kAttention, count, grain, [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      if (!IsNeeded(place, pieces[i])) continue;
      const uint32_t next = single ? i + workers : i + 1;
      const bool known = next < (single ? count : end);
      AttendPiece(worker, place, layer, pieces[i], known ? &pieces[next] : nullptr);
    }
  });
  if (heads_are_blocks_ || drops_rows(place)) return;
  // A KV head's output ends inside a block of 32: quantize when all of them are there.
  Share(worker, StepPhase::kCollect, rows_, 1, [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      QuantizeRow({Row(attended_, row, q_width()), q_width()}, row, Attended());
    }
  });
}

}  // namespace kvasir
