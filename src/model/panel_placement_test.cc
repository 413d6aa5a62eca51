// tests/numa shows where the pages really lie, in an emulated machine with two nodes.
#include "model/panel_placement.h"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <memory>
#include <vector>

#include "model/hybrid_for_test.h"

namespace kvasir {
namespace {

// The first node is too small for a worker.
std::unique_ptr<WorkerTeam> TeamOnThreeNodes() {
  return *WorkerTeam::Create(3, {{0, {}, {0, 1, 9}}, {0, {}, {1, 6, 9}}, {0, {}, {6, 9, 9}}});
}

TEST(PanelPlacement, EveryPageOfAMatrixIsAllocatedBeforeItIsWritten) {
  PackedMatrix matrix;
  matrix.format = WeightFormat::kF32;
  matrix.rows = 1200;
  matrix.cols = 1024;
  const HugeBuffer buffer = *HugeBuffer::Allocate(PackedBytes(matrix));
  matrix.bytes = buffer.data();
  const auto team = TeamOnThreeNodes();
  PanelPlacement placement(buffer.bytes(), *team);
  placement.Add(matrix);
  placement.Apply();
  std::vector<unsigned char> resident(buffer.size() / static_cast<size_t>(::getpagesize()));
  ASSERT_EQ(::mincore(buffer.data(), buffer.size(), resident.data()), 0);
  EXPECT_EQ(std::ranges::count(resident, 0), 0);
}

TEST(PanelPlacement, PlacedWeightsHaveTheSameBytes) {
  const auto team = TeamOnThreeNodes();
  for (const bool fused : {false, true}) {
    const Experts experts = {
        .routing = {6, 2}, .width = 64, .fused_gate_up = fused, .shared_width = 96};
    const RandomHybrid model(experts, WeightFormat::kQ8_0, 128);
    const Weights placed = *Weights::Load(model.file(), model.config(), *team, {});
    EXPECT_TRUE(std::ranges::equal(placed.bytes(), model.weights().bytes()));
    // Experts that stay on the disk are left out.
    const size_t bytes = placed.packed_bytes() - placed.expert_bytes();
    EXPECT_EQ(Weights::Allocate(model.file(), model.config(), *team, bytes, LowBits::kWide)->size(),
              bytes);
  }
}

}  // namespace
}  // namespace kvasir
