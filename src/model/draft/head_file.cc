#include "model/draft/head_file.h"

#include <algorithm>
#include <cmath>
#include <string_view>
#include <utility>

#include "gguf/metadata.h"
#include "gguf/quoted_text.h"
#include "kernels/weights/encoder.h"
#include "model/config/assistant.h"
#include "model/config/quantize_plan.h"

namespace kvasir {
namespace {

constexpr std::string_view kHeadInTensor = "nextn.pre_projection.weight";
constexpr std::string_view kHeadOutTensor = "nextn.post_projection.weight";
constexpr std::string_view kEmbeddingNormTensor = "nextn.enorm.weight";
constexpr std::string_view kHiddenNormTensor = "nextn.hnorm.weight";
constexpr std::string_view kMtpInTensor = "nextn.eh_proj.weight";

// After "blk.<layer>.", and the name in the head. Other tensors with "nextn." are copies of the model's.
constexpr std::pair<std::string_view, std::string_view> kMtpNames[] = {
    {kMtpInTensor, kHeadInTensor},
    {kEmbeddingNormTensor, kEmbeddingNormTensor},
    {kHiddenNormTensor, kHiddenNormTensor},
    {"nextn.shared_head_norm.weight", kOutputNormTensor}};

std::optional<uint32_t> FirstMtpLayer(const GgufFile& file) {
  std::optional<uint32_t> first;
  for (const GgufTensor& tensor : file.tensors()) {
    const std::optional<uint32_t> layer = LayerOfTensor(tensor.name);
    if (!layer.has_value() || !tensor.name.ends_with(kMtpInTensor)) continue;
    first = std::min(*layer, first.value_or(*layer));
  }
  return first;
}

StatusOr<GgufFile> FileOfTensors(std::vector<GgufTensor> tensors) {
  static const std::string header = GgufMetadata().FileBytes();
  return GgufFile::Assemble(std::as_bytes(std::span(header)), std::move(tensors), 0);
}

// The embedding of a model with one token, for a runner that gets all its rows as floats.
GgufTensor UnusedEmbedding(uint32_t width) {
  static const std::vector<std::byte> zeros(FileRowBytes(WeightFormat::kQ8_0, kMaxWidth));
  return {.name = kEmbeddingTensor,
          .format = WeightFormat::kQ8_0,
          .dim_count = 2,
          .dims = {width, 1, 1, 1},
          .bytes = std::span(zeros).first(FileRowBytes(WeightFormat::kQ8_0, width))};
}

// The result holds the tensor's new bytes.
StatusOr<HugeBuffer> QuantizeToQ8(WorkerTeam& team, GgufTensor& tensor) {
  const auto cols = static_cast<uint32_t>(tensor.cols());
  const size_t from_bytes = FileRowBytes(tensor.format, cols);
  const size_t to_bytes = FileRowBytes(WeightFormat::kQ8_0, cols);
  KV_ASSIGN_OR_RETURN(HugeBuffer buffer, HugeBuffer::Allocate(tensor.rows() * to_bytes));
  team.Run([&](int) {
    std::vector<float> values(cols);
    team.For(static_cast<uint32_t>(tensor.rows()), 64, [&](size_t begin, size_t end) {
      for (size_t row = begin; row < end; ++row) {
        DequantizeRow(tensor.format, tensor.bytes.subspan(row * from_bytes, from_bytes), values);
        for (float& value : values) value = std::isfinite(value) ? value : 0.0f;
        EncodeRow(WeightFormat::kQ8_0, values, buffer.bytes().subspan(row * to_bytes, to_bytes));
      }
    });
  });
  tensor.format = WeightFormat::kQ8_0;
  tensor.bytes = buffer.bytes();
  return buffer;
}

std::vector<float> FloatsOf(const GgufTensor* tensor) {
  if (tensor == nullptr) return {};
  std::vector<float> values(tensor->cols());
  DequantizeRow(tensor->format, tensor->bytes, values);
  return values;
}

StatusOr<DraftHeadWeights> RepackHead(const GgufFile& file, const ModelConfig& config,
                                      WorkerTeam& team, uint32_t max_rows) {
  KV_ASSIGN_OR_RETURN(Weights layers, Weights::Load(file, config, team, {}));
  KV_ASSIGN_OR_RETURN(RowProjection in,
                      RowProjection::Create(*file.FindTensor(kHeadInTensor), max_rows));
  std::optional<RowProjection> out;
  if (const GgufTensor* tensor = file.FindTensor(kHeadOutTensor)) {
    KV_ASSIGN_OR_RETURN(out, RowProjection::Create(*tensor, max_rows));
  }
  return DraftHeadWeights{std::move(layers), std::move(in), std::move(out),
                          FloatsOf(file.FindTensor(kEmbeddingNormTensor)),
                          FloatsOf(file.FindTensor(kHiddenNormTensor))};
}

}  // namespace

bool DraftHeadFile::IsIn(const GgufFile& file) {
  return IsAssistant(file) || FirstMtpLayer(file).has_value();
}

bool DraftHeadFile::IsAloneIn(const GgufFile& file) {
  const auto is_in_layer_0 = [](const GgufTensor& one) { return LayerOfTensor(one.name) == 0u; };
  return IsAssistant(file) || (IsIn(file) && std::ranges::none_of(file.tensors(), is_in_layer_0));
}

StatusOr<DraftHeadFile> DraftHeadFile::Read(const GgufFile& file, const ModelConfig& model) {
  DraftHeadFile head;
  KV_RETURN_IF_ERROR(IsAssistant(file)
                         ? head.TakeAssistant(file, model)
                         : head.TakeMtpLayer(file, FirstMtpLayer(file).value_or(0), model));
  head.config_.context_length = model.context_length;
  KV_RETURN_IF_ERROR(head.CheckShape(kHeadInTensor, head.config_.d_model, 2 * model.d_model));
  KV_ASSIGN_OR_RETURN(const GgufFile own, FileOfTensors(head.RenamedTensors()));
  KV_RETURN_IF_ERROR(CheckModelConfig(own, head.config_));
  return head;
}

Status DraftHeadFile::TakeMtpLayer(const GgufFile& file, uint32_t layer, const ModelConfig& model) {
  const auto attends =
      std::find_if(model.layers.rbegin(), model.layers.rend(), [](const Layer& one) {
        return one.parts.size() == 2 && one.parts.front().Kept().has_value();
      });
  if (attends == model.layers.rend() || attends->Find<Attention>()->window != 0) {
    return Unimplemented("architecture '{}' cannot have an MTP layer", model.architecture);
  }
  config_.architecture = model.architecture;
  config_.d_model = model.d_model;
  config_.norm_eps = model.norm_eps;
  config_.layers = {{{attends->parts.front(), model.layers.back().parts.back()}}};
  config_.vocab_size = 1;
  config_.tied_head = true;
  tensors_.emplace(kEmbeddingTensor, UnusedEmbedding(model.d_model));
  const std::string prefix = LayerTensorName(layer, "");
  for (const GgufTensor& tensor : file.tensors()) {
    if (!tensor.name.starts_with(prefix)) continue;
    const std::string_view name = tensor.name.substr(prefix.size());
    if (!name.starts_with("nextn.")) tensors_.emplace(LayerTensorName(0, name), tensor);
    for (const auto& [from, to] : kMtpNames) {
      if (name == from) tensors_.emplace(to, tensor);
    }
  }
  KV_RETURN_IF_ERROR(CheckShape(kEmbeddingNormTensor, 1, model.d_model));
  return CheckShape(kHiddenNormTensor, 1, model.d_model);
}

Status DraftHeadFile::TakeAssistant(const GgufFile& file, const ModelConfig& model) {
  KV_ASSIGN_OR_RETURN(config_, ReadAssistantConfig(file, model));
  config_.vocab_size = model.vocab_size;
  config_.tied_head = file.FindTensor(kOwnHeadTensor) == nullptr;
  // Its clusters of the vocabulary are left out, since GuessLogits serves their purpose.
  constexpr std::string_view kOuter[] = {kEmbeddingTensor, kOwnHeadTensor, kOutputNormTensor,
                                         kHeadInTensor, kHeadOutTensor};
  for (const GgufTensor& tensor : file.tensors()) {
    if (LayerOfTensor(tensor.name).has_value() || std::ranges::count(kOuter, tensor.name) > 0) {
      tensors_.emplace(tensor.name, tensor);
    }
  }
  return CheckShape(kHeadOutTensor, model.d_model, config_.d_model);
}

Status DraftHeadFile::CheckShape(std::string_view name, uint64_t rows, uint64_t cols) const {
  const auto found = tensors_.find(name);
  if (found == tensors_.end()) return InvalidArgument("tensor {} is missing", Quoted(name));
  const GgufTensor& tensor = found->second;
  if (tensor.rows() == rows && tensor.cols() == cols) return OkStatus();
  return InvalidArgument("tensor {}: this model needs the shape [{}, {}], not [{}, {}]",
                         Quoted(tensor.name), cols, rows, tensor.cols(), tensor.rows());
}

std::vector<GgufTensor> DraftHeadFile::RenamedTensors() const {
  std::vector<GgufTensor> renamed;
  for (const auto& [name, tensor] : tensors_) renamed.emplace_back(tensor).name = name;
  return renamed;
}

uint64_t DraftHeadFile::weight_bytes() const {
  uint64_t bytes = 0;
  for (const auto& [name, tensor] : tensors_) bytes += tensor.bytes.size();
  return bytes;
}

StatusOr<DraftHeadWeights> DraftHeadFile::Load(WorkerTeam& team, uint32_t max_rows, bool quantizes,
                                               const WeightsLoadOptions& loading) const {
  std::vector<GgufTensor> renamed = RenamedTensors();
  std::vector<HugeBuffer> quantized;
  for (GgufTensor& tensor : renamed) {
    if (loading.prepare) loading.prepare(tensors_.find(tensor.name)->second);
    if (quantizes && !IsQuantized(tensor.format) && IsMatrix(tensor.name, tensor.rows()) &&
        tensor.cols() % kActivationBlock == 0) {
      KV_ASSIGN_OR_RETURN(quantized.emplace_back(), QuantizeToQ8(team, tensor));
    }
  }
  KV_ASSIGN_OR_RETURN(const GgufFile own, FileOfTensors(std::move(renamed)));
  StatusOr<DraftHeadWeights> weights = RepackHead(own, config_, team, max_rows);
  for (const auto& [name, tensor] : tensors_) {
    if (loading.release) loading.release(tensor.bytes);
    if (loading.finish) loading.finish(tensor);
  }
  return weights;
}

}  // namespace kvasir
