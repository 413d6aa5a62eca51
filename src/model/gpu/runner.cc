#include "model/gpu/runner.h"

#include <algorithm>
#include <bit>
#include <cstring>
#include <limits>
#include <utility>

#include "base/check.h"
#include "gpu/products.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

using gpu::DivideUp;
using gpu::KernelId;

constexpr float kMinusInfinity = -std::numeric_limits<float>::infinity();
constexpr uint32_t kBlocksAMultiprocessor = 4;  // Enough blocks of attention to keep it busy.
constexpr uint32_t kMaxGraphRows = 64;          // In larger steps, launches cost little.
// The driver does not say how much memory a graph needs. This estimate allows 8 KiB for each launch.
constexpr size_t kGraphBytesALayer = 12 * 8192;

KernelId AttendKernel(KvTypes types) {
  static constexpr KernelId kKernels[3][3] = {
      {KernelId::attend_f16_f16, KernelId::attend_f16_int8, KernelId::attend_f16_int4},
      {KernelId::attend_int8_f16, KernelId::attend_int8_int8, KernelId::attend_int8_int4},
      {KernelId::attend_int4_f16, KernelId::attend_int4_int8, KernelId::attend_int4_int4}};
  return kKernels[static_cast<size_t>(types.k)][static_cast<size_t>(types.v)];
}

// Units of 16 staged keys that a step completes: each sequence may end one that was full before, and another
// that it fills.
uint32_t MaxPassedUnits(const StepLimits& limits) {
  return limits.max_rows / kUnitTokens + 2 * limits.max_sequences;
}

// The number of largest logits that the device looks for; 0 if the whole row is sent.
uint32_t LargestOnly(const BatchSequence& sequence, uint32_t vocab_size) {
  if (sequence.may_read_all) return 0;  // Fetching the row later would be a second wait.
  // The device lists more than that, often twice as many; all of them if there are too few blocks.
  const size_t most = std::min<size_t>(gpu::kMostFound / 3, LogitsBlocks(vocab_size));
  return sequence.largest_only <= most ? sequence.largest_only : 0;
}

// Takes pieces of one allocation; without a base it only measures. A piece of nothing stays null.
class Pieces {
 public:
  explicit Pieces(std::byte* base) : base_(base) {}
  template <typename T>
  void Take(size_t count, T** piece) {
    if (base_ != nullptr && count > 0) *piece = reinterpret_cast<T*>(base_ + used_);
    used_ += (count * sizeof(T) + 255) / 256 * 256;
  }
  size_t used() const { return used_; }

 private:
  std::byte* base_;
  size_t used_ = 0;
};

}  // namespace

GpuModelRunner::GpuModelRunner(const ModelConfig& config, const Weights& weights,
                               const gpu::Device::Memory& device_weights, const KvLayout& layout,
                               uint32_t max_sequences, const StepLimits& limits,
                               gpu::Device& device)
    : config_(config),
      weights_(weights),
      device_weights_(device_weights),
      layout_(layout),
      limits_(limits),
      device_(device),
      rope_(config),
      input_(config, layout, limits, rope_.count()),
      float_inputs_(weights.has_float_matrices()),
      max_sequences_(max_sequences) {}

GpuModelRunner::~GpuModelRunner() {
  device_.WaitForCopiesAside();
  device_.Synchronize();
}

StatusOr<gpu::Device::Memory> GpuModelRunner::SendWeights(const Weights& weights,
                                                          gpu::Device& device) {
  KV_ASSIGN_OR_RETURN(gpu::Device::Memory memory, device.Allocate(weights.bytes().size()));
  device.Copy(memory.data(), weights.bytes().data(), weights.bytes().size());
  device.Synchronize();
  return memory;
}

StatusOr<std::unique_ptr<GpuModelRunner>> GpuModelRunner::Create(
    const ModelConfig& config, const Weights& weights, const gpu::Device::Memory& device_weights,
    const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
    const StepLimits& limits, gpu::Device& device) {
  KV_CHECK_GT(limits.max_rows, 0u);
  KV_CHECK_GT(limits.max_logits_rows, 0u);
  KV_CHECK_EQ(device_weights.size(), weights.bytes().size());
  // Kernels address a row's activations with 31 bits.
  const uint64_t widest = std::max({config.d_model, config.q_width(), config.d_ffn});
  const uint64_t most_rows = (uint64_t{1} << 31) / (widest * sizeof(float)) - 1;
  if (limits.max_rows > most_rows) {
    return InvalidArgument(
        "a GPU can compute {} tokens of this model in a step, not {}; lower "
        "--max-batch-tokens",
        most_rows, limits.max_rows);
  }
  std::unique_ptr<GpuModelRunner> runner(
      new GpuModelRunner(config, weights, device_weights, layout, max_sequences, limits, device));
  KV_RETURN_IF_ERROR(runner->AllocateKv(block_counts));
  KV_RETURN_IF_ERROR(runner->AllocateScratch());
  KV_RETURN_IF_ERROR(runner->RecordGraphs());
  return runner;
}

