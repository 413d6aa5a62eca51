#include "door/api_keys.h"

#include <gtest/gtest.h>

#include <string>

#include "wire/fields.h"
#include "wire/identity.h"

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

// Routers up to 0.11.0 pass a client's X-Kvasir-Group on, but remove its X-Kvasir-Key.
TEST(ApiKeys, AGroupThatAnOlderRouterHasPassedOnDoesNotCount) {
  HttpRequest request = RoutedForKeyGroup("");
  request.headers.Add(kKeyGroupField, "team");
  EXPECT_EQ(ApiKeys({{.key = "router"}}).KeyGroupOf(0, request).salt, "");
}

TEST(ApiKeys, AGroupKeepsItsPinsWhenTheListChanges) {
  ApiKeys keys({{.key = "ann", .key_group = "team"}, {.key = "ben", .key_group = "team"}});
  const uint32_t owner = keys.KeyGroupOf(0, HttpRequest()).pin_owner;
  EXPECT_GT(owner, 1U);
  EXPECT_EQ(keys.owner_count(), 3U);
  keys.Replace(
      {{.key = "new"}, {.key = "ben", .key_group = "team"}, {.key = "ann", .key_group = "other"}});
  EXPECT_EQ(keys.KeyGroupOf(1, HttpRequest()).pin_owner, owner);
  EXPECT_NE(keys.KeyGroupOf(0, HttpRequest()).pin_owner, owner);
  EXPECT_EQ(keys.owner_count(), 5U);
}

}  // namespace
}  // namespace kvasir
