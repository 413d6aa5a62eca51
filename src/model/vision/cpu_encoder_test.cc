// The judge is the float64 twin. tests/e2e/image_families_test.py compares the families with
// Transformers.
#include "model/vision/cpu_encoder.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <cstring>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/rng.h"
#include "gguf/writer_for_test.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/encoder.h"
#include "model/testing/reference_encoder.h"
#include "model/vision/encoder_piece.h"

namespace kvasir {
namespace {

// An mmproj file of one layer. Heads of 24 and a network of 272 need padding, as do its patches.
class TinyEncoder {
 public:
  static constexpr uint64_t kWidth = 96, kHidden = 272, kText = 32;
  using Dims = std::vector<uint64_t>;

  explicit TinyEncoder(const std::string& family) : family_(family) {
    const bool has_layer_norms = family == "idefics3" || family == "gemma3" || IsQwen();
    const auto part = [&](const std::string& name, const Dims& dims) {
      tensors[name + ".weight"] = dims;
      if (has_layer_norms) tensors[name + ".bias"] = {dims.back()};
    };
    const std::string at = "v.blk.0.";
    part("v.patch_embd", {2, 2, 3, kWidth});
    for (const char* name : {"ln1", "ln2"}) part(at + name, {kWidth});
    for (const char* name : {"q", "k", "v", "out"}) part(at + "attn_" + name, {kWidth, kWidth});
    for (const char* name : {"up", "gate"}) part(at + "ffn_" + name, {kWidth, kHidden});
    part(at + "ffn_down", {kHidden, kWidth});
    tensors["v.position_embd.weight"] = {kWidth, 50};  // Two tables of 25.
    if (has_layer_norms) tensors["v.position_embd.weight"] = {kWidth, 16};
    for (const char* name : {"v.post_ln", "v.pre_ln", "mm.soft_emb_norm", "mm.input_norm",
                             "v.blk.0.attn_post_norm", "v.blk.0.ffn_post_norm"}) {
      part(name, {kWidth});
    }
    for (const char* name : {"mm.model.fc", "mm.0", "v.deepstack.0.fc1", "mm.patch_merger"}) {
      part(name, {4 * kWidth, kText});
    }
    for (const char* name : {"mm.1", "mm.2", "v.deepstack.0.fc2"}) part(name, {kText, kText});
    part("mm.input_projection", family == "gemma3" ? Dims{kText, kWidth} : Dims{kWidth, kText});
    if (IsQwen()) {
      part(at + "attn_qkv", {kWidth, 3 * kWidth});
      part("v.deepstack.0.norm", {4 * kWidth});
      tensors["v.patch_embd.weight.1"] = {2, 2, 3, kWidth};
    } else if (family == "gemma4v") {
      for (const char* name : {"attn_q_norm", "attn_k_norm"}) part(at + name, {24});
      for (const char* name : {"v.std_bias", "v.std_scale"}) tensors[name] = {kWidth};
      for (const char* name : {"ffn_up.input_max", "ffn_down.input_max", "attn_v.output_max"}) {
        tensors[at + name] = {1};
      }
    } else if (family == "gemma4uv") {
      part("v.patch_embd", {48, kWidth});
      for (const char* ending : {".weight", ".bias"}) {
        for (const int i : {1, 2, 3}) {
          tensors[fmt::format("v.patch_norm.{}{}", i, ending)] = {i == 1 ? 48 : kWidth};
        }
      }
    }
    text.d_model = kText;
    text.norm_eps = 1e-5f;
    text.layers.resize(1);
    text.architecture = IsQwen()                      ? "qwen3vl"
                        : family.starts_with("gemma") ? family.substr(0, 6)
                                                      : "llama";
  }

  // Values follow from a tensor's dimensions, and are `scale` times as large in its matrices.
  const GgufFile& Write(float scale = 1) {
    GgufWriter writer;
    writer.String("clip.projector_type", family_);
    for (const auto& [key, value] : numbers) writer.Uint("clip.vision." + key, value);
    writer.Numbers<float>("clip.vision.image_mean", GgufType::kFloat32, {0.4f, 0.5f, 0.6f});
    writer.Numbers<float>("clip.vision.image_std", GgufType::kFloat32, {0.5f, 0.4f, 0.3f});
    std::map<Dims, uint64_t> seen;
    for (const auto& [name, dims] : tensors) {
      uint64_t count = 1;
      for (const uint64_t size : dims) count *= size;
      Rng rng(Mix64(count * dims[0]) + seen[dims]++);
      const bool is_matrix = dims.size() > 1;
      const double spread = is_matrix ? scale * std::sqrt(3.0 * dims.back() / count) : 0.5;
      const double mean = is_matrix || name.ends_with("bias") ? 0 : dims[0] == 24 ? 0.6 : 1;
      std::vector<float> values(count);
      for (float& value : values)
        value = static_cast<float>(mean + spread * (2 * rng.Uniform() - 1));
      const WeightFormat format = is_matrix ? WeightFormat::kF16 : WeightFormat::kF32;
      std::string data(FileRowBytes(format, count), '\0');
      EncodeRow(format, values, std::as_writable_bytes(std::span(data)));
      writer.Tensor(name, dims, TraitsOf(format).gguf_type, data);
    }
    bytes_ = writer.Finish();
    return file_.emplace(GgufFile::Parse(BytesOf(bytes_)).value());
  }