Status GpuModelRunner::AllocateKv(std::span<const uint32_t> block_counts) {
  KV_CHECK_EQ(block_counts.size(), layout_.groups.size());
  if (layout_.staged()) max_passed_units_ = MaxPassedUnits(limits_);
  kv_.resize(layout_.group_count());
  const auto lay_out = [&](std::byte* base) {
    Pieces pieces(base);
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      KvGroupMemory& memory = kv_[g];
      memory.block_bytes = layout_.block_bytes(g);
      memory.staged_bytes = layout_.staged() ? layout_.newest_keys_bytes(g) : 0;
      memory.copying.resize(block_counts[g]);
      pieces.Take(block_counts[g] * memory.block_bytes, &memory.blocks);
      pieces.Take((max_sequences_ + max_passed_units_) * memory.staged_bytes, &memory.staged);
    }
    return pieces.used();
  };
  KV_ASSIGN_OR_RETURN(kv_memory_, device_.Allocate(lay_out(nullptr)));
  lay_out(kv_memory_.data());
  return OkStatus();
}

size_t GpuModelRunner::Scratch::LayOut(const ModelConfig& config, const StepLimits& limits,
                                       bool with_floats, std::byte* base) {
  const size_t rows = limits.max_rows;
  const size_t logits_rows = limits.max_logits_rows;
  const size_t all_rows = std::max(rows, logits_rows);
  const size_t widest = std::max({config.d_model, config.q_width(), config.d_ffn});
  // Enough for any step whose chunks are not cut, and for one row of the longest context.
  max_states =
      std::max(limits.max_rows, DivideUp(config.context_length, kChunkTokens)) * config.head_count;
  Pieces pieces(base);
  pieces.Take(rows * config.d_model, &branch);
  pieces.Take(rows * config.q_width(), &q);
  pieces.Take(rows * config.kv_width(), &k);
  pieces.Take(rows * config.kv_width(), &v);
  pieces.Take(size_t{max_states} * gpu::StateFloats(config.head_dim), &states);
  pieces.Take(rows * config.d_ffn, &gate);
  pieces.Take(rows * config.d_ffn, &up);
  pieces.Take(with_floats ? all_rows * widest : 0, &floats);
  pieces.Take(all_rows * widest / kActivationBlock * matmul::kRecordBytes, &records);
  pieces.Take(logits_rows * config.vocab_size, &logits);
  pieces.Take(logits_rows * LogitsBlocks(config.vocab_size), &maxima);
  pieces.Take(logits_rows * gpu::kFoundNumbers, &found);
  pieces.Take(logits_rows * config.d_model, &hidden);
  return pieces.used();
}

GpuModelRunner::StepInput::StepInput(const ModelConfig& config, const KvLayout& layout,
                                     const StepLimits& limits, uint32_t rope_kinds) {
  angles = sizeof(gpu::StepRow);
  stream = angles + size_t{rope_kinds} * config.rope_dim * sizeof(float);
  row_bytes = (stream + config.d_model * sizeof(float) + 63) / 64 * 64;
  unit_count = 2 * limits.max_logits_rows * sizeof(uint32_t);
  units = (unit_count + sizeof(uint32_t) + 15) / 16 * 16;
  tables = units + (layout.staged() ? MaxPassedUnits(limits) : 0) * sizeof(gpu::CompleteUnit);
  number_bytes = tables + size_t{limits.max_sequences} * layout.group_count() *
                              layout.BlocksFor(config.context_length) * sizeof(uint32_t);
}

