#include "engine/stores/store_client.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "model/testing/fake_runner.h"

namespace kvasir {
namespace {

// The test decides when its copies end, and whether it fails.
class HeldCopiesRunner final : public FakeModelRunner {
 public:
  HeldCopiesRunner() : FakeModelRunner(Options()) {}

  void ReadKv(uint32_t /*group*/, BlockId /*block*/, std::span<std::byte> /*to*/) override {
    ++unfinished_count;
  }
  size_t UnfinishedKvCopies() override { return unfinished_count; }
  bool has_failed() const override { return is_broken; }

  size_t unfinished_count = 0;
  bool is_broken = false;
};

class OfferCountingStore final : public BlockStore {
 public:
  Kind kind() const override { return Kind::kRemote; }
  void Find(StoreFind /*find*/) override {}
  void Load(StoreLoad /*load*/) override {}
  void Offer(StoreOffer offer) override { offered.push_back(offer.index); }
  void Poll(StoreReplies* /*replies*/) override {}
  void DropRoot(const BlockHash& /*root*/) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

  std::vector<uint32_t> offered;
};

TEST(StoreClient, OffersABlockWhenItsOwnCopyHasEndedAndNeverBefore) {
  constexpr size_t kPieceBytes = 1 << 16;
  HeldCopiesRunner runner;
  OfferCountingStore store;
  {
    StoreClient client({&store}, *BlockBuffers::Create(kPieceBytes, 64 * kPieceBytes), runner);
    for (uint32_t index = 0; index < 3; ++index) {
      BlockHash name;
      name.bytes[0] = static_cast<uint8_t>(index);
      StoreCommands commands;
      commands.copies_out.push_back({{name, 0}, BlockId{index}, /*stores=*/1});
      commands.offers.push_back({0, BlockHash(), BlockHash(), name, index});
      client.CarryOut(commands);
    }
    EXPECT_TRUE(store.offered.empty());
    runner.unfinished_count = 1;
    client.Collect();
    EXPECT_EQ(store.offered, (std::vector<uint32_t>{0, 1}));
    runner.is_broken = true;
  }
  EXPECT_EQ(store.offered, (std::vector<uint32_t>{0, 1}));
}

}  // namespace
}  // namespace kvasir
