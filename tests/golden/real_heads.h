// Files of small random models whose heads have the sizes of released ones: Gemma 4's 256 and 512, and
// the 576 of latent attention.
#ifndef KVASIR_TESTS_GOLDEN_REAL_HEADS_H_
#define KVASIR_TESTS_GOLDEN_REAL_HEADS_H_

#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "gguf/tiny_model_for_test.h"
#include "kernels/weights/encoder.h"
#include "model/config/architecture.h"
#include "tests/golden/golden_model.h"

namespace kvasir {

inline constexpr uint32_t kRealHeadsVocab = 48;
inline constexpr uint32_t kRealHeadsWidth = 64;

inline GgufWriter RealHeadsKeys(const std::string& architecture,
                                const std::vector<std::pair<std::string, uint32_t>>& sizes) {
  GgufWriter writer;
  writer.String("general.architecture", architecture);
  WriteTinyTokenizer(writer, {.vocab = kRealHeadsVocab});
  const std::string prefix = architecture + ".";
  writer.Uint(prefix + "context_length", 4096);
  writer.Uint(prefix + "embedding_length", kRealHeadsWidth);
  writer.Uint(prefix + "feed_forward_length", 96);
  writer.Float(prefix + "attention.layer_norm_rms_epsilon", 1e-6f);
  for (const auto& [key, size] : sizes) writer.Uint(prefix + key, size);
  return writer;
}

// As E2B: layers 1 and 3 see everything, and the last `shared` layers read the KV of others.
inline GgufWriter Gemma4Keys(uint32_t shared = 2) {
  return RealHeadsKeys("gemma4", {{"block_count", 4},
                                  {"attention.head_count", 4},
                                  {"attention.head_count_kv", 2},
                                  {"attention.key_length", 512},
                                  {"attention.key_length_swa", 256},
                                  {"attention.sliding_window", 40},
                                  {"attention.sliding_window_pattern", 2},
                                  {"attention.shared_kv_layers", shared},
                                  {"embedding_length_per_layer_input", 32}});
}

// With DeepSeek V3's sizes, unless `kv_rank` is smaller. A `q_rank` of 0 gives queries one matrix.
inline GgufWriter LatentKeys(uint32_t heads, uint32_t q_rank = 96, uint32_t kv_rank = 512) {
  return RealHeadsKeys("deepseek2", {{"block_count", 2},
                                     {"attention.head_count", heads},
                                     {"attention.head_count_kv", 1},
                                     {"attention.q_lora_rank", q_rank},
                                     {"attention.kv_lora_rank", kv_rank},
                                     {"attention.key_length", kv_rank + 64},
                                     {"attention.value_length", kv_rank},
                                     {"attention.key_length_mla", kv_rank / 4 + 64},
                                     {"attention.value_length_mla", kv_rank / 4},
                                     {"rope.dimension_count", 64}});
}

// Adds every tensor that the keys call for. Matrices get `format`.
inline std::string WithRandomTensors(GgufWriter writer, WeightFormat format) {
  const std::string keys = writer.Finish();
  const GgufFile file = *GgufFile::Parse(BytesOf(keys));
  const ModelConfig config =
      *FindArchitecture(*file.GetString("general.architecture"))->read_config(file, 0);
  Rng rng(5);
  const auto write = [&](std::string_view name, uint32_t cols, uint32_t rows) {
    // Gemma 4 does not scale its scores, so the norm of its queries must.
    const bool is_small = rows != 0 || name.ends_with("attn_q_norm.weight");
    std::vector<float> values(size_t{cols} * std::max(rows, 1u));
    for (float& value : values) {
      value = rows == 0 ? 1.0f + 0.2f * rng.Normal() : rng.Normal();
      if (is_small) value /= std::sqrt(static_cast<float>(cols));
    }
    WeightFormat own = rows == 0 ? WeightFormat::kF32 : format;
    if (own == WeightFormat::kR8 && cols % 64 != 0) own = WeightFormat::kQ8_0;
    std::string bytes(FileRowBytes(own, values.size()), '\0');
    const size_t row_bytes = FileRowBytes(own, cols);
    for (size_t r = 0; r * cols < values.size(); ++r) {
      EncodeRow(own, {&values[r * cols], cols},
                std::as_writable_bytes(std::span(&bytes[r * row_bytes], row_bytes)));
    }
    writer.Tensor(name, {cols, std::max(rows, 1u)}, TraitsOf(own).gguf_type, bytes);
  };
  write(kEmbeddingTensor, kRealHeadsWidth, kRealHeadsVocab);
  write(kOwnHeadTensor, kRealHeadsWidth, kRealHeadsVocab);
  write(kOutputNormTensor, kRealHeadsWidth, 0);
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      for (const TensorUse& use : part.Tensors(i, kRealHeadsWidth))
        write(use.name, use.cols, use.rows);
    }
  }
  if (const uint32_t width = config.Largest<LayerEmbedding>(&LayerEmbedding::width); width != 0) {
    write(LayerEmbedding::kTableTensor, width * config.layer_count(), kRealHeadsVocab);
    write(LayerEmbedding::kProjectionTensor, kRealHeadsWidth, width * config.layer_count());
    write(LayerEmbedding::kNormTensor, width, 0);
  }
  return writer.Finish();
}

// Such a model, loaded once for each `name`.
inline const GoldenModel& LoadRealHeads(const std::string& name, GgufWriter keys,
                                        WeightFormat format = WeightFormat::kQ8_0) {
  const std::string path =
      fmt::format("{}/{}_{}_{}.gguf", testing::TempDir(), name, TraitsOf(format).name, getpid());
  std::ofstream(path, std::ios::binary) << WithRandomTensors(std::move(keys), format);
  const GoldenModel& model = LoadGoldenModel(path);
  std::filesystem::remove(path);  // It stays mapped.
  return model;
}

inline std::vector<TokenId> RealHeadsTokens(uint32_t count) {
  Rng rng(11);
  std::vector<TokenId> tokens(count);
  for (TokenId& token : tokens) token = TokenId{static_cast<int32_t>(rng.Below(kRealHeadsVocab))};
  return tokens;
}

}  // namespace kvasir

#endif  // KVASIR_TESTS_GOLDEN_REAL_HEADS_H_