size_t GpuModelRunner::ScratchBytes(const ModelConfig& config, const KvLayout& layout,
                                    uint32_t max_sequences, const StepLimits& limits) {
  Scratch scratch;
  size_t bytes = scratch.LayOut(config, limits, /*with_floats=*/true, nullptr);
  const StepInput input(config, layout, limits, RopeKinds(config).count());
  bytes += limits.max_rows * input.row_bytes + input.number_bytes;
  bytes += kGraphBytesALayer * (config.layer_count + 1) * std::min(kMaxGraphRows, limits.max_rows);
  return bytes + (max_sequences + MaxPassedUnits(limits)) * layout.newest_keys_bytes();
}

Status GpuModelRunner::AllocateScratch() {
  const size_t rows = limits_.max_rows;
  const size_t logits_rows = limits_.max_logits_rows;
  KV_ASSIGN_OR_RETURN(scratch_memory_,
                      device_.Allocate(scratch_.LayOut(config_, limits_, float_inputs_, nullptr)));
  scratch_.LayOut(config_, limits_, float_inputs_, scratch_memory_.data());

  KV_ASSIGN_OR_RETURN(rows_, device_.Allocate(rows * input_.row_bytes));
  KV_ASSIGN_OR_RETURN(host_rows_, device_.AllocateOnHost(rows * input_.row_bytes));
  KV_ASSIGN_OR_RETURN(numbers_, device_.Allocate(input_.number_bytes));
  KV_ASSIGN_OR_RETURN(host_numbers_, device_.AllocateOnHost(input_.number_bytes));
  KV_ASSIGN_OR_RETURN(host_logits_,
                      device_.AllocateOnHost(logits_rows * config_.vocab_size * sizeof(float)));
  KV_ASSIGN_OR_RETURN(
      host_maxima_,
      device_.AllocateOnHost(logits_rows * LogitsBlocks(config_.vocab_size) * sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_found_,
                      device_.AllocateOnHost(logits_rows * gpu::kFoundNumbers * sizeof(int32_t)));
  KV_ASSIGN_OR_RETURN(host_hidden_,
                      device_.AllocateOnHost(logits_rows * config_.d_model * sizeof(float)));
  contents_.resize(logits_rows);
  for (RowContent& content : contents_) content.largest.reserve(gpu::kMostFound);
  return OkStatus();
}

void GpuModelRunner::Run(const Batch& batch) {
  CheckBatch(batch, config_, layout_, limits_);
  shape_ = {};
  shape_.rows = batch.row_count();
  shape_.logits_rows = batch.logits_row_count();
  if (shape_.rows == 0) return;
  SendStep(batch);
  if (needs_copies_) device_.WaitForCopiesAside();
  if (shape_.rows > layer_graphs_.size()) {
    LaunchLayers();
  } else {
    device_.Launch(layer_graphs_[shape_.rows - 1]);
  }
  if (shape_.logits_rows > head_graphs_.size()) {
    LaunchHead();
  } else if (shape_.logits_rows > 0) {
    device_.Launch(head_graphs_[shape_.logits_rows - 1]);
  }
  ReceiveLogits(batch);
  device_.Synchronize();
  if (needs_copies_) ForgetCopies();
  CountStep(batch);
  for (uint32_t row = 0; row < shape_.logits_rows; ++row) {
    if (Wanted(host_numbers_)[row] > 0) SetLargest(row);
  }
}

Status GpuModelRunner::RecordGraphs() {
  for (uint32_t rows = 1; rows <= std::min(kMaxGraphRows, limits_.max_rows); ++rows) {
    shape_.rows = shape_.logits_rows = rows;
    device_.BeginRecording();
    LaunchLayers();
    KV_ASSIGN_OR_RETURN(layer_graphs_.emplace_back(), device_.EndRecording());
    if (rows > limits_.max_logits_rows) continue;
    device_.BeginRecording();
    LaunchHead();
    KV_ASSIGN_OR_RETURN(head_graphs_.emplace_back(), device_.EndRecording());
  }
  shape_ = {};
  return OkStatus();
}

void GpuModelRunner::LaunchLayers() {
  const float* branch_norm = nullptr;
  for (uint32_t i = 0; i < config_.layer_count; ++i) {
    LaunchLayer(i, branch_norm);
    branch_norm = OnDevice(weights_.layers()[i].post_ffn_norm);
  }
}

// Counts the bytes that the kernels read and write by their construction.
void GpuModelRunner::CountStep(const Batch& batch) {
  totals_.steps += 1;
  totals_.rows += shape_.rows;
  totals_.launches = device_.launch_count();
  const PackedMatrix& head = weights_.head();
  const size_t head_bytes = head.panel_count() * PackedPanelBytes(head.format, head.cols);
  totals_.weight_bytes += weights_.step_bytes() - (shape_.logits_rows > 0 ? 0 : head_bytes);
  const uint64_t slices = DivideUp(config_.group(), gpu::kQueries);
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    const KvGroup& group = layout_.groups[g];
    const uint64_t heads = uint64_t{group.kv_heads} * group.layers.size();
    const uint64_t unit_bytes = layout_.k_unit_bytes(g) + layout_.v_unit_bytes(g);
    for (const BatchSequence& sequence : batch.sequences) {
      const uint32_t count = static_cast<uint32_t>(sequence.tokens.size());
      totals_.kv_written_bytes += count * heads * unit_bytes / kUnitTokens;
      for (uint32_t i = 0; i < count; ++i) {
        const uint32_t seen = sequence.start + i + 1;
        const uint32_t units =
            DivideUp(group.window == 0 ? seen : std::min(seen, group.window), kUnitTokens);
        totals_.kv_read_bytes += units * heads * slices * unit_bytes;
      }
    }
  }
}

