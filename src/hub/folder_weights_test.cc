#include "hub/folder_weights.h"

#include <gtest/gtest.h>

#include <string>
#include <utility>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

std::string CompressedTensors(std::string_view weights, std::string_view more = "") {
  return fmt::format(R"({{"quant_method": "compressed-tensors", {}
                         "config_groups": {{"group_0": {{"weights": {{{}}}}}}}}})",
                     more, weights);
}

TEST(FolderWeights, Fp8AndMxfp4HaveSeveralSpellings) {
  const std::pair<std::string, const char*> cases[] = {
      {"null", " 128 128"},
      {R"({"quant_method": "fp8", "weight_block_size": [64, 32]})", "FP8 64 32"},
      {R"({"quant_method": "fp8", "weight_block_size": null})", "FP8 128 128"},
      {R"({"quant_method": "fbgemm_fp8"})", "FP8 128 128"},
      {R"({"quant_method": "modelopt", "quant_algo": "FP8"})", "FP8 128 128"},
      {CompressedTensors(R"("type": "float", "num_bits": 8, "block_structure": [16, 8])"),
       "FP8 16 8"},
      {R"({"quant_method": "mxfp4"})", "MXFP4 128 128"}};
  for (const auto& [settings, expected] : cases) {
    const HubConfig config =
        HubConfig::Parse(
            "c",
            fmt::format(
                R"({{"text_config": {{"torch_dtype": "float16", "quantization_config": {}}}}})",
                settings))
            .value();
    const FolderWeights weights = ReadFolderWeights(config);
    EXPECT_EQ(fmt::format("{} {} {}", weights.quantized_type, weights.fp8.block_rows,
                          weights.fp8.block_cols),
              expected);
    EXPECT_TRUE(weights.fp8.format == WeightFormat::kF16);
    EXPECT_EQ(MessageOf(config.status()), "");
  }
}

TEST(FolderWeights, OtherMethodsAreNamedWithAnAlternative) {
  const std::pair<std::string, const char*> cases[] = {
      {R"({"quant_method": "awq", "bits": 4, "group_size": 128})",
       "with 'awq', which cannot be read; use a GGUF"},
      {R"({"quant_method": "gptq"})", "with 'gptq',"},
      {R"({"quant_method": "modelopt", "quant_algo": "NVFP4"})", "with 'NVFP4',"},
      {R"({"load_in_4bit": true})", "with 'bitsandbytes',"},
      {R"({"group_size": 32, "bits": 4, "mode": "mxfp4"})", "with MLX,"},
      {CompressedTensors(R"("type": "int", "num_bits": 8)"), "compressed-tensors in INT8,"},
      {CompressedTensors(R"("type": "float", "num_bits": 4)"), "compressed-tensors in FP4,"},
      {CompressedTensors(R"("type": "float")", R"("transform_config": {"u": 1},)"),
       "with transforms,"},
      {R"({"quant_method": "fp8", "weight_block_size": [128, 0]})",
       "is not two numbers of at least 1"},
      {R"({"quant_method": "fp8", "weight_block_size": 128})", "is not two numbers of at least 1"},
      {"7", "is not an object"}};
  for (const auto& [settings, part] : cases) {
    const HubConfig config =
        HubConfig::Parse("c", fmt::format(R"({{"quantization_config": {}}})", settings)).value();
    ReadFolderWeights(config);
    EXPECT_TRUE(Says(config.status(), part));
  }
}

}  // namespace
}  // namespace kvasir
