#include "door/api_keys.h"

#include <gtest/gtest.h>

#include <string>

#include "wire/fields.h"
#include "wire/identity.h"

namespace kvasir {
namespace {

// A request from a router for one of its clients.
HttpRequest RoutedForGroup(const std::string& group) {
  HttpRequest request;
  request.headers.Add(kClientField, FormatRouterClient("client", "name"));
  AddRouterGroup(group, &request.headers);
  return request;
}

// A change here means that no saved KV of a group is found, or erased, any more.
TEST(ApiKeys, TheSaltOfAGroupStaysTheSame) {
  const ApiKeys keys({KeyEntry{.key = "abc", .group = "team"}});
  EXPECT_EQ(keys.GroupOf(0, HttpRequest()).salt, "group team");
  // The SHA-256 of "abc" is the first example of FIPS 180.
  EXPECT_EQ(keys.GroupOf(0, RoutedForGroup("team")).salt,
            "group ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad/team");
}

TEST(ApiKeys, TheClientsOfARouterDoNotGetTheGroupOfItsKey) {
  const ApiKeys keys({KeyEntry{.key = "router", .group = "team"}});
  EXPECT_EQ(keys.GroupOf(0, RoutedForGroup("")).salt, "");
}

// Routers up to 0.11.0 pass a client's X-Kvasir-Group on, but remove its X-Kvasir-Key.
TEST(ApiKeys, AGroupThatAnOlderRouterHasPassedOnDoesNotCount) {
  HttpRequest request = RoutedForGroup("");
  request.headers.Add(kGroupField, "team");
  EXPECT_EQ(ApiKeys({{.key = "router"}}).GroupOf(0, request).salt, "");
}

TEST(ApiKeys, AGroupKeepsItsPinsWhenTheListChanges) {
  ApiKeys keys({{.key = "ann", .group = "team"}, {.key = "ben", .group = "team"}});
  const uint32_t owner = keys.GroupOf(0, HttpRequest()).pin_owner;
  EXPECT_GT(owner, 1U);
  EXPECT_EQ(keys.owner_count(), 3U);
  keys.Replace({{.key = "new"}, {.key = "ben", .group = "team"}, {.key = "ann", .group = "other"}});
  EXPECT_EQ(keys.GroupOf(1, HttpRequest()).pin_owner, owner);
  EXPECT_NE(keys.GroupOf(0, HttpRequest()).pin_owner, owner);
  EXPECT_EQ(keys.owner_count(), 5U);
}

}  // namespace
}  // namespace kvasir