void GpuModelRunner::SendStep(const Batch& batch) {
  uint32_t* const sources = Numbers<uint32_t>(host_numbers_, 0);
  uint32_t* const tables = Numbers<uint32_t>(host_numbers_, input_.tables);
  uint32_t used = 0;  // Entries of the tables.
  uint32_t row = 0;
  uint32_t logits_row = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    gpu::StepRow place = {};
    const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      const uint32_t first = layout_.FirstNeeded(g, sequence.start);
      const uint32_t last = layout_.BlocksFor(end);
      place.table[g] = used - first;  // Kernels add a block's index, which is at least `first`.
      for (uint32_t i = first; i < last; ++i) {
        const uint32_t block = Index(sequence.kv.blocks[g][i]);
        needs_copies_ |= kv_[g].copying[block];
        tables[used++] = block;
      }
    }
    uint32_t passed = layout_.staged() ? StageKeys(sequence) : 0;
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i, ++row) {
      if (i >= sequence.logits_begin) {
        sources[logits_row] = row;
        Wanted(host_numbers_)[logits_row++] = LargestOnly(sequence, config_.vocab_size);
      }
      place.position = sequence.start + i;
      const bool in_last_unit = place.position / kUnitTokens == (end - 1) / kUnitTokens;
      place.staged = in_last_unit ? Index(sequence.kv.sequence) : passed;
      if (place.position % kUnitTokens == kUnitTokens - 1) ++passed;
      SendRow(sequence, i, row, place);
    }
  }
  *Numbers<uint32_t>(host_numbers_, input_.unit_count) = shape_.passed_units;
  device_.Copy(rows_.data(), host_rows_.data(), row * input_.row_bytes);
  device_.Copy(numbers_.data(), host_numbers_.data(), input_.tables + used * sizeof(uint32_t));
}

// Keys of 16 tokens are quantized together, when a step goes beyond them. Until then they stay with the
// sequence. Returns where the keys of the step's first unit go, if it is passed; the next one follows it.
uint32_t GpuModelRunner::StageKeys(const BatchSequence& sequence) {
  const auto pass = [&](uint32_t unit, bool has_tokens) {
    const uint32_t staged = max_sequences_ + shape_.passed_units;
    gpu::CompleteUnit& complete =
        Numbers<gpu::CompleteUnit>(host_numbers_, input_.units)[shape_.passed_units++];
    KV_CHECK_LE(shape_.passed_units, max_passed_units_);
    const uint32_t position = unit * kUnitTokens;
    complete.staged = staged;
    complete.unit = position % layout_.block_tokens / kUnitTokens;
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      complete.block[g] = Index(sequence.kv.blocks[g][position / layout_.block_tokens]);
      if (!has_tokens) continue;
      const KvGroupMemory& memory = kv_[g];
      std::byte* const base = memory.staged;
      device_.Copy(base + staged * memory.staged_bytes,
                   base + Index(sequence.kv.sequence) * memory.staged_bytes, memory.staged_bytes);
    }
  };
  const uint32_t first = sequence.start / kUnitTokens;
  const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
  if (sequence.kv.newest_keys_complete) pass(first - 1, /*has_tokens=*/true);
  const uint32_t passed = max_sequences_ + shape_.passed_units;
  for (uint32_t unit = first; unit < (end - 1) / kUnitTokens; ++unit) {
    pass(unit, unit == first && sequence.start % kUnitTokens != 0);
  }
  return passed;
}

