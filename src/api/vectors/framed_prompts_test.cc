#include "api/vectors/framed_prompts.h"

#include <fmt/format.h>
#include <gtest/gtest.h>

#include <optional>
#include <string>
#include <utility>

#include "engine/fake_engine_for_test.h"

namespace kvasir {
namespace {

// The tokenizer asks its StopCheck after every few kilobytes, so the questions count its work.
TEST(FramedPrompts, ALongQueryIsTokenizedOnceWhereverItStands) {
  ManualClock clock;
  const FakeEngine letters({}, clock);
  const std::string query(100'000, 'q');
  for (const auto& [before, after] : {std::pair(1, 0), std::pair(0, 1), std::pair(1, 1)}) {
    ServedModel model;
    model.text = &letters.text();
    model.context_tokens = 300'000;
    model.chat_template.emplace(
        ChatTemplate::Parse(
            fmt::format("{{# 'query' 'document' #}}x{{{{ messages[0].content * {} }}}}"
                        "{{{{ messages[1].content }}}}{{{{ messages[0].content * {} }}}}z",
                        before, after))
            .value());
    int questions = 0;
    const auto count = [&questions] {
      ++questions;
      return false;
    };
    const FramedPrompts prompts =
        FramedPrompts::ForRanking(model, query, std::nullopt, count).value();
    const int for_query = questions;
    const auto framed = prompts.For("document", TextLimit(model, {}, {}), 0).value();
    EXPECT_LT(4 * (questions - for_query), for_query) << before << after;
    EXPECT_TRUE(framed.prompt.tokens ==
                FakeEngine::Tokens(fmt::format("x{}document{}z", before == 1 ? query : "",
                                               after == 1 ? query : "")));
  }
}

}  // namespace
}  // namespace kvasir
