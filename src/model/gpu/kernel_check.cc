#include "model/gpu/kernel_check.h"

#include <algorithm>
#include <cmath>
#include <memory>
#include <thread>
#include <vector>

#include "base/rng.h"
#include "gpu/product_check.h"
#include "model/cpu/runner.h"
#include "model/gpu/runner.h"

namespace kvasir {
namespace {

PackedMatrix FirstRows(const PackedMatrix& matrix, uint32_t rows) {
  return MatrixRows(matrix, 0, std::min(rows, matrix.rows));
}

Status CheckMatrices(const GpuModel& model, uint32_t max_rows, gpu::KernelTrial& trial) {
  constexpr uint32_t kOutputs = 272, kRows = 136;  // A little more than the largest tile.
  Rng rng(1);
  for (const PackedMatrix& matrix : FirstOfEachFormat(model.config, model.weights)) {
    std::vector<float> x(size_t{kRows} * matrix.cols);
    for (float& value : x) value = rng.Normal();
    const gpu::Products products(trial.device(), matrix.format, max_rows);
    KV_RETURN_IF_ERROR(gpu::CheckProducts(trial, products, FirstRows(matrix, kOutputs), x));
  }
  return gpu::CheckEmbeddings(trial, FirstRows(model.weights.token_embedding(), kPanelRows));
}

// Some of the model's parts as a model with a layer for each, on the CPU and on the device.
class Excerpt {
 public:
  // REQUIRES: the first part keeps the KV that any other reads.
  Excerpt(const GpuModel& model, std::span<const BoundPart> parts, KvTypes kv_types,
          gpu::KernelTrial& trial)
      : model_(model),
        trial_(trial),
        config_(model.config),
        weights_(model.weights.Excerpt(parts)) {
    config_.context_length = kFar + kFirstRows;
    config_.layers.clear();
    for (const BoundPart& part : parts) {
      Layer& layer = config_.layers.emplace_back(Layer{{part.part}});
      layer.parts[0].tensor_layer.reset();
      Attention* const attention = layer.Find<Attention>();
      if (attention != nullptr && attention->kv_layer.has_value()) attention->kv_layer = 0;
    }
    layout_ = KvLayoutFor(config_, kUnitTokens, kv_types);
  }

  Status Start(WorkerTeam& team) {
    const StepLimits limits = {kFirstRows, 1, kManyRows};
    const uint32_t blocks = 4;
    KV_ASSIGN_OR_RETURN(KvMemory memory,
                        KvMemory::Allocate(layout_, {&blocks, 1}, 1, kStates.slots));
    KV_ASSIGN_OR_RETURN(cpu_,
                        CpuModelRunner::Create(config_, weights_, std::move(memory), limits, team));
    // The device has angles for as many positions as its blocks hold.
    const uint32_t gpu_blocks = layout_.BlocksFor(config_.context_length);
    KV_ASSIGN_OR_RETURN(
        gpu_, GpuModelRunner::Create({config_, weights_, model_.sent, model_.device}, layout_,
                                     {&gpu_blocks, 1}, 1, limits, kStates));
    return OkStatus();
  }

  // Fills two blocks, and a state. A step without logits ends with the last that it keeps.
  void Fill() {
    const BlockId blocks[] = {BlockId{0}, BlockId{1}, BlockId{2}}, to[] = {kNoBlock, BlockId{0}};
    Run(0, kFirstRows, blocks, {.to = to},
        [](BatchSequence& sequence) { sequence.logits_begin = kFirstRows; });
  }

  // REQUIRES: nothing has attended yet, whose kernels this could not judge.
  Status CheckBlocks() {
    std::vector<std::byte> expected(layout_.block_bytes(0)), found(expected.size());
    bool is_right = true;
    for (const BlockId block : {BlockId{0}, BlockId{1}}) {
      cpu_->ReadKv(0, block, expected);
      gpu_->ReadKv(0, block, found);
      while (gpu_->UnfinishedKvCopies() > 0 && !gpu_->has_failed()) std::this_thread::yield();
      is_right = is_right && found == expected;
    }
    return trial_.Judge(is_right);
  }

  // Each of the following steps attends to repetitions of those two blocks. It begins with that
  // state, and first applies the record that Fill has left behind it.
  Status CheckLogits() {
    Run(kFar + 1, 1, FarBlocks(), {kFar, BlockId{0}, {}}, [](BatchSequence& sequence) {
      sequence.best = {kMaxBestLogits, kTemperature};
      sequence.wants_log_sums = true;
    });
    if (gpu_->has_failed()) return OkStatus();  // The caller asks the device.
    const LogitsRow expected = cpu_->logits_row(0);
    // The kernel lists nothing if too many logits are nearly equal.
    const std::optional<BestLogits> best = gpu_->best_logits(0);
    const float largest = expected.values[ArgMax(expected)];
    const bool is_list_right =
        best.has_value()
            ? AreBestOf(expected, *best, kTemperature)
            : !std::isfinite(largest) || std::ranges::count_if(expected.values, [&](float x) {
                                           return x > largest - 0.01F;
                                         }) > kMaxBestLogits;
    const uint32_t row = 0;
    gpu_->FetchLogits({&row, 1});
    const auto [values, maxima, sums] = gpu_->logits_row(0);
    return trial_.Judge(is_list_right && gpu::AreSame(values, expected.values) &&
                        gpu::AreSame(maxima, expected.maxima) && gpu::AreSame(sums, expected.sums));
  }