void GpuModelRunner::SendRow(const BatchSequence& sequence, uint32_t index, uint32_t row,
                             const gpu::StepRow& place) {
  std::byte* const record = host_rows_.data() + row * input_.row_bytes;
  std::memcpy(record, &place, sizeof(place));
  const size_t half = config_.rope_dim / 2;
  float* angles = reinterpret_cast<float*>(record + input_.angles);
  for (uint32_t kind = 0; kind < rope_.count(); ++kind, angles += 2 * half) {
    rope_.Fill(kind, place.position, {angles, half}, {angles + half, half});
  }
  const std::span<float> stream(reinterpret_cast<float*>(record + input_.stream), config_.d_model);
  UnpackRow(weights_.token_embedding(), static_cast<uint32_t>(Index(sequence.tokens[index])),
            stream);
  if (config_.embedding_scale != 1.0) Scale(stream, static_cast<float>(config_.embedding_scale));
}

void GpuModelRunner::Normalize(uint32_t rows, const uint32_t* sources, std::span<const float> norm,
                               const float* branch_norm, float* values) {
  gpu::NormalizeParams params = {};
  params.rows = reinterpret_cast<char*>(rows_.data());
  params.row_stride = input_.row_bytes;
  params.x_offset = input_.stream;
  params.sources = sources;
  params.branch = branch_norm == nullptr ? nullptr : scratch_.branch;
  params.branch_norm = branch_norm;
  params.norm = OnDevice(norm);
  params.records = scratch_.records;
  params.values = values;
  params.width = config_.d_model;
  params.epsilon = static_cast<float>(config_.norm_eps);
  device_.Launch(KernelId::normalize, rows, 1, params);
}

void GpuModelRunner::Multiply(uint32_t rows, const float* values, bool add,
                              std::span<const Product> products) {
  // Neighbours of one format in one launch.
  for (size_t begin = 0; begin < products.size();) {
    const PackedMatrix& first = *products[begin].matrix;
    gpu::ProductParams params = {};
    size_t count = 0;
    for (; begin < products.size() && products[begin].matrix->format == first.format; ++begin) {
      const Product& product = products[begin];
      params.matrix[count++] = {
          reinterpret_cast<const unsigned char*>(OnDevice(product.matrix->bytes)), product.out,
          product.out_stride, product.matrix->rows, product.matrix->panel_count()};
    }
    params.panel_bytes = PackedPanelBytes(first.format, first.cols);
    params.records = scratch_.records;
    params.values = values;
    params.blocks = first.cols / kActivationBlock;
    params.rows = rows;
    params.add = add ? 1 : 0;
    gpu::LaunchProducts(device_, first.format, params);
  }
}

void GpuModelRunner::AddToStream(const PackedMatrix& matrix, bool has_norm) {
  float* const stream = reinterpret_cast<float*>(rows_.data() + input_.stream);
  const Product product = has_norm ? Product{&matrix, scratch_.branch, config_.d_model}
                                   : Product{&matrix, stream, input_.row_bytes / sizeof(float)};
  Multiply(shape_.rows, scratch_.floats, /*add=*/!has_norm, {&product, 1});
}

void GpuModelRunner::LaunchLayer(uint32_t index, const float* branch_norm) {
  const LayerWeights& layer = weights_.layers()[index];
  const uint32_t rows = shape_.rows;
  Normalize(rows, nullptr, layer.attn_norm, branch_norm, scratch_.floats);
  const Product qkv[] = {{&layer.q, scratch_.q, config_.q_width()},
                         {&layer.k, scratch_.k, config_.kv_width()},
                         {&layer.v, scratch_.v, config_.kv_width()}};
  Multiply(rows, scratch_.floats, /*add=*/false, qkv);
  PrepareHeads(index);
  LaunchAttention(index);
  AddToStream(layer.attn_output, !layer.post_attn_norm.empty());

  Normalize(rows, nullptr, layer.ffn_norm, OnDevice(layer.post_attn_norm), scratch_.floats);
  const Product gate_up[] = {{&layer.gate, scratch_.gate, config_.d_ffn},
                             {&layer.up, scratch_.up, config_.d_ffn}};
  Multiply(rows, scratch_.floats, /*add=*/false, gate_up);
  gpu::ActivateParams activate = {};
  activate.gate = scratch_.gate;
  activate.up = scratch_.up;
  activate.records = scratch_.records;
  activate.values = scratch_.floats;
  activate.width = config_.d_ffn;
  activate.is_gelu = config_.activation == Activation::kGeluTanh ? 1 : 0;
  device_.Launch(KernelId::activate, DivideUp(config_.d_ffn / kActivationBlock, gpu::kRowWarps),
                 rows, activate);
  AddToStream(layer.down, !layer.post_ffn_norm.empty());
}

