// RandomModel: a model of any layers, with random weights of any format.
#ifndef KVASIR_TESTS_GOLDEN_RANDOM_MODEL_H_
#define KVASIR_TESTS_GOLDEN_RANDOM_MODEL_H_

#include <algorithm>
#include <cmath>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "gguf/tiny_model_for_test.h"
#include "kernels/weights/random_file_for_test.h"
#include "tests/golden/golden_model.h"

namespace kvasir {

inline Part Attending(uint32_t heads, uint32_t kv_heads, uint32_t head_dim, uint32_t window = 0) {
  Attention attention;
  attention.head_count = heads;
  attention.kv_head_count = kv_heads;
  attention.head_dim = attention.rope.dim = head_dim;
  attention.window = window;
  attention.scale = 1.0 / std::sqrt(head_dim);
  return {"attn_norm.weight", attention};
}

inline Part Feeding(uint32_t width, Activation activation = Activation::kSilu, bool fused = false) {
  return {"ffn_norm.weight", FeedForward{width, activation, fused}};
}

struct RandomModelOptions {
  uint32_t d_model = 64;
  uint32_t context = 300;
  uint32_t vocab = 48;
  std::vector<WeightFormat> formats = {WeightFormat::kF32};  // The matrices take them in turn.
  // May change the values of a tensor, before they are encoded.
  std::function<void(std::string_view name, std::vector<float>& values)> edit = {};
};

class RandomModel {
 public:
  explicit RandomModel(std::vector<Layer> layers, const RandomModelOptions& options = {}) {
    config_.architecture = "uneven";
    config_.d_model = options.d_model;
    config_.context_length = options.context;
    config_.vocab_size = options.vocab;
    config_.norm_eps = 1e-5F;
    config_.logit_scale = 0.75;
    config_.tied_head = true;
    config_.layers = std::move(layers);
    bytes_ = WriteFile(options);
    file_ = std::make_unique<GgufFile>(GgufFile::Parse(BytesOf(bytes_)).value());
    KV_CHECK_EQ(CheckModelConfig(*file_, config_).message(), "");
    WorkerTeam team(2);
    weights_ = std::make_unique<Weights>(Weights::Load(*file_, config_, team, {}).value());
  }

  const ModelConfig& config() const { return config_; }
  const GgufFile& file() const { return *file_; }
  const Weights& weights() const { return *weights_; }

  std::vector<TokenId> RandomTokens(uint32_t count) {
    std::vector<TokenId> tokens(count);
    for (TokenId& token : tokens)
      token = TokenId{static_cast<int32_t>(rng_.Below(config_.vocab_size))};
    return tokens;
  }

 private:
  std::string WriteFile(const RandomModelOptions& options) {
    GgufWriter writer;
    size_t turn = 0;
    const auto write = [&](std::string_view name, uint32_t cols, uint32_t rows, bool is_vector) {
      const bool is_plain = is_vector || name.ends_with("gate_inp.weight");
      const WeightFormat format =
          is_plain ? WeightFormat::kF32 : options.formats[turn++ % options.formats.size()];
      const float scale = is_vector ? 1.0F : 1.0F / std::sqrt(static_cast<float>(cols));
      std::vector<float> values(size_t{rows} * cols);
      for (float& value : values) {
        value = rng_.Normal() * scale;
        if (name.ends_with("ssm_a")) value = -std::exp(2 * value - 2);  // A state must decay.
      }
      if (options.edit) options.edit(name, values);
      const std::vector<std::byte> bytes = Encode(format, values, cols);
      writer.Tensor(name, {cols, rows}, TraitsOf(format).gguf_type,
                    {reinterpret_cast<const char*>(bytes.data()), bytes.size()});
    };
    write(kEmbeddingTensor, config_.d_model, config_.vocab_size, false);
    write(kOutputNormTensor, config_.d_model, 1, true);
    for (uint32_t i = 0; i < config_.layer_count(); ++i) {
      for (const Part& part : config_.layers[i].parts) {
        for (const TensorUse& use : part.Tensors(i, config_.d_model)) {
          const uint32_t rows = use.is_vector() ? use.vector_count : use.file_rows;
          if (use.first_row == 0) write(use.name, use.cols, rows, use.is_vector());
        }
      }
    }
    return writer.Finish();
  }

  // A format without an encoder gets any codes.
  std::vector<std::byte> Encode(WeightFormat format, std::span<const float> values, uint32_t cols) {
    const auto rows = static_cast<uint32_t>(values.size() / cols);
    if (!CanEncode(format)) return RandomFile(format, rows, cols, Scales::kOrdinary, rng_);
    const size_t row_bytes = FileRowBytes(format, cols);
    std::vector<std::byte> bytes(rows * row_bytes);
    for (size_t row = 0; row < rows; ++row) {
      EncodeRow(format, values.subspan(row * cols, cols), {&bytes[row * row_bytes], row_bytes});
    }
    return bytes;
  }

  ModelConfig config_;
  Rng rng_{3};
  std::string bytes_;
  std::unique_ptr<GgufFile> file_;
  std::unique_ptr<Weights> weights_;
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_GOLDEN_RANDOM_MODEL_H_
