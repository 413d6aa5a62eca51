// What the files of hybrid families may say beyond the golden models, which cover their arithmetic.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "gguf/writer_for_test.h"
#include "model/config/architecture.h"
#include "model/config/report.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;

// A list of one stands for a single number, and an empty one removes the key.
using HybridKeys = std::map<std::string, std::vector<int32_t>>;

StatusOr<ModelConfig> ReadHybridKeys(const std::string& architecture, HybridKeys keys,
                                     const std::vector<uint8_t>& recurrent = {}) {
  keys.insert({{"block_count", {4}},
               {"context_length", {64}},
               {"embedding_length", {64}},
               {"feed_forward_length", {96}},
               {"attention.head_count", {2}},
               {"ssm.conv_kernel", {4}},
               {"ssm.state_size", {16}},
               {"ssm.group_count", {1}},
               {"ssm.time_step_rank", {2}},
               {"ssm.inner_size", {64}}});
  GgufWriter writer;
  const std::string prefix = architecture + ".";
  for (const auto& [key, values] : keys) {
    if (values.size() == 1) writer.Uint(prefix + key, static_cast<uint32_t>(values[0]));
    if (values.size() > 1) writer.Numbers(prefix + key, GgufType::kInt32, values);
  }
  if (!recurrent.empty()) {
    writer.Numbers(prefix + "attention.recurrent_layers", GgufType::kBool, recurrent);
  }
  writer.Float(prefix + "attention.layer_norm_rms_epsilon", 1e-5f);
  const std::string bytes = writer.Finish();
  KV_ASSIGN_OR_RETURN(const GgufFile file, GgufFile::Parse(BytesOf(bytes)));
  return FindArchitecture(architecture)->read_config(file, 0);
}

// The first letter of each part's kind, with a space after each layer; or the error.
std::string KindsOrError(const StatusOr<ModelConfig>& config) {
  if (!config.ok()) return std::string(MessageOf(config.status()));
  std::string text;
  for (const Layer& layer : config->layers) {
    for (const Part& part : layer.parts) text += part.kind().front();
    text += ' ';
  }
  return text;
}

TEST(RecurrentKeys, QwenHasAListOfRecurrentLayersOrAnInterval) {
  const HybridKeys every_second = {{"full_attention_interval", {2}}};
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35", {})), "df df df af ");
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35", every_second)), "df af df af ");
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35", every_second, {0, 1, 1, 0})), "af df df af ");
  EXPECT_THAT(KindsOrError(ReadHybridKeys("qwen35", {}, {1, 0})), HasSubstr("each of 4 layers"));
  EXPECT_THAT(KindsOrError(ReadHybridKeys("qwen35", {{"full_attention_interval", {0}}})),
              HasSubstr("0 is not within 1 to"));
}

TEST(RecurrentKeys, LayersForDraftsAreLeftOut) {
  const HybridKeys keys = {{"block_count", {5}}, {"nextn_predict_layers", {1}}};
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35", keys)), "df df df af ");
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35", keys, {1, 1, 1, 0, 0})), "df df df af ");
}

TEST(RecurrentKeys, AModelWithOnlyExpertsNeedsNoDenseWidth) {
  EXPECT_EQ(KindsOrError(ReadHybridKeys("qwen35moe", {{"feed_forward_length", {}},
                                                      {"expert_count", {4}},
                                                      {"expert_used_count", {2}},
                                                      {"expert_feed_forward_length", {32}}})),
            "de de de ae ");
}

TEST(RecurrentKeys, ZerosInListsMarkTheKindsOfLayers) {
  HybridKeys keys = {{"attention.head_count_kv", {0, 0, 2, 0}}, {"shortconv.l_cache", {3}}};
  EXPECT_EQ(KindsOrError(ReadHybridKeys("lfm2", keys)), "sf sf af sf ");
  EXPECT_EQ(KindsOrError(ReadHybridKeys("granitehybrid", keys)), "Mf Mf af Mf ");
  EXPECT_THAT(KindsOrError(ReadHybridKeys("llama", keys)), HasSubstr("0 of layer 0 is not within"));
  keys["feed_forward_length"] = {0, 96, 0, 96};
  EXPECT_EQ(KindsOrError(ReadHybridKeys("nemotron_h", keys)), "M f a f ");
}

TEST(RecurrentKeys, SizesThatMakeNoSenseNameTheirKey) {
  const auto error = [](const std::string& key, const std::vector<int32_t>& value) {
    return KindsOrError(ReadHybridKeys("qwen35", {{key, value}}));
  };
  EXPECT_THAT(error("ssm.inner_size", {65}), HasSubstr("inner_size': 65 is not a multiple of 2"));
  EXPECT_THAT(error("ssm.time_step_rank", {0}), HasSubstr("time_step_rank': 0 is not within"));
  EXPECT_THAT(error("ssm.conv_kernel", {17}), HasSubstr("conv_kernel': 17 is not within 1 to 16"));
  EXPECT_THAT(error("ssm.state_size", {}), HasSubstr("ssm.state_size"));
  EXPECT_THAT(error("expert_count", {8}), HasSubstr("a mixture of experts"));
}

TEST(RecurrentKeys, InspectShowsTheLayersAndTheSizeOfAState) {
  ModelReport report;
  report.config = *ReadHybridKeys("qwen35", {});
  // Three layers, each with two matrices of 16 by 32 and three inputs of 96 channels.
  constexpr size_t kBytes = sizeof(float) * 3 * (2 * 16 * 32 + 3 * 96);
  EXPECT_EQ(nlohmann::json::parse(RenderJson(report))["state_bytes"], kBytes);
  EXPECT_THAT(RenderText(report), HasSubstr("3 layers: delta rule, 2 heads of 16 by 32"));
  EXPECT_THAT(RenderText(report),
              HasSubstr("15,744 bytes a checkpoint, as much as the f16 KV of 61 tokens"));
}

}  // namespace
}  // namespace kvasir