gpu::LayerKv GpuModelRunner::KvOf(uint32_t layer) const {
  const KvLayout::LayerPlace place = layout_.PlaceOf(layer);
  const uint32_t g = place.group;
  gpu::LayerKv kv = {};
  kv.blocks = reinterpret_cast<char*>(kv_[g].blocks);
  kv.block_bytes = kv_[g].block_bytes;
  kv.offset = layout_.k_offset(g, place.slot, 0);
  kv.v_offset = layout_.v_offset(g, place.slot, 0) - kv.offset;
  if (config_.kv_head_count > 1) kv.head_bytes = layout_.k_offset(g, place.slot, 1) - kv.offset;
  kv.k_unit_bytes = static_cast<uint32_t>(layout_.k_unit_bytes(g));
  kv.v_unit_bytes = static_cast<uint32_t>(layout_.v_unit_bytes(g));
  kv.table = Numbers<const uint32_t>(numbers_, input_.tables);
  if (layout_.staged()) {
    const size_t offset = layout_.newest_keys_offset(g, place.slot, 0);
    kv.staged = reinterpret_cast<char*>(kv_[g].staged) + offset;
    kv.staged_bytes = kv_[g].staged_bytes;
    kv.staged_head_bytes = KUnitBytes(KvType::kF16, config_.head_dim);
  }
  kv.group = g;
  kv.block_tokens = layout_.block_tokens;
  kv.k_type = layout_.types.k;
  kv.v_type = layout_.types.v;
  return kv;
}

void GpuModelRunner::PrepareHeads(uint32_t index) {
  const LayerWeights& layer = weights_.layers()[index];
  const uint32_t rows = shape_.rows;
  const gpu::LayerKv kv = KvOf(index);
  const char* const step_rows = reinterpret_cast<const char*>(rows_.data());
  gpu::PrepareHeadsParams prepare = {};
  prepare.rows = step_rows;
  prepare.row_stride = input_.row_bytes;
  prepare.angle_offset =
      input_.angles + size_t{rope_.of_layer(index)} * config_.rope_dim * sizeof(float);
  prepare.q = scratch_.q;
  prepare.k = scratch_.k;
  prepare.v = scratch_.v;
  prepare.bias[0] = OnDevice(layer.q_bias);
  prepare.bias[1] = OnDevice(layer.k_bias);
  prepare.bias[2] = OnDevice(layer.v_bias);
  prepare.norm[0] = OnDevice(layer.q_norm);
  prepare.norm[1] = OnDevice(layer.k_norm);
  prepare.kv = kv;
  prepare.heads = config_.head_count;
  prepare.kv_heads = config_.kv_head_count;
  prepare.head_dim = config_.head_dim;
  prepare.rope_dim = config_.rope_dim;
  prepare.rope_halves = config_.rope_pairing == RopePairing::kHalves ? 1 : 0;
  prepare.epsilon = static_cast<float>(config_.norm_eps);
  device_.Launch(KernelId::prepare_heads, rows, 1, prepare);
  if (!layout_.staged()) return;
  // A row completes at most one unit.
  device_.Launch(KernelId::quantize_keys, std::min(rows, max_passed_units_), config_.kv_head_count,
                 gpu::QuantizeKeysParams{Numbers<const uint32_t>(numbers_, input_.unit_count),
                                         Numbers<const gpu::CompleteUnit>(numbers_, input_.units),
                                         kv, config_.head_dim});
}

