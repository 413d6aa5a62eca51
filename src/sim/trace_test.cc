#include "sim/trace.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

// "seconds input output [ids]" of each request, or the error.
std::string TraceAsText(const std::string& text, TraceNeeds needs = TraceNeeds::kAll) {
  const StatusOr<std::vector<TraceEntry>> trace = ParseTrace(text, "t", 512, needs);
  if (!trace.ok()) return std::string(MessageOf(trace.status()));
  std::string shown;
  for (const TraceEntry& entry : *trace) {
    shown += fmt::format("{:.6f} {} {} [", entry.start_s, entry.input_tokens, entry.output_tokens);
    for (const uint64_t id : entry.blocks) shown += fmt::format(" {}", id);
    shown += " ] ";
  }
  return shown;
}

constexpr const char* kTwoRequests = "0.000000 1200 10 [ 0 1 2 ] 61.500000 30 0 [ 3 ] ";

std::string WithTimes(const std::string& first, const std::string& second) {
  return fmt::format("TIMESTAMP,ContextTokens,GeneratedTokens\n\"{}\",1200,10\n\"{}\",30,0\n",
                     first, second);
}

TEST(Trace, EveryFormOfATraceGivesTheSameRequests) {
  for (
      const char* text : {
          R"({"timestamp": 500, "input_length": 1200, "output_length": 10, "hash_ids": [0, 1, 2]}
              {"timestamp": 62000, "input_length": 30, "output_length": 0, "hash_ids": [3]})",
          R"({"timestamp": 0.0, "input_length": 1200.0, "output_length": 10.0, "hash_ids": [0.0, 1, 2]}
              {"timestamp": 6.15e4, "input_length": 3e1, "output_length": 0.0, "hash_ids": [3]})",
          R"(# No ids, other spellings, not in order.
              {"TimeStamp": "2024-01-01T00:01:01.5Z", "inputLength": 30, "completion_tokens": 0}
              {"TimeStamp": "2024-01-01T00:00:00Z", "inputLength": 1200, "completion_tokens": 10})",
          R"([{"timestamp": 0, "input_length": 1200, "output_length": 10},
               {"timestamp": 61500, "input_length": 30, "output_length": 0}])",
          "timestamp,input_length,output_length,hash_ids\n0,1200,10,\"[0, 1, 2]\"\n61500,30,0,3",
          "sep=;\nLoad of May;;\n;;\nOutput Tokens;Input Tokens;Timestamp\n10;1 "
          "200;0,0\n;;\n0;30,0;61500",
          "\ttimestamp\tinput_length\toutput_length\n0\t0\t1200\t10\t\n1\t61500\t30\t0",
          "timestamp  input_length  output_length\n    0  1200  10\n61500    30   0",
          "\"timestamp\", \"note\", input_length, output_length\n0, \"a \"\"b\"\", c\", \"1,200\", "
          "10\n"
          "timestamp,note,input_length,output_length\n61500,,30,0",
      }) {
    // Ids that Kvasir makes up follow the order of the file.
    EXPECT_THAT(TraceAsText(text),
                testing::AnyOf(kTwoRequests, "0.000000 1200 10 [ 1 2 3 ] 61.500000 30 0 [ 0 ] "))
        << text;
  }
}

TEST(Trace, EveryFormOfADateGivesTheSameTimes) {
  for (const auto& [first, second] : {
           std::pair{"2023-11-16 18:15:46.6805900", "2023-11-16 18:16:48.1805900"},
           {"2024-05-10 23:59:00+00:00", "2024-05-11 02:00:01.500000+02:00"},
           {"2024-02-29T23:59:00Z", "2024-03-01T00:00:01.5Z"},
           {"2023/11/16 18:15", "2023/11/16 18:16:01.5 UTC"},
           {"31.12.2023 23:59:00", "01.01.2024 00:00:01,5"},
           {"11/16/2023 11:59:00 AM", "11/16/2023 12:00:01.5 PM"},
           {"12/11/2023 23:59", "13/11/2023 0:00:01.5"},
           {"01/02/2024 10:00", "01/02/2024 10:01:01.5"},
           {"Nov 16, 2023 18:15:00", "16-Nov-2023 18:16:01.5"},
           {"1700158546.25", "1700158607.75"},
           {"1700158546250", "1700158607750"},
       }) {
    EXPECT_EQ(TraceAsText(WithTimes(first, second)), kTwoRequests) << first;
  }
}

