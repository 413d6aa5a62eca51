#include "text/tokenizer/bpe_merge.h"

#include <gtest/gtest.h>

#include <map>
#include <string>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

// The priority of each text that two neighbours may become.
using MergePriorities = std::map<std::string, uint32_t>;

// The definition: looks at all pairs for each merge.
std::vector<std::string> MergeSlowly(const std::string& word, const MergePriorities& priorities) {
  std::vector<std::string> symbols;
  for (const char c : word) symbols.emplace_back(1, c);
  while (true) {
    size_t best = 0;
    uint32_t best_priority = UINT32_MAX;
    for (size_t i = 1; i < symbols.size(); ++i) {
      const auto found = priorities.find(symbols[i - 1] + symbols[i]);
      if (found == priorities.end() || found->second >= best_priority) continue;
      best = i;
      best_priority = found->second;
    }
    if (best == 0) return symbols;
    symbols[best - 1] += symbols[best];
    symbols.erase(symbols.begin() + static_cast<ptrdiff_t>(best));
  }
}

std::vector<std::string> MergeWith(BpeMerge& merge, const std::string& word,
                                   const MergePriorities& priorities) {
  std::vector<std::string> symbols;
  merge.Run(
      word.size(),
      [](uint32_t) {
        return MergeSymbol{0, 1};
      },
      [&](MergeSymbol, MergeSymbol, uint32_t offset, uint32_t length, MergeCandidate* candidate) {
        const auto found = priorities.find(word.substr(offset, length));
        if (found != priorities.end()) *candidate = {found->second, 0};
        return found != priorities.end();
      },
      [&](MergeSymbol symbol, uint32_t at) { symbols.push_back(word.substr(at, symbol.length)); });
  return symbols;
}

TEST(BpeMerge, WindowsOfAnySizeGiveTheResultOfTheDefinition) {
  for (uint64_t seed = 0; seed < 300; ++seed) {
    uint64_t counter = seed << 32;
    const auto below = [&counter](uint32_t end) {
      return static_cast<uint32_t>(Mix64(++counter) % end);
    };
    const auto text = [&below](size_t size) {
      std::string letters;
      while (letters.size() < size) letters += static_cast<char>('a' + below(3));
      return letters;
    };
    MergePriorities priorities;
    for (int i = 0; i < 60; ++i) priorities[text(2 + below(4))] = below(20);
    const std::string word = text(80);
    const std::vector<std::string> expected = MergeSlowly(word, priorities);
    for (const uint32_t window : {1u, 2u, 7u, 30u, 80u}) {
      BpeMerge merge({}, window);
      ASSERT_EQ(MergeWith(merge, word, priorities), expected) << seed << " " << window;
    }
  }
}

TEST(BpeMerge, ALastLetterMayChangeEverySymbolBeforeIt) {
  std::string word;
  MergePriorities priorities;
  for (char c = 'A'; c <= 'z'; ++c) {
    word += c;
    priorities[{c, static_cast<char>(c + 1)}] = static_cast<uint32_t>('z' - c);
    BpeMerge merge({}, 3);
    ASSERT_EQ(MergeWith(merge, word, priorities), MergeSlowly(word, priorities)) << word;
  }
}

TEST(BpeMerge, ALongWordNeedsNoLargerHeapAndCanBeStopped) {
  const MergePriorities priorities = {{"aa", 0}, {"aaaa", 1}};
  const std::string word(40'000, 'a');
  BpeMerge merge({}, 100);
  EXPECT_EQ(MergeWith(merge, word, priorities), std::vector<std::string>(10'000, "aaaa"));
  EXPECT_LT(merge.heap_capacity(), 1000u);

  int checks = 0;
  BpeMerge stopped([&checks] { return ++checks == 3; }, 100);
  EXPECT_TRUE(MergeWith(stopped, word, priorities).empty());
  EXPECT_LT(stopped.heap_operations(), 1000u);
}

}  // namespace
}  // namespace kvasir
