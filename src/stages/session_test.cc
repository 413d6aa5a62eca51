#include "stages/session.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "stages/stages_for_test.h"

namespace kvasir {
namespace {

// Every kind of message that a server may send.
std::vector<stages::Packet> ValidSession(const StagedModel& model, const KvLayout& layout,
                                         LayerRange layers, Rng& rng) {
  const auto ids = [](std::initializer_list<uint32_t> numbers) {
    std::vector<BlockId> blocks;
    for (const uint32_t number : numbers) blocks.push_back(BlockId{number});
    return blocks;
  };
  const auto rows = [&](uint32_t count) {
    return RandomFloats(rng, count * model.config.d_model, 1);
  };
  const uint32_t groups = layout.group_count(), last_group = layout.stored_group_count() - 1;
  const stages::Sequence prompt = {
      0, 48, 47, {groups, ids({0, 1, 2})}, SequenceId{0}, 0, 0, kNoBlock, ids({0, 1}), 0};
  const stages::Sequence next = {
      48, 1, 0, {groups, ids({0, 1, 2, 3})}, SequenceId{0}, 1, 32, BlockId{1}, ids({1}), 0};
  const stages::Sequence other = {
      32,         9,        2, {groups, ids({0, 1, 4})}, SequenceId{1}, 0, 16,
      BlockId{0}, ids({2}), 1, {{4, 6, 3}, {30, 8, 2}}};
  const size_t slice_bytes =
      KvSlicer(model.config, layout, layers).Of({last_group, BlockId{1}}).bytes;
  return {{stages::Hello{0, 0}},
          {stages::Load{layers}},
          {stages::Allocate{KvTypesName(layout.types), std::vector<uint32_t>(groups, 6),
                            layout.has_states() ? 4u : 0u, 3, 64, 2, 16}},
          {stages::Step{{prompt}}, rows(48)},
          {stages::Copy{{{KvCopy::What::kBlock, last_group, 0, 3},
                         {KvCopy::What::kNewestKeys, 0, 0, 1},
                         {KvCopy::What::kNewestInputs, 0, 0, 1}}}},
          {stages::Read{{last_group, BlockId{2}}}},
          // As floats, such bytes include infinities and NaN.
          {stages::Write{{last_group, BlockId{1}}},
           std::string(slice_bytes, static_cast<char>(rng.Next()))},
          {stages::Step{{next, other}}, rows(10)}};
}

TEST(StageMessages, ListsThatWouldSwellInMemoryAreRefused) {
  stages::Step step;
  step.sequences.resize(stages::kMaxSequences);
  step.sequences[0].blocks.resize(kMaxKvGroups);
  EXPECT_TRUE(stages::Decode(stages::Encode(step)).has_value());
  step.sequences[0].blocks.emplace_back();
  EXPECT_FALSE(stages::Decode(stages::Encode(step)).has_value());
  step.sequences.assign(stages::kMaxSequences + 1, {});
  EXPECT_FALSE(stages::Decode(stages::Encode(step)).has_value());
}

// False if the packet is no message any more.
bool Mutate(stages::Packet& packet, Rng& rng) {
  std::string head = stages::Encode(packet.message);
  const size_t at = rng.Below(head.size());
  switch (rng.Below(8)) {
    case 0:
      packet.payload.resize(rng.Below(packet.payload.size() + 9));
      break;
    case 1:
      for (char& byte : packet.payload) byte = static_cast<char>(rng.Next());
      break;
    case 2:
      head.resize(at);
      break;
    case 3:
      std::fill_n(&head[at], std::min<size_t>(4, head.size() - at), '\xFF');
      break;
    case 4:
      head[at] = static_cast<char>(rng.Next());
      break;
    default:
      head[at] = static_cast<char>(head[at] + rng.Between(-2, 2));
  }
  const std::optional<stages::Message> message = stages::Decode(head);
  if (message.has_value()) packet.message = *message;
  return message.has_value();
}

// The judge is that the process goes on, also under the sanitizers.
TEST(StageSessionProperty, SurvivesAnyChangeOfItsMessages) {
  WorkerTeam team(1);
  const std::vector<StagedModel> models = StagedModels();
  int refused_count = 0;
  for (const uint64_t seed : TestSeeds(1500)) {
    SCOPED_TRACE(seed);
    Rng rng(seed);
    const StagedModel& model = models[rng.Below(models.size())];
    const uint32_t count = model.config.layer_count();
    const LayerRange layers = rng.Below(2) == 0 ? LayerRange{1, 2} : LayerRange{count - 2, count};
    std::vector<stages::Packet> packets =
        ValidSession(model, model.layouts[rng.Below(model.layouts.size())], layers, rng);
    // Steps have most of the fields.
    const size_t changed = rng.Below(2) == 0 ? packets.size() - 1 : rng.Below(packets.size());
    if (rng.Below(20) == 0) packets[changed] = packets[rng.Below(packets.size())];
    if (!Mutate(packets[changed], rng)) continue;
    StageSession session(model.MachineWith(team));
    for (size_t i = 0; i < packets.size(); ++i) {
      const Status status = session.Handle(packets[i]).status();
      if (status.ok()) continue;
      ASSERT_GE(i, changed) << status;
      ++refused_count;
      break;
    }
  }
  EXPECT_GT(refused_count, 0);
}

TEST(StageSession, RefusesAPlanThatExceedsItsMemory) {
  WorkerTeam team(1);
  Rng rng(1);
  const StagedModel model = StagedModels()[0];
  std::vector<stages::Packet> packets = ValidSession(model, model.layouts[0], {1, 3}, rng);
  std::get<stages::Allocate>(packets[2].message).block_counts = {1 << 20};
  StageSession session(model.MachineWith(team));
  ASSERT_TRUE(session.Handle(packets[0]).ok());
  ASSERT_TRUE(session.Handle(packets[1]).ok());
  EXPECT_THAT(std::string(MessageOf(session.Handle(packets[2]).status())),
              testing::HasSubstr("but has only 64 MiB; lower the server's --kv-memory"));
}

}  // namespace
}  // namespace kvasir
