#include "base/lru_cache.h"

#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

std::string KeysOf(const LruCache<char, int>& cache) {
  std::string keys;
  for (const auto& entry : cache.entries()) keys += entry.key;
  return keys;
}

TEST(LruCache, FindingAndReplacingProtectAnEntryFromEviction) {
  LruCache<char, int> cache(/*max_count=*/3);
  for (const char key : {'a', 'b', 'c'}) cache.Put(key, 1);
  EXPECT_EQ(*cache.Find('a'), 1);
  cache.Put('b', 2);
  cache.Put('d', 3);
  EXPECT_EQ(KeysOf(cache), "dba");
  EXPECT_EQ(cache.Find('c'), nullptr);
  EXPECT_EQ(*cache.Find('b'), 2);
}

TEST(LruCache, AValueEvictsAsManyAsItNeedsUnlessItCannotFit) {
  LruCache<char, int> cache(SIZE_MAX, /*max_bytes=*/100);
  for (const char key : {'a', 'b', 'c', 'c'}) cache.Put(key, 0, 30);
  cache.Put('x', 0, 101);
  EXPECT_EQ(KeysOf(cache), "cba");
  cache.Put('d', 0, 70);
  EXPECT_EQ(KeysOf(cache), "dc");
  EXPECT_EQ(cache.bytes(), 100u);
}

TEST(LruCache, ErasesOnlyTheMatchingKeys) {
  LruCache<char, int> cache(/*max_count=*/9);
  for (const char key : {'a', 'b', 'c', 'd'}) cache.Put(key, 0, 10);
  cache.Erase('x');
  cache.EraseIf([](char key) { return key != 'c'; });
  EXPECT_EQ(KeysOf(cache), "c");
  EXPECT_EQ(cache.Find('a'), nullptr);
  EXPECT_EQ(cache.bytes(), 10u);
}

}  // namespace
}  // namespace kvasir
