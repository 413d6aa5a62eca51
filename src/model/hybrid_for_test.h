// Random models with recurrent layers or experts, for tests of runners.
#ifndef KVASIR_MODEL_HYBRID_FOR_TEST_H_
#define KVASIR_MODEL_HYBRID_FOR_TEST_H_

#include <cmath>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/check.h"
#include "base/rng.h"
#include "gguf/writer_for_test.h"
#include "kernels/weights/encoder.h"
#include "kernels/weights/random_file_for_test.h"
#include "model/config/model_config.h"
#include "model/cpu/runner.h"
#include "model/plain_kv_for_test.h"
#include "model/weights.h"

namespace kvasir {

// One of each kind. The heads have narrow strips too, and their number is no multiple of a panel.
inline std::vector<Operation> SmallRecurrentKinds() {
  return {DeltaRule{{.count = 6, .dim = 48, .key_count = 2, .key_dim = 16}, 4},
          DeltaRule{{.count = 4, .dim = 16, .key_count = 2, .key_dim = 32}, 2, /*grouped=*/true},
          Mamba2{{.count = 6, .dim = 48, .key_count = 2, .key_dim = 16}, 4},
          Mamba2{{.count = 2, .dim = 32, .key_count = 1, .key_dim = 32}, kMaxTaps, false},
          ShortConvolution{.width = 64, .taps = 3},
          KeyIndex{.head_count = 3, .dim = 32},
          DepthMixer()};
}

// Every kind, with spans of all lengths. A width of 96 mixes Q8_0 into a part.
inline std::vector<Operation> KindsForR8() {
  std::vector<Operation> kinds = SmallRecurrentKinds();
  kinds.insert(kinds.end(),
               {FeedForward{704},
                Experts{.routing = {5, 2}, .width = 384, .shared_width = 96, .shared_gate = true},
                Experts{.routing = {6, 2},
                        .width = 64,
                        .fused_gate_up = true,
                        .shared_width = 576,
                        .beside_dense = true}});
  return kinds;
}

// The layers are `recurrent`, attention, and `recurrent` with a feed-forward network. In place of
// a recurrent kind there may be experts or a network; then no further network follows. A KeyIndex
// gives a model like Qwen4 instead, and a DepthMixer one like Inkling.
class RandomHybrid {
 public:
  static constexpr uint32_t kVocab = 48;
  static constexpr uint32_t kContext = 128;

  explicit RandomHybrid(const Operation& recurrent, WeightFormat format = WeightFormat::kF32,
                        uint32_t d_model = 64, const WeightsLoadOptions& loading = {})
      : config_(Configure(recurrent, d_model)),
        bytes_(Write(config_, format)),
        file_(*GgufFile::Parse(BytesOf(bytes_))) {
    KV_CHECK(CheckModelConfig(file_, config_).ok());
    WorkerTeam team(1);
    weights_ = std::make_unique<Weights>(*Weights::Load(file_, config_, team, loading));
  }

  const ModelConfig& config() const { return config_; }
  const std::string& bytes() const { return bytes_; }
  const GgufFile& file() const { return file_; }
  const Weights& weights() const { return *weights_; }

  // With PlainMemory for so many sequences of kContext tokens.
  std::unique_ptr<CpuModelRunner> Runner(WorkerTeam& team, uint32_t sequences) const {
    const StepLimits limits = {2 * kContext, sequences, 2 * kContext};
    return *CpuModelRunner::Create(config_, *weights_, PlainMemory(config_, sequences, kContext),
                                   limits, team);
  }

  static std::vector<TokenId> Text(uint64_t seed, uint32_t count) {
    Rng rng(seed);
    std::vector<TokenId> tokens(count);
    for (TokenId& token : tokens) token = TokenId{static_cast<int32_t>(rng.Below(kVocab))};
    return tokens;
  }

 private:
  static ModelConfig Configure(const Operation& recurrent, uint32_t d_model) {
    Attention attention;
    attention.head_count = attention.kv_head_count = d_model / 32;
    attention.head_dim = attention.rope.dim = 32;
    attention.scale = 0.125;
    FeedForward network;
    network.width = d_model;
    ModelConfig config;
    config.architecture = "hybrid";
    config.d_model = d_model;
    config.context_length = kContext;
    config.vocab_size = kVocab;
    config.norm_eps = 1e-5f;
    config.tied_head = true;
    config.layers = {{{{"attn_norm.weight", recurrent}}},
                     {{{"attn_norm.weight", attention}}},
                     {{{"attn_norm.weight", recurrent}, {"ffn_norm.weight", network}}}};
    if (const auto* index = std::get_if<KeyIndex>(&recurrent)) {
      return WithStreams(config, *index, attention, network);
    }
    if (std::holds_alternative<DepthMixer>(recurrent)) return WithDepth(config, attention);
    if (!config.layers[0].parts[0].State().has_value()) config.layers[2].parts.pop_back();
    return config;
  }