  Status CheckRows(uint32_t rows) {
    const BlockId to = BlockId{1};
    // An image of four rows, with vectors to add after the first layer.
    std::vector<float> values(size_t{4} * 2 * config_.d_model);
    for (float& value : values) value = rng_.Normal();
    const BatchImage image = {kFar + 2, 4, 2, values};
    Run(kFar + 1, rows, FarBlocks(), {kFar, BlockId{0}, {&to, rows / kUnitTokens}},
        [&](BatchSequence& sequence) {
          sequence.hidden_only = true;
          if (config_.images.has_grid() && rows == kManyRows) sequence.images = {&image, 1};
        });
    bool is_right = true;
    for (uint32_t row = 0; row < rows; ++row) {
      is_right = is_right && gpu::AreSame(gpu_->hidden(row), cpu_->hidden(row));
    }
    return trial_.Judge(is_right);
  }

  static constexpr uint32_t kManyRows = 18;  // Enough for the large tiles of any shape.

 private:
  static constexpr float kTemperature = 0.7F;
  static constexpr StateCounts kStates = {.slots = 2, .computing = 1};
  static constexpr uint32_t kFirstRows = 2 * kUnitTokens + 1;
  static constexpr uint32_t kFar = 2 * kChunkTokens + kUnitTokens;

  static std::vector<BlockId> FarBlocks() {
    std::vector<BlockId> blocks(kFar / kUnitTokens);
    for (size_t i = 0; i < blocks.size(); i += 3) blocks[i] = BlockId{1};
    blocks.insert(blocks.end(), {BlockId{2}, BlockId{3}});
    return blocks;
  }

  template <typename Ask>
  void Run(uint32_t start, uint32_t rows, std::span<const BlockId> blocks, StateView state,
           Ask ask) {
    std::vector<TokenId> tokens(rows);
    for (TokenId& token : tokens)
      token = TokenId{static_cast<int32_t>(rng_.Below(config_.vocab_size))};
    Batch batch;
    BatchSequence& sequence = batch.sequences.emplace_back();
    sequence.tokens = tokens;
    sequence.start = start;
    sequence.kv.blocks[0] = blocks;
    sequence.kv.state = state;
    ask(sequence);
    cpu_->Run(batch);
    gpu_->Run(batch);
  }

  const GpuModel& model_;
  gpu::KernelTrial& trial_;
  ModelConfig config_;
  const Weights weights_;
  KvLayout layout_;
  Rng rng_{2};
  std::unique_ptr<ModelRunner> cpu_, gpu_;
};

// Whether two parts launch the same kernels in the same way, apart from the products.
bool AreAlike(const BoundPart& a, const BoundPart& b) {
  const auto form = [](const PackedMatrix& matrix) { return InputFormOf(matrix.format); };
  return a.part.kind() == b.part.kind() && a.part.Settings() == b.part.Settings() &&
         std::ranges::equal(a.weights.matrices, b.weights.matrices, {}, form, form);
}

}  // namespace

bool AreBestOf(const LogitsRow& row, const BestLogits& best, float temperature) {
  const auto [least, largest] = std::ranges::minmax(best.values);
  std::vector<uint32_t> ids;
  std::vector<float> values;
  double mass = 0;
  for (uint32_t id = 0; id < row.values.size(); ++id) {
    if (temperature > 0) mass += std::exp((double{row.values[id]} - largest) / temperature);
    if (!(row.values[id] >= least)) continue;
    ids.push_back(id);
    values.push_back(row.values[id]);
  }
  const bool has_mass = std::isnan(mass)
                            ? std::isnan(best.mass)
                            : std::abs(best.mass - mass) <= BestLogits::kMassError / 4 * mass;
  return std::ranges::equal(ids, best.ids) && gpu::AreSame(values, best.values) && has_mass &&
         (best.sums.empty() ||
          (gpu::AreSame(best.maxima, row.maxima) && gpu::AreSame(best.sums, row.sums)));
}

Status CheckGpuKernels(const GpuModel& model, KvTypes kv_types, uint32_t max_rows, WorkerTeam& team,
                       gpu::KernelTrial& trial) {
  KV_RETURN_IF_ERROR(CheckMatrices(model, max_rows, trial));
  const std::vector<BoundPart> parts = model.weights.Bind(model.config);
  const auto has_kv = [](const BoundPart& part) { return part.part.Kept().has_value(); };
  // Every excerpt needs KV, so the other parts follow one that has some.
  const BoundPart& first = *std::ranges::find_if(parts, has_kv);
  std::vector<const BoundPart*> distinct = {&first};
  for (const BoundPart& part : parts) {
    const auto is_alike = [&](const BoundPart* other) { return AreAlike(part, *other); };
    if (std::ranges::none_of(distinct, is_alike)) distinct.push_back(&part);
  }
  for (const BoundPart* const part : distinct) {
    const auto* const attention = std::get_if<Attention>(&part->part.operation);
    const auto is_source = [&](const BoundPart& other) {
      return has_kv(other) &&
             other.layer == (attention == nullptr ? first.layer : attention->kv_layer);
    };
    const std::vector<BoundPart> own =
        has_kv(*part) ? std::vector{*part}
                      : std::vector{*std::ranges::find_if(parts, is_source), *part};
    Excerpt excerpt(model, own, kv_types, trial);
    KV_RETURN_IF_ERROR(excerpt.Start(team));
    excerpt.Fill();
    if (has_kv(*part)) KV_RETURN_IF_ERROR(excerpt.CheckBlocks());
    KV_RETURN_IF_ERROR(part == &first ? excerpt.CheckLogits() : excerpt.CheckRows(1));
    KV_RETURN_IF_ERROR(excerpt.CheckRows(Excerpt::kManyRows));
  }
  return OkStatus();
}

}  // namespace kvasir