void GpuModelRunner::LaunchAttention(uint32_t index) {
  const uint32_t rows = shape_.rows;
  const gpu::LayerKv kv = KvOf(index);
  const char* const step_rows = reinterpret_cast<const char*>(rows_.data());
  const uint32_t window = config_.layers[index].window;
  // Few rows with long contexts are cut by chunk, so that they occupy the whole device. A window sees
  // part of a chunk at each end.
  const uint32_t max_chunks = window == 0 ? DivideUp(config_.context_length, kChunkTokens)
                                          : DivideUp(window, kChunkTokens) + 1;
  const uint32_t blocks_x = rows * config_.kv_head_count * DivideUp(config_.group(), gpu::kQueries);
  const uint32_t blocks_y =
      DivideUp(kBlocksAMultiprocessor * device_.multiprocessor_count(), blocks_x);
  gpu::AttendParams attend = {};
  attend.rows = step_rows;
  attend.row_stride = input_.row_bytes;
  attend.q = scratch_.q;
  attend.states = scratch_.states;
  attend.kv = kv;
  attend.heads = config_.head_count;
  attend.kv_heads = config_.kv_head_count;
  attend.head_dim = config_.head_dim;
  attend.window = window;
  attend.splits =
      blocks_y == 1 ? 1 : std::min(max_chunks, scratch_.max_states / (rows * config_.head_count));
  attend.blocks_y = std::min(blocks_y, attend.splits);
  attend.scale = static_cast<float>(config_.attention_scale);
  attend.cap = static_cast<float>(config_.attention_cap);
  device_.Launch(AttendKernel(layout_.types), blocks_x, attend.blocks_y, attend);

  gpu::JoinChunksParams join = {};
  join.rows = step_rows;
  join.row_stride = input_.row_bytes;
  join.states = scratch_.states;
  join.records = scratch_.records;
  join.values = scratch_.floats;
  join.heads = config_.head_count;
  join.head_dim = config_.head_dim;
  join.window = window;
  join.splits = attend.splits;
  join.v_type = kv.v_type;
  const uint32_t heads_a_block = config_.head_dim % kActivationBlock == 0 ? 1 : 2;
  device_.Launch(KernelId::join_chunks, config_.head_count / heads_a_block, rows, join);
}

void GpuModelRunner::LaunchHead() {
  const PackedMatrix& head = weights_.head();
  Normalize(shape_.logits_rows, Numbers<const uint32_t>(numbers_, 0), weights_.output_norm(),
            OnDevice(weights_.layers().back().post_ffn_norm), scratch_.hidden);
  const Product product{&head, scratch_.logits, config_.vocab_size};
  Multiply(shape_.logits_rows, scratch_.hidden, /*add=*/false, {&product, 1});
  gpu::LogitsParams finish = {};
  finish.logits = scratch_.logits;
  finish.maxima = scratch_.maxima;
  finish.vocab = config_.vocab_size;
  finish.cap = static_cast<float>(config_.logit_cap);
  const uint32_t blocks = static_cast<uint32_t>(LogitsBlocks(config_.vocab_size));
  device_.Launch(KernelId::finish_logits, DivideUp(blocks, gpu::kRowWarps), shape_.logits_rows,
                 finish);
  device_.Launch(KernelId::find_largest, shape_.logits_rows, 1,
                 gpu::LargestParams{scratch_.logits, scratch_.maxima, Wanted(numbers_),
                                    scratch_.found, Numbers<float>(host_logits_, 0),
                                    Numbers<float>(host_maxima_, 0), config_.vocab_size});
}

// Queues copies of the logits that the caller may read: whole rows, or only the largest.
void GpuModelRunner::ReceiveLogits(const Batch& batch) {
  for (uint32_t row = 0; row < shape_.logits_rows; ++row) {
    if (Wanted(host_numbers_)[row] == 0) ReceiveRow(row);
  }
  device_.Copy(host_found_.data(), scratch_.found,
               shape_.logits_rows * gpu::kFoundNumbers * sizeof(int32_t));
  if (std::any_of(batch.sequences.begin(), batch.sequences.end(),
                  [](const BatchSequence& sequence) { return sequence.wants_hidden; })) {
    device_.Copy(host_hidden_.data(), scratch_.hidden,
                 size_t{shape_.logits_rows} * config_.d_model * sizeof(float));
  }
}

void GpuModelRunner::ReceiveRow(uint32_t row) {
  const size_t vocab = config_.vocab_size;
  const size_t blocks = LogitsBlocks(vocab);
  device_.Copy(Numbers<float>(host_logits_, 0) + row * vocab, scratch_.logits + row * vocab,
               vocab * sizeof(float));
  device_.Copy(Numbers<float>(host_maxima_, 0) + row * blocks, scratch_.maxima + row * blocks,
               blocks * sizeof(float));
  contents_[row].is_whole = true;
}