  static ModelConfig WithStreams(ModelConfig config, const KeyIndex& index, Attention attention,
                                 const FeedForward& network) {
    attention.chosen_groups = index.dim > 32 ? 80 : 4;  // The larger budget has two chunks.
    attention.index_dim = index.dim;
    const NgramTable table = {.multipliers = {0x1234567890AB, 0xFEDCBA987653, 0x13579BDF02469},
                              .heads = {{0, 31}, {31, 37}},
                              .table_rows = 70,
                              .head_dim = 32,
                              .channels = 3 * config.d_model,
                              .taps = 4,
                              .end_token = 7};
    using Reader = StreamMixer::Reader;
    const auto mixer = [](Reader reader) { return Part{"", StreamMixer{3, 32, reader}}; };
    config.layers.assign(2, {{mixer(Reader::kAttention),
                              {"", index},
                              {"", attention},
                              mixer(Reader::kNetwork),
                              {"", network}}});
    std::vector<Part>& last = config.layers.back().parts;
    last.insert(last.begin(), {"", table});
    last.push_back(mixer(Reader::kHead));
    config.output_norm = {};
    return config;
  }

  static ModelConfig WithDepth(ModelConfig config, Attention attention) {
    attention.head_count = 8 * attention.kv_head_count;
    attention.rope = {};
    attention.query_growth = {0.5, 20, /*smooth=*/true};
    attention.v_norm = true;
    attention.gate = AttentionGate::kOwnMatrix;
    attention.relative = {4, 90, 4, 3.0, 1.0, /*token_taps=*/true, /*own_inputs=*/true};
    const auto mixer = [&](uint32_t sum) {
      DepthMixer made;
      made.intake = fmt::format("intake{}", sum);
      made.taps = sum == 0 ? 0 : 4;
      made.sum = sum;
      made.begins_sum = true;
      made.sources = {0, sum};
      if (sum > 0) made.messages = {sum - 1, sum};
      made.width = config.d_model;
      made.rank = 32;
      for (uint32_t i = 0; i < DepthMixer::kMaxInputs; ++i) {
        const std::string name = fmt::format("input{}.{}.", sum, i);
        made.inputs.push_back(
            {{name + "query"}, {name + "message"}, name, i == 0 ? "" : name + "norm"});
      }
      return Part{"", made};
    };
    config.layers = {{{mixer(0), {"attn_norm.weight", attention}}},
                     {{mixer(1), {"attn_norm.weight", attention}, mixer(2)}}};
    return config;
  }

  static void WriteTensor(const TensorUse& use, WeightFormat format, Rng& rng, GgufWriter& writer) {
    const uint32_t rows = use.is_vector() ? use.vector_count : use.file_rows;
    if (use.is_vector() || use.name.ends_with("gate_inp.weight")) format = WeightFormat::kF32;
    if (format == WeightFormat::kR8 && use.cols % 64 != 0) format = WeightFormat::kQ8_0;
    if (format == WeightFormat::kIQ3_XXS) {  // It has no encoder.
      const std::vector<std::byte> blocks =
          RandomFile(format, rows, use.cols, Scales::kSubnormal, rng);
      writer.Tensor(use.name, {use.cols, rows}, TraitsOf(format).gguf_type,
                    std::string(reinterpret_cast<const char*>(blocks.data()), blocks.size()));
      return;
    }
    const float scale = use.is_vector() ? 0.7f : 1.0f / std::sqrt(static_cast<float>(use.cols));
    const size_t row_bytes = FileRowBytes(format, use.cols);
    std::string data(rows * row_bytes, '\0');
    std::vector<float> row(use.cols);
    for (uint32_t r = 0; r < rows; ++r) {
      for (float& value : row) {
        value = scale * rng.Normal();
        // From heads that remember the whole text to heads that forget at once.
        if (use.name.ends_with("ssm_a")) value = -std::exp(3.0f * value - 2.0f);
      }
      EncodeRow(format, row,
                std::as_writable_bytes(std::span(data)).subspan(r * row_bytes, row_bytes));
    }
    writer.Tensor(use.name, {use.cols, rows}, TraitsOf(format).gguf_type, data);
  }

  static std::string Write(const ModelConfig& config, WeightFormat format) {
    std::vector<TensorUse> uses = {
        {.name = std::string(kEmbeddingTensor), .cols = config.d_model, .file_rows = kVocab},
        {.name = std::string(kOutputNormTensor), .cols = config.d_model}};
    for (uint32_t i = 0; i < config.layer_count(); ++i) {
      for (const Part& part : config.layers[i].parts) {
        for (const TensorUse& use : part.Tensors(i, config.d_model)) {
          if (use.first_row == 0) uses.push_back(use);
        }
      }
    }
    Rng rng(5);
    GgufWriter writer;
    for (const TensorUse& use : uses) WriteTensor(use, format, rng, writer);
    return writer.Finish();
  }

  ModelConfig config_;
  std::string bytes_;
  GgufFile file_;
  std::unique_ptr<Weights> weights_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_HYBRID_FOR_TEST_H_
