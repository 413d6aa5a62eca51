#include "hub/tensor_table.h"

#include <gtest/gtest.h>

#include <initializer_list>
#include <string>
#include <utility>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

// Matrices of 2 by 2 with these names.
std::vector<Safetensor> NamedTensors(TestTensors& tensors,
                                     std::initializer_list<const char*> names) {
  for (const char* name : names) tensors.AddCounting(name, {2, 2});
  return tensors.all();
}

TEST(TensorTable, RulesComeBeforeTheUsualNamesAndExpertsAreStacked) {
  TestTensors tensors;
  tensors.AddCounting("model.layers.0.self_attn.q_proj.weight", {4, 1});
  tensors.AddCounting("model.layers.0.self_attn.q_proj.bias", {4}, 10);
  tensors.AddCounting("model.language_model.layers.0.mlp.experts.1.up_proj.weight", {2, 1}, 2);
  tensors.AddCounting("language_model.model.layers.0.mlp.experts.0.up_proj.weight", {2, 1});
  tensors.Add("backbone.norm.weight", "BF16", {1}, {0x80, 0x3F});
  const std::vector<Safetensor> all = tensors.all();
  TensorTable table(all, 1);
  table.Layers("self_attn.q_proj", "attn_q", InterleavedPairs(4));
  const auto views = table.Finish().value();
  EXPECT_EQ(views.size(), 4u);
  EXPECT_EQ(ValuesOf(views.at("blk.0.attn_q.weight")), (Floats{0, 2, 1, 3}));
  EXPECT_EQ(ValuesOf(views.at("blk.0.attn_q.bias")), (Floats{10, 12, 11, 13}));
  EXPECT_EQ(ValuesOf(views.at("blk.0.ffn_up_exps.weight")), (Floats{0, 1, 2, 3}));
  EXPECT_TRUE(views.at("output_norm.weight").format() == WeightFormat::kF32);
}

TEST(TensorTable, Fp8TakesItsScalesAndLeavesThoseOfActivations) {
  for (const char* scales : {"weight_scale_inv", "weight_scale", "scale", "qscale_weight"}) {
    TestTensors tensors;
    const std::string module = "layers.0.mlp.experts.0.up_proj.";
    tensors.Add(module + "weight", "F8_E4M3", {1, 2}, {0x38, 0x40});
    tensors.AddFloats(module + scales, {}, {3});
    tensors.AddFloats(module + "activation_scale", {}, {5});
    tensors.AddFloats("layers.0.self_attn.k_scale", {}, {5});
    tensors.Add("layers.0.mlp.experts.1.up_proj.weight", "BF16", {1, 2}, {0x80, 0x3F, 0, 0x40});
    const std::vector<Safetensor> all = tensors.all();
    TensorTable table(all, 1);
    EXPECT_EQ(ValuesOf(table.Finish().value().at("blk.0.ffn_up_exps.weight")),
              (Floats{3, 6, 1, 2}));
    EXPECT_EQ(table.skipped_count(), 2u);
  }
}

TEST(TensorTable, NoTensorIsLostSilently) {
  const auto finish = [](TestTensors tensors, std::initializer_list<const char*> names) {
    const std::vector<Safetensor> all = NamedTensors(tensors, names);
    TensorTable table(all, 1);
    table.Model("odd", "odd.weight", InterleavedPairs(8));
    table.Model("head", "output");
    return table.Finish().status();
  };
  EXPECT_TRUE(finish({}, {"visual.a", "mtp.a", "layers.1.a", "layers.0.rotary_emb.inv_freq"}).ok());
  EXPECT_TRUE(Says(finish({}, {"layers.0.new"}), "'layers.0.new' is not supported"));
  EXPECT_TRUE(Says(finish({}, {"norm.weight", "model.norm.weight"}), "occurs twice"));
  EXPECT_TRUE(Says(finish({}, {"head.weight", "lm_head.weight"}), "the same role"));
  EXPECT_TRUE(Says(finish({}, {"odd"}), "'odd': its shape [2, 2] cannot be divided"));
  EXPECT_TRUE(Says(finish({}, {"head.weight", "head.weight_scale"}), "'head.weight_scale' is not"));
  EXPECT_TRUE(Says(finish({}, {"layers.0.mlp.experts.0.up_proj.weight",
                               "layers.0.mlp.experts.2.up_proj.weight"}),
                   "experts.1.up_proj.weight' is missing"));
  TestTensors fp8;
  fp8.Add("head.weight", "F8_E4M3", {1, 1}, {0});
  EXPECT_TRUE(Says(finish(std::move(fp8), {}), "its scales, 'head.weight_scale_inv', are missing"));
}

TEST(TensorTable, LayersForDraftsAreNotCounted) {
  TestTensors tensors;
  const std::vector<Safetensor> plain =
      NamedTensors(tensors, {"layers.9.a", "layers.10.a", "visual.layers.20.a"});
  EXPECT_EQ(TensorTable(plain, 3).StoredLayerCount(0), 11u);
  EXPECT_EQ(TensorTable(plain, 3).StoredLayerCount(1), 10u);
  EXPECT_EQ(TensorTable(plain, 3).StoredLayerCount(99), 0u);
  const std::vector<Safetensor> marked = NamedTensors(tensors, {"layers.10.eh_proj.weight"});
  EXPECT_EQ(TensorTable(marked, 3).StoredLayerCount(0), 10u);
  EXPECT_EQ(TensorTable(marked, 3).StoredLayerCount(3), 10u);
}

}  // namespace
}  // namespace kvasir
