#include "door/savings.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdint>
#include <nlohmann/json.hpp>
#include <string>

#include "door/request_log.h"

namespace kvasir {
namespace {

EndedRequest EndedAt(uint64_t at_ms, uint32_t tenant = 0, const std::string& client = "") {
  return {.tenant = tenant,
          .client = client,
          .id = "r" + std::to_string(at_ms),
          .ended_at_ms = at_ms,
          .model = "tiny",
          .path = "/v1/completions",
          .user_agent = "curl/8",
          .status = 200,
          .savings = {1, 100, 60, 1, 20, 3, 7, 250}};
}

Json ShownBy(const SavingsBook& book, uint32_t tenant = 0, const std::string& client = "") {
  Json list;
  book.Show(tenant, client, &list);
  return list;
}

TEST(SavingsBook, TheTotalHasAllRequestsAndTheListTheNewest) {
  SavingsBook book;
  for (uint64_t i = 1; i <= 50; ++i) book.Add(EndedAt(i));
  Json list = ShownBy(book);
  EXPECT_EQ(DumpJson(list["total"]),
            R"({"requests":50,"prompt_tokens":5000,"cached_tokens":3000,"host_tokens":50,)"
            R"("disk_tokens":1000,"remote_tokens":150,"generated_tokens":350,"saved_ms":12500})");
  ASSERT_EQ(list["recent"].size(), 20U);
  EXPECT_EQ(DumpJson(list["recent"].front()),
            R"({"id":"r50","ended_at_ms":50,"model":"tiny","path":"/v1/completions",)"
            R"("user_agent":"curl/8","status":200,"prompt_tokens":100,"cached_tokens":60,)"
            R"("host_tokens":1,"disk_tokens":20,"remote_tokens":3,"generated_tokens":7,)"
            R"("saved_ms":250})");
  EXPECT_EQ(TextMember(list["recent"].back(), "id"), "r31");
}

TEST(SavingsBook, AKeyNeitherSeesNorDisplacesAnother) {
  SavingsBook book;
  book.Add(EndedAt(1, 1));
  const std::string before = DumpJson(ShownBy(book, 1));
  for (uint64_t i = 0; i < SavingsBook::kMaxClients + 5; ++i) {
    book.Add(EndedAt(i, 2, std::to_string(i)));
    book.Add(EndedAt(i, 2, "busy"));
  }
  EXPECT_EQ(DumpJson(ShownBy(book, 1)), before);
  const std::string empty = DumpJson(ShownBy(SavingsBook()));
  EXPECT_EQ(DumpJson(ShownBy(book, 0)), empty);
  EXPECT_EQ(DumpJson(ShownBy(book, 1, "busy")), empty);
  // Only the six clients that have been idle for the longest time have made room.
  EXPECT_EQ(DumpJson(ShownBy(book, 2, "5")), empty);
  EXPECT_EQ(ReadSavings(ShownBy(book, 2, "6")["total"]).requests, 1U);
  EXPECT_EQ(ReadSavings(ShownBy(book, 2, "busy")["total"]).requests, SavingsBook::kMaxClients + 5);
  PrometheusText metrics;
  book.AppendMetrics("x", &metrics);
  EXPECT_THAT(metrics.Take(), ::testing::HasSubstr("\nx_forgotten_clients_total 6\n"));
}

TEST(SavingsBook, ThePagesRequestsCountAndAreNotListed) {
  SavingsBook book;
  EndedRequest request = EndedAt(1);
  request.id = "page-1";
  book.Add(request);
  EXPECT_EQ(ReadSavings(ShownBy(book)["total"]).prompt_tokens, 100U);
  EXPECT_TRUE(ShownBy(book)["recent"].empty());
}

TEST(EndedRequest, AParentShowsWhatItsChildWouldHaveShown) {
  EndedRequest request = EndedAt(1'800'000'000'000, 7, std::string(64, 'a'));
  request.id = std::string(128, '"');
  request.model = request.user_agent = std::string(5000, '\x01');
  const std::string message = FormatEndedRequest(request);
  EXPECT_LT(message.size(), 4000U);
  SavingsBook child;
  SavingsBook parent;
  child.Add(request);
  parent.Add(ReadEndedRequest(message));
  Json list = ShownBy(parent, 7, request.client);
  EXPECT_EQ(DumpJson(list), DumpJson(ShownBy(child, 7, request.client)));
  EXPECT_EQ(TextMember(list["recent"][0], "user_agent").size(), SavingsBook::kMaxTextBytes);
}

TEST(JoinSavings, SumsTheTotalsAndKeepsTheNewestRequests) {
  SavingsBook even;
  SavingsBook odd;
  for (uint64_t i = 1; i <= 30; ++i) (i % 2 == 0 ? even : odd).Add(EndedAt(i));
  Json joined = ShownBy(SavingsBook());
  JoinSavings(ShownBy(even), "server", "even", &joined);
  JoinSavings(ShownBy(odd), "server", "odd", &joined);
  for (const char* other : {"[]", R"({"data":[]})", R"({"total":3,"recent":"x"})",
                            R"({"total":{"prompt_tokens":-1},"recent":[1,{"ended_at_ms":"x"}]})"}) {
    JoinSavings(ReadJson(other), "server", "other", &joined);
  }
  EXPECT_EQ(ReadSavings(joined["total"]).prompt_tokens, 3000U);
  ASSERT_EQ(joined["recent"].size(), 20U);
  for (size_t i = 0; i < 20; ++i) {
    EXPECT_EQ(TextMember(joined["recent"][i], "id"), "r" + std::to_string(30 - i));
    EXPECT_EQ(TextMember(joined["recent"][i], "server"), i % 2 == 0 ? "even" : "odd");
  }
}

TEST(DescribeSavings, NamesOnlyWhatApplies) {
  EXPECT_EQ(DescribeSavings({2, 972, 908, 0, 432, 0, 57, 40'210}),
            "93 % of 972 prompt tokens reused, 432 from disk, about 40 s saved");
  EXPECT_EQ(DescribeSavings({1, 1000, 999, 5, 0, 7, 0, 12}),
            "99 % of 1000 prompt tokens reused, 5 from host memory, 7 from another machine, about "
            "12 ms saved");
  EXPECT_EQ(DescribeSavings({1, 1, 0, 0, 0, 0, 0, 0}), "0 % of 1 prompt token reused");
}

TEST(SavingsInTheLog, TheLineNamesTheTiersAndTheTime) {
  RequestRecord record;
  GenerationRecord& generation = record.generation.emplace();
  generation.summary.prompt_tokens = 517;
  generation.summary.cached_tokens = 476;
  generation.summary.stored_tokens.disk = 432;
  generation.saved_us = 2'140'000;
  EXPECT_THAT(
      FormatShortRecord(record),
      ::testing::EndsWith(
          "517 prompt tokens (476 cached: 44 from memory, 432 from disk, about 2.1 s saved)"));
  EXPECT_THAT(FormatRecord(record, false), ::testing::HasSubstr(" saved_ms=2140.0 "));
  generation.summary.cached_tokens = 400;  // A continued answer has those of its first attempt.
  EXPECT_THAT(FormatShortRecord(record), ::testing::HasSubstr("(400 cached: 400 from disk, about"));
}

}  // namespace
}  // namespace kvasir
