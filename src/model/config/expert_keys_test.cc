#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdint>
#include <map>
#include <string>

#include "gguf/tiny_model_for_test.h"
#include "model/config/model_config.h"

namespace kvasir {
namespace {

// Reads a GLM-4.5 whose file has two dense layers and the tensors of a third for drafts.
StatusOr<ModelConfig> ReadGlmWith(std::map<std::string, uint32_t> keys) {
  keys.insert({{"expert_count", 8},
               {"expert_used_count", 3},
               {"leading_dense_block_count", 2},
               {"nextn_predict_layers", 1}});
  GgufWriter writer;
  WriteTinyConfig(writer, {.layers = 3}, "glm4moe");
  for (const auto& [key, value] : keys) writer.Uint("glm4moe." + key, value);
  Rng rng(1);
  const auto write = [&](const std::string& name, uint64_t cols, uint64_t rows) {
    writer.Tensor(name, {cols, rows}, 0, RandomFloats(rng, cols * rows, 1.0f));
  };
  write("token_embd.weight", 64, 40);
  write("output_norm.weight", 64, 1);
  write("blk.2.nextn.eh_proj.weight", 128, 64);
  Attention attention;
  attention.head_count = 4;
  attention.kv_head_count = 2;
  attention.head_dim = 16;
  for (uint32_t layer = 0; layer < 3; ++layer) {
    for (const Part& part : {Part{"attn_norm.weight", attention},
                             Part{"post_attention_norm.weight", FeedForward{96}}}) {
      for (const TensorUse& use : part.Tensors(layer, 64)) {
        write(use.name, use.cols, use.is_vector() ? 1 : use.file_rows);
      }
    }
  }
  const std::string bytes = writer.Finish();
  return ReadModelConfig(*GgufFile::Parse(BytesOf(bytes)));
}

TEST(ExpertKeys, LayersForDraftsAreSkipped) {
  const StatusOr<ModelConfig> config = ReadGlmWith({});
  ASSERT_TRUE(config.ok()) << config.status();
  EXPECT_EQ(config->layer_count(), 2u);
}

TEST(ExpertKeys, ImpossibleValuesAreRefusedWithTheirReason) {
  const auto expect = [](std::map<std::string, uint32_t> keys, const std::string& message) {
    keys.insert({"leading_dense_block_count", 1});
    EXPECT_THAT(std::string(MessageOf(ReadGlmWith(keys).status())), testing::HasSubstr(message));
  };
  expect({}, "'blk.1.ffn_gate_inp.weight' of shape [64, 8] is missing");
  expect({{"expert_count", 0}}, "cannot use 3 of 0 experts");
  expect({{"expert_used_count", 9}}, "cannot use 9 of 8 experts");
  expect({{"expert_count", 5000}}, "5000 is not within 0 to 1024");
  expect({{"expert_group_count", 3}}, "from 3 of 3 equal groups");
  expect({{"expert_group_count", 4}, {"expert_group_used_count", 1}}, "from 1 of 4 equal groups");
  expect({{"expert_gating_func", 3}}, "a function other than softmax or sigmoid");
  expect({{"expert_feed_forward_length", 48}}, "expert length of 48 is not a multiple of 32");
  expect({{"expert_feed_forward_length", 65536}}, "a length of 196608");
  expect({{"moe_latent_size", 32}}, "this variant of MoE");
  expect({{"leading_dense_block_count", 3}}, "3 is not within 0 to 2");
  expect({{"nextn_predict_layers", 3}}, "nothing but MTP layers");
}

}  // namespace
}  // namespace kvasir