  StatusOr<std::unique_ptr<CpuImageEncoder>> Load(WorkerTeam& team,
                                                  EncoderType type = EncoderType::kOriginal,
                                                  float scale = 1) {
    const GgufFile& file = Write(scale);
    KV_ASSIGN_OR_RETURN(EncoderConfig config, ReadEncoderConfig(file, text));
    KV_ASSIGN_OR_RETURN(EncoderWeights weights,
                        EncoderWeights::Load(file, config, {0, type, {}}, team));
    return CpuImageEncoder::Create(std::move(config), std::move(weights),
                                   std::vector<float>(kText, 7.0f), team);
  }

  std::map<std::string, Dims> tensors;  // A family uses only some of them.
  std::map<std::string, uint32_t> numbers = {
      {"patch_size", 2},          {"image_size", 8},         {"embedding_length", kWidth},
      {"block_count", 1},         {"spatial_merge_size", 2}, {"projector.scale_factor", 2},
      {"attention.head_count", 4}};
  ModelConfig text;

 private:
  bool IsQwen() const { return family_ == "qwen3vl_merger"; }

  std::string family_;
  std::string bytes_;
  std::optional<GgufFile> file_;
};

constexpr EncoderType kEncoderTypes[] = {EncoderType::kOriginal, EncoderType::kQ8_0,
                                         EncoderType::kR8};

// 280 patches: more than one run, and than one chunk of attention.
constexpr UnitShape kTestUnit = {40, 28, 7, 10};

std::vector<uint8_t> TestPixels() {
  Rng rng(2);
  std::vector<uint8_t> pixels(size_t{3} * kTestUnit.width * kTestUnit.height);
  for (uint8_t& value : pixels) value = static_cast<uint8_t>(rng.Below(256));
  return pixels;
}

std::vector<float> EncodeInParts(ImageEncoder& encoder, uint64_t parts,
                                 const UnitShape& shape = kTestUnit) {
  const std::vector<uint8_t> pixels = TestPixels();
  std::vector<float> rows(size_t{shape.rows()} * encoder.row_floats(), NAN);
  const std::unique_ptr<ImageJob> job = encoder.Start(shape, pixels, rows).value();
  for (uint64_t part = 1; part <= parts; ++part) {
    // Half of the cost does half of the work.
    EXPECT_TRUE(part > parts / 2 + 1 ||
                std::isnan(rows[(shape.rows() - 1) * encoder.row_floats()]));
    job->AdvanceTo(encoder.Macs(shape) * part / parts);
  }
  return rows;
}

class CpuImageEncoderTest : public testing::TestWithParam<const char*> {
 protected:
  void TearDown() override { SetActiveIsa(isa_); }

