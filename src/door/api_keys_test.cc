#include "door/api_keys.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "wire/fields.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

// A request from a router for one of its clients.
HttpRequest RoutedForKeyGroup(const std::string& key_group) {
  HttpRequest request;
  request.headers.Add(kClientField, FormatRouterClient("client", "name"));
  AddRouterKeyGroup(key_group, &request.headers);
  return request;
}

// A change here means that no saved KV of a group is found, or erased, any more.
TEST(ApiKeys, TheSaltOfAGroupStaysTheSame) {
  const ApiKeys keys({KeyEntry{.key = "abc", .key_group = "team"}});
  EXPECT_EQ(keys.KeyGroupOf(0, HttpRequest()).salt, "group team");
  // The SHA-256 of "abc" is the first example of FIPS 180.
  EXPECT_EQ(keys.KeyGroupOf(0, RoutedForKeyGroup("team")).salt,
            "group ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad/team");
}

TEST(ApiKeys, TheClientsOfARouterDoNotGetTheGroupOfItsKey) {
  const ApiKeys keys({KeyEntry{.key = "router", .key_group = "team"}});
  EXPECT_EQ(keys.KeyGroupOf(0, RoutedForKeyGroup("")).salt, "");
}

TEST(ApiKeys, AGroupKeepsItsPinsWhenTheListChanges) {
  ApiKeys keys({{.key = "ann", .key_group = "team"}, {.key = "ben", .key_group = "team"}});
  const uint32_t owner = keys.PinShareOf(0).owner;
  EXPECT_GT(owner, 1U);
  EXPECT_EQ(keys.PinShareOf(0).owner_count, 3U);
  EXPECT_EQ(keys.PinShareOf(0).share_count, 3U);
  keys.Replace(
      {{.key = "new"}, {.key = "ben", .key_group = "team"}, {.key = "ann", .key_group = "other"}});
  EXPECT_EQ(keys.PinShareOf(1).owner, owner);
  EXPECT_NE(keys.PinShareOf(0).owner, owner);
  EXPECT_EQ(keys.PinShareOf(1).owner_count, 5U);
  EXPECT_EQ(keys.PinShareOf(1).share_count, 2U);
}

HttpRequest SentWith(const std::string& key) {
  HttpRequest request;
  request.headers.Add("Authorization", "Bearer " + key);
  return request;
}

TEST(ApiKeys, AnIdTakesTheSecretsPlaceButDoesNotLogIn) {
  ApiKeys keys({{.key = "old"}});
  const std::string salt = keys.SaltOf(0, "s");
  keys.Replace({{.key = "other"}, {.key = "new", .id = "old"}});
  EXPECT_EQ(keys.Find(SentWith("new")), 0U);
  EXPECT_EQ(keys.Find(SentWith("old")), std::nullopt);
  EXPECT_EQ(ApiKeys({KeyEntry{.key = "new", .id = "old"}}).SaltOf(0, "s"), salt);
}

TEST(ApiKeys, ADisabledEntrySetsNothingInEitherOrder) {
  const KeyEntry old = {.key = "old", .role = KeyRole::kAdmin, .is_disabled = true};
  const KeyEntry renewed = {.key = "new", .min_priority = 5, .id = "old"};
  for (const auto& entries : {std::vector{old, renewed}, std::vector{renewed, old}}) {
    const ApiKeys keys(entries);
    const ApiKeys::Account account = keys.account(keys.Find(SentWith("new")).value());
    EXPECT_TRUE(account.has_working_key);
    EXPECT_EQ(account.role, KeyRole::kClient);
    EXPECT_EQ(account.min_priority, 5);
  }
  EXPECT_FALSE(ApiKeys({old}).account(0).has_working_key);
}

TEST(ApiKeys, OnlyARoutersKeyOrAnOpenServerIsBelievedAboutAGroup) {
  const ApiKeys keys(
      {{.key = "plain", .key_group = "own"}, {.key = "router", .role = KeyRole::kRouter}});
  EXPECT_FALSE(keys.PromptAccessOf(0, RoutedForKeyGroup("team")).Allows("team"));
  EXPECT_FALSE(keys.PromptAccessOf(0, RoutedForKeyGroup("team")).Allows("own"));
  EXPECT_TRUE(keys.PromptAccessOf(1, RoutedForKeyGroup("team")).Allows("team"));
  const ApiKeys open{std::vector<KeyEntry>()};
  EXPECT_TRUE(open.PromptAccessOf(0, RoutedForKeyGroup("team")).Allows("team"));
  EXPECT_FALSE(open.PromptAccessOf(0, RoutedForKeyGroup("")).Allows("team"));
}

}  // namespace
}  // namespace kvasir