TEST(Trace, WhatCouldBeMisreadIsRefusedWithItsLine) {
  const std::string names = "timestamp;input_length;output_length\n0;5;5\n";
  for (const auto& [text, says] : {
           std::pair<std::string, const char*>{WithTimes("01/02/2024 10:00", "01/03/2024 10:00"),
                                               "t:3: the day or the month could come first"},
           {WithTimes("13/02/2024 10:00", "02/13/2024 10:00"), "t:3: \"timestamp\" must be"},
           {WithTimes("15:46.7", "15:47.1"),
            "t:2: \"timestamp\" must be a number, is string \"15:46"},
           {WithTimes("16/11/23 10:00", "17/11/23 10:00"), "t:2: \"timestamp\" must be"},
           {WithTimes("45246.76", "45246.77"), "t:2: TIMESTAMP: the unit of 45246.76 is unknown"},
           {names + "2024-01-01 10:00;5;5", "t:3: \"timestamp\" is a date in some lines"},
           {names + "1;1.000;5", "t:3: input_length: 1.000 is ambiguous"},
           {names + "1.500;5;5", "t:3: timestamp: 1.500 is ambiguous"},
           {names + "1;5,5;5", "t:3: \"input_length\" must be a count of tokens"},
           {names + "1;N/A;5", "t:3: input_length: 'N/A' is not a number"},
           {names + "#DIV/0!;5;5", "t:3: \"timestamp\" must be a number"},
           {"Title\n{\"timestamp\": 0, \"input_length\": 5}", "t:1: not JSON"},
           {"```\n{\"timestamp\": NaN}\n```", "t:2: not JSON (column 15"},
           {names + "1;5", "t:3: output_length: the cell is empty"},
           {names + "1;5;5;7", "t:3: has 4 cells for 3 columns"},
           {names + "1;\"5;5", "t:3: a quote is not closed"},
           {"input_length,hash_ids,timestamp,output_length\n5,1.23457E+11,0,1", "t:2: hash_ids[0]"},
           {"0,1200,10\n", "t:1: not JSON, and not a table"},
       }) {
    EXPECT_THAT(TraceAsText(text), testing::HasSubstr(says)) << text;
  }
}

TEST(Trace, LengthsAloneAreEnoughForCountingBlocks) {
  EXPECT_EQ(TraceAsText("ContextTokens\n513\n1\n", TraceNeeds::kBlocks),
            "0.000000 513 0 [ 0 1 ] 0.000000 1 0 [ 2 ] ");
}

TEST(Trace, UnixTimeAndBailiansTimestampsCountSeconds) {
  const auto check = [](const char* name, const char* first, const char* second,
                        const char* other = "note") {
    constexpr std::string_view kRow =
        R"({{"{}": {}, "input_length": {}, "output_length": {}, "{}": -1}})"
        "\n";
    EXPECT_EQ(TraceAsText(fmt::format(kRow, name, first, 1200, 10, other) +
                          fmt::format(kRow, name, second, 30, 0, other)),
              kTwoRequests);
    EXPECT_EQ(TraceAsText(fmt::format("{},input_length,output_length,{}\n{},1200,10,-1\n{},30,0,-1",
                                      name, other, first, second)),
              kTwoRequests);
  };
  check("timestamp", "1767225600.25", "1767225661.75");
  check("timestamp", "0", "61.5", "parent_chat_id");
  check("timestamp", "1767225600000", "1767225661500");
  check("timestamp", "999999000", "1000060500");
  check("timestamp", "3999999000", "4000060500");
  check("timestamp_ms", "1767225600", "1767287100");
  check("timestamp_ms", "0", "61500", "parent_chat_id");
}

}  // namespace
}  // namespace kvasir