// Puts the largest logits, which the device has listed, into their row.
void GpuModelRunner::SetLargest(uint32_t row) {
  const int32_t* const found =
      reinterpret_cast<const int32_t*>(host_found_.data()) + size_t{row} * gpu::kFoundNumbers;
  if (found[0] > static_cast<int32_t>(gpu::kMostFound)) {
    contents_[row].is_whole = true;  // The kernel has sent all of it.
    return;
  }
  float* const values =
      reinterpret_cast<float*>(host_logits_.data()) + size_t{row} * config_.vocab_size;
  float* const maxima =
      reinterpret_cast<float*>(host_maxima_.data()) + row * LogitsBlocks(config_.vocab_size);
  if (std::exchange(contents_[row].is_whole, false)) {
    std::fill_n(values, config_.vocab_size, kMinusInfinity);
    std::fill_n(maxima, LogitsBlocks(config_.vocab_size), kMinusInfinity);
  }
  std::vector<uint32_t>& largest = contents_[row].largest;
  for (const uint32_t index : largest) {
    values[index] = maxima[index / kLogitsBlock] = kMinusInfinity;
  }
  largest.clear();
  for (int32_t i = 0; i < found[0]; ++i) {
    const uint32_t index = static_cast<uint32_t>(found[1 + 2 * i]);
    const float value = std::bit_cast<float>(found[2 + 2 * i]);
    largest.push_back(index);
    values[index] = value;
    float& maximum = maxima[index / kLogitsBlock];
    maximum = value > maximum ? value : maximum;
  }
}

std::span<const float> GpuModelRunner::logits(uint32_t row) const {
  KV_CHECK_LT(row, shape_.logits_rows);
  return {reinterpret_cast<const float*>(host_logits_.data()) + size_t{row} * config_.vocab_size,
          config_.vocab_size};
}

LogitsRow GpuModelRunner::logits_row(uint32_t row) const {
  const size_t blocks = LogitsBlocks(config_.vocab_size);
  const float* const maxima = reinterpret_cast<const float*>(host_maxima_.data()) + row * blocks;
  return {logits(row), {maxima, blocks}, {}};
}

LogitsRow GpuModelRunner::AllLogits(uint32_t row) {
  KV_CHECK_LT(row, shape_.logits_rows);
  if (!contents_[row].is_whole) {
    ReceiveRow(row);
    device_.Synchronize();
  }
  return logits_row(row);
}

std::span<const float> GpuModelRunner::hidden(uint32_t row) const {
  KV_CHECK_LT(row, shape_.logits_rows);
  return {reinterpret_cast<const float*>(host_hidden_.data()) + size_t{row} * config_.d_model,
          config_.d_model};
}

void GpuModelRunner::CopyKv(std::span<const KvCopy> copies) {
  for (const KvCopy& copy : copies) {
    if (copy.what == KvCopy::What::kNewestKeys) {
      // The next step copies these again in the main stream, before it waits for the second one.
      for (const KvGroupMemory& memory : kv_) {
        device_.Copy(memory.staged + copy.to * memory.staged_bytes,
                     memory.staged + copy.from * memory.staged_bytes, memory.staged_bytes);
      }
      continue;
    }
    const KvGroupMemory& memory = kv_[copy.group];
    needs_copies_ = true;
    device_.CopyAside(memory.blocks + copy.to * memory.block_bytes,
                      memory.blocks + copy.from * memory.block_bytes, memory.block_bytes);
  }
}

void GpuModelRunner::ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) {
  KvGroupMemory& memory = kv_[group];
  KV_CHECK_EQ(to.size(), memory.block_bytes);
  memory.copying[Index(block)] = true;
  device_.CopyAside(to.data(), memory.blocks + Index(block) * memory.block_bytes, to.size());
}

void GpuModelRunner::WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) {
  KvGroupMemory& memory = kv_[group];
  KV_CHECK_EQ(from.size(), memory.block_bytes);
  memory.copying[Index(block)] = true;
  device_.CopyAside(memory.blocks + Index(block) * memory.block_bytes, from.data(), from.size());
}

bool GpuModelRunner::KvIsCopied() {
  if (!device_.copies_aside_ended()) return false;
  ForgetCopies();
  return true;
}

void GpuModelRunner::ForgetCopies() {
  needs_copies_ = false;
  for (KvGroupMemory& memory : kv_) std::fill(memory.copying.begin(), memory.copying.end(), false);
}

}  // namespace kvasir
