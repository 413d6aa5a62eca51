// Keys that share a root: each shares the tokens before its member mark, and learns nothing of what
// lies behind another's.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <array>
#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <vector>

#include "kv/cache_for_test.h"

namespace kvasir {
namespace {

class MembersTest : public ::testing::Test {
 protected:
  // The mark lies in the middle of the third block.
  static constexpr uint32_t kSharedTokens = 40;
  static constexpr KvPinTerms kTerms = {.until = 1000};

  static KvCache::Options OptionsOfCache() {
    KvCache::Options options;
    options.layout.groups.push_back(KvGroup{{0}, 1, 16, 0});
    options.block_counts = {64};
    options.max_sequences = 4;
    options.max_sequence_tokens = 1000;
    return options;
  }

  static std::vector<TokenId> ChatTokens(const std::vector<TokenId>& own) {
    return Join(Prompt(1, kSharedTokens), own);
  }

  // Valid as long as the test runs.
  KvPrompt Chat(const BlockHash& member, const std::vector<TokenId>& own) {
    Kept& kept = kept_.emplace_back();
    kept.tokens = ChatTokens(own);
    kept.marks = {{kSharedTokens, member, KvMark::Kind::kMember}};
    kept.names = HashBlocks(kRoot, kept.tokens, 16, kept.marks);
    return {kRoot, kept.tokens, kept.names, {}, kept.marks};
  }

  SequenceId Compute(const KvPrompt& prompt) {
    const SequenceId id = cache_->Open(prompt).value_or(SequenceId());
    EXPECT_TRUE(cache_.Compute(id, {prompt.tokens.begin(), prompt.tokens.end()}));
    return id;
  }

  std::vector<BlockHash> ListedFor(const BlockHash& member) {
    std::array<KvCachedEntry, 64> entries;
    const KvPage page = cache_->listing().List(member, {}, entries, kRoot);
    std::vector<BlockHash> names;
    for (const KvCachedEntry& entry : std::span(entries).first(page.count))
      names.push_back(entry.hash);
    return names;
  }

  // Alice's chat ends with its sixth block.
  void SetUp() override { cache_->Close(Compute(Chat(alice_, secret_))); }
  void TearDown() override { cache_->CheckInvariants(); }

  struct Kept {
    std::vector<TokenId> tokens;
    std::vector<KvMark> marks;
    std::vector<BlockHash> names;
  };

  const BlockHash alice_ = DigestOfText("alice");
  const BlockHash bob_ = DigestOfText("bob");
  const std::vector<TokenId> secret_ = Prompt(2, 56);
  CheckedCache cache_{OptionsOfCache()};
  std::deque<Kept> kept_;
};

TEST_F(MembersTest, AHitEndsAtTheMarkEvenIfTheSameTextFollows) {
  EXPECT_EQ(cache_->MatchTokens(Chat(bob_, secret_)), kSharedTokens);
  EXPECT_EQ(cache_->MatchTokens(Chat(alice_, secret_)), kSharedTokens + 55);
  // Nor does it help to declare the guess a part of the system prompt.
  EXPECT_EQ(cache_.Match(ChatTokens(secret_)), kSharedTokens);
}

TEST_F(MembersTest, ADivergenceShowsNoTokenBehindAnotherMembersMark) {
  EXPECT_FALSE(cache_->DivergedAt(Chat(bob_, Prompt(3, 30))).has_value());
  for (const uint32_t at : {30U, 36U}) {
    const KvPrompt other_system = cache_.Named(Join(Prompt(1, at), Prompt(3, 30)));
    const KvDivergence found = cache_->DivergedAt(other_system).value_or(KvDivergence());
    EXPECT_EQ(found.at, at);
    EXPECT_EQ(found.cached_count, kSharedTokens - at);
  }
  const KvPrompt edited = Chat(alice_, Join(Prompt(2, 20), Prompt(3, 30)));
  EXPECT_EQ(cache_->DivergedAt(edited).value_or(KvDivergence()).at, kSharedTokens + 20);
}

TEST_F(MembersTest, DraftTokensComeOnlyFromTheMembersOwnChats) {
  std::array<TokenId, 4> drafted{};
  const SequenceId guess = Compute(Chat(bob_, Prompt(2, 3)));
  EXPECT_EQ(cache_->Continuation(guess, {}, drafted), 0U);
  const SequenceId again = Compute(Chat(alice_, Prompt(2, 10)));
  EXPECT_EQ(cache_->Continuation(again, {}, drafted), 4U);
  EXPECT_EQ(drafted[0], secret_[10]);
}

TEST_F(MembersTest, APinOfTheSharedPartKeepsNoMembersText) {
  EXPECT_EQ(cache_->pins().Pin(Chat(bob_, secret_), kTerms).tokens, 32U);
  EXPECT_EQ(cache_->EvictAll(), 4U);
  EXPECT_TRUE(cache_->pins().Unpin(Chat(alice_, Prompt(3, 5))).has_value());
}

TEST_F(MembersTest, UnpinningConfirmsNoGuessAtAnotherMembersText) {
  const BlockHash marked_block = Chat(alice_, secret_).names[2];
  ASSERT_EQ(cache_->pins().Pin(kRoot, marked_block, kTerms).outcome, KvPinOutcome::kPinned);
  EXPECT_EQ(cache_->pins().Unpin(Chat(bob_, Prompt(2, 1))), std::nullopt);
  EXPECT_EQ(cache_->pins().Unpin(Chat(alice_, secret_)), marked_block);
}

TEST_F(MembersTest, AListHasOtherMembersBlocksOnlyWhereAPinEnds) {
  const std::span<const BlockHash> names = Chat(alice_, secret_).names;
  EXPECT_THAT(ListedFor(alice_), ::testing::UnorderedElementsAreArray(names.begin(), names.end()));
  EXPECT_THAT(ListedFor(bob_), ::testing::UnorderedElementsAre(names[0], names[1]));
  ASSERT_EQ(cache_->pins().Pin(kRoot, names[4], kTerms).outcome, KvPinOutcome::kPinned);
  EXPECT_THAT(ListedFor(bob_),
              ::testing::UnorderedElementsAre(names[0], names[1], VeiledName(names[4])));
}

TEST_F(MembersTest, ALeafWithARightGuessStaysWhenTheOtherMemberAsks) {
  const std::vector<TokenId> guess = ChatTokens(Prompt(4, 3));
  cache_->Close(Compute(cache_.Named(guess)));
  const std::vector<BlockHash> before = ListedFor(bob_);
  cache_->Close(Compute(Chat(alice_, Prompt(4, 30))));
  EXPECT_EQ(ListedFor(bob_), before);
}

}  // namespace
}  // namespace kvasir