  const Isa isa_ = ActiveIsa();
  TinyEncoder tiny_{GetParam()};
  WorkerTeam one_{1};
};

TEST_P(CpuImageEncoderTest, AgreesWithItsTwin) {
  const GgufFile& file = tiny_.Write();
  const std::vector<std::vector<double>> twin = EncodeImageReference(
      file, ReadEncoderConfig(file, tiny_.text).value(), kTestUnit, TestPixels());
  for (const EncoderType type : kEncoderTypes) {
    const std::vector<float> rows = EncodeInParts(*tiny_.Load(one_, type).value(), 1);
    ASSERT_EQ(rows.size(), twin.size() * twin[0].size());
    double error = 0, size = 0;
    for (size_t i = 0; i < rows.size(); ++i) {
      const double right = twin[i / twin[0].size()][i % twin[0].size()];
      error += (rows[i] - right) * (rows[i] - right);
      size += right * right;
    }
    EXPECT_LT(std::sqrt(error / size), type == EncoderType::kOriginal ? 1e-3
                                       : type == EncoderType::kQ8_0   ? 3e-2
                                                                      : 5e-2);
  }
}

TEST_P(CpuImageEncoderTest, BitsDependOnNeitherPiecesNorWorkersNorInstructionSet) {
  WorkerTeam three(3);
  for (const EncoderType type : kEncoderTypes) {
    const std::vector<float> whole = EncodeInParts(*tiny_.Load(one_, type).value(), 1);
    const auto encoder = tiny_.Load(three, type).value();
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      const std::vector<float> rows = EncodeInParts(*encoder, isa == Isa::kScalar ? 50 : 5);
      EXPECT_EQ(std::memcmp(rows.data(), whole.data(), rows.size() * sizeof(float)), 0)
          << IsaName(isa);
    }
  }
}

// Each image gets a new team, because a team that outnumbers the cores soon shrinks.
TEST_P(CpuImageEncoderTest, ALargeTeamHasTheBitsOfOneWorker) {
  for (const EncoderType type : kEncoderTypes) {
    WorkerTeam large(StepRunner::kSmallTeam + 1);
    EXPECT_TRUE(EncodeInParts(*tiny_.Load(large, type).value(), 1) ==
                EncodeInParts(*tiny_.Load(one_, type).value(), 1));
  }
}

TEST(CpuImageEncoder, OnlyALargeTeamCutsANarrowProductByRows) {
  const PackedMatrix matrix = {WeightFormat::kR8, 768, 768};
  const auto tasks = [&](uint32_t workers) {
    const uint32_t rows = MaxRunItems(workers);
    return rows / StepRunner::BlockRows(matrix, rows, workers) * matrix.panel_count() / 2;
  };
  EXPECT_EQ(tasks(2), 24u);
  EXPECT_GE(tasks(64), 8 * 64u);
}

INSTANTIATE_TEST_SUITE_P(Families, CpuImageEncoderTest,
                         testing::Values("idefics3", "gemma3", "qwen3vl_merger", "gemma4v",
                                         "gemma4uv", "pixtral"));

TEST(CpuImageEncoder, PutsTheBreakBetweenLines) {
  WorkerTeam team(1);
  const auto encoder = TinyEncoder("pixtral").Load(team).value();
  std::vector<float> expected = EncodeInParts(*encoder, 1);
  for (int line = 6; line > 0; --line) expected.insert(expected.begin() + line * 10 * 32, 32, 7.0f);
  EXPECT_EQ(EncodeInParts(*encoder, 1, {40, 28, 7, 10, true}), expected);
}

TEST(CpuImageEncoder, DigestChangesWithAllThatChangesRowsAndNotWithTheWorkers) {
  WorkerTeam one(1), two(2);
  TinyEncoder tiny("idefics3");
  const auto encoder = tiny.Load(one).value();
  const Digest digest = encoder->SettingsFor({}).digest;
  EXPECT_EQ(tiny.Load(two).value()->SettingsFor({}).digest, digest);
  EXPECT_NE(encoder->SettingsFor({.line_pairs = 1}).digest, digest);
  for (const EncoderType type : {EncoderType::kQ8_0, EncoderType::kR8})
    EXPECT_NE(tiny.Load(one, type).value()->SettingsFor({}).digest, digest);
  EXPECT_NE(tiny.Load(one, EncoderType::kOriginal, 1.01f).value()->SettingsFor({}).digest, digest);
  tiny.numbers["attention.head_count"] = 2;
  EXPECT_NE(tiny.Load(one).value()->SettingsFor({}).digest, digest);
}

TEST(CpuImageEncoder, ReadsEarlyFilesWithSwappedNames) {
  WorkerTeam team(1);
  TinyEncoder tiny("gemma3");
  for (const std::string ending : {".weight", ".bias"}) {
    std::swap(tiny.tensors["v.blk.0.ffn_up" + ending], tiny.tensors["v.blk.0.ffn_down" + ending]);
  }
  const EncoderConfig config = ReadEncoderConfig(tiny.Write(), tiny.text).value();
  EXPECT_EQ(config.steps[config.layers[0].up.begin].weight, "v.blk.0.ffn_down.weight");
  EXPECT_EQ(config.steps[config.layers[0].down.begin].weight, "v.blk.0.ffn_up.weight");
}

TEST(CpuImageEncoder, SaysWhatIsWrongWithAFile) {
  WorkerTeam team(1);
  const auto expect = [&](const char* text, auto change, float scale = 1) {
    TinyEncoder tiny("qwen3vl_merger");
    change(tiny);
    EXPECT_THAT(std::string(MessageOf(tiny.Load(team, EncoderType::kOriginal, scale).status())),
                testing::HasSubstr(text));
  };
  expect("'mm.2.weight' is missing", [](TinyEncoder& t) { t.tensors.erase("mm.2.weight"); });
  expect("'v.blk.0.ln1.bias' has 1 rows of 5",
         [](TinyEncoder& t) { t.tensors["v.blk.0.ln1.bias"] = {5}; });
  expect("patch_size is 0", [](TinyEncoder& t) { t.numbers["patch_size"] = 0; });
  expect("5 heads", [](TinyEncoder& t) { t.numbers["attention.head_count"] = 5; });
  expect("does not belong to the model", [](TinyEncoder& t) { t.text.architecture = "qwen3"; });
  expect("gives 32 values instead of 64", [](TinyEncoder& t) { t.text.d_model = 64; });
  expect(
      "may be damaged", [](TinyEncoder&) {}, 1e9f);
}

}  // namespace
}  // namespace kvasir
