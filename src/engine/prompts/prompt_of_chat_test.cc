#include "engine/prompts/prompt_of_chat.h"

#include <gtest/gtest.h>

#include <array>
#include <cmath>
#include <string>
#include <tuple>
#include <utility>

#include "engine/letters_for_test.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

class PromptOfChatTest : public ::testing::Test {
 protected:
  // A message is the first letter of its role, its content and one control token. The idle loop
  // asks the chat's stop check many times, which shows how often the template has run.
  static ChatTemplate EndingWith(const std::string& header) {
    return ChatTemplate::Parse(
               "{% for i in range(idle or 0) %}{{ '' }}{% endfor %}"
               "{% for m in messages %}{{ m.role[0] ~ m.content }}<|im_end|>{% endfor %}" +
               header)
        .value();
  }

  // Each letter of `roles` is a message with the content "xyz".
  static ChatInput ChatOf(std::string_view roles) {
    std::string list;
    for (const char role : roles) {
      list += fmt::format(R"({}{{"role": "{}", "content": "xyz"}})", list.empty() ? "" : ",",
                          role == 's'   ? "system"
                          : role == 'u' ? "user"
                                        : "assistant");
    }
    ChatInput chat;
    chat.messages = jinja::ParseJson("[" + list + "]").value();
    chat.adapt_tools = false;
    return chat;
  }

  int Renderings(const ChatTemplate& chat_template, std::string_view roles,
                 const PromptOptions& options) const {
    ChatInput chat = ChatOf(roles);
    chat.variables = jinja::ParseJson(R"({"idle": 50000})").value();
    double checks = 0;
    chat.stop = [&checks] { return ++checks < 0; };
    EXPECT_TRUE(chat_template.Render(chat).ok());
    const double checks_of_one = std::exchange(checks, 0);
    EXPECT_GE(checks_of_one, 10);
    EXPECT_TRUE(PromptOfChat(chat_template, *tokenizer_, chat, options).ok());
    return static_cast<int>(std::lround(checks / checks_of_one));
  }

  std::tuple<int, int, int> Places(const ChatTemplate& chat_template, const ChatInput& chat,
                                   bool continued = false) const {
    const PromptPlaces places =
        PromptOfChat(chat_template, *tokenizer_, chat, {continued, WantedPlaces::kAll})
            .value()
            .prompt.places;
    return {places.system_tokens, places.turn_tokens, places.header_tokens};
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  const ChatTemplate usual_ = EndingWith("{% if add_generation_prompt %}head{% endif %}");
};

TEST_F(PromptOfChatTest, AChatIsRenderedAgainOnlyForAPlaceThatIsWantedAndUnknown) {
  using enum WantedPlaces;
  EXPECT_EQ(Renderings(usual_, "suaua", {}), 1);
  EXPECT_EQ(Renderings(usual_, "u", {.places = kAll}), 1);
  EXPECT_EQ(Renderings(usual_, "su", {.places = kAll}), 2) << "and its system prompt";
  EXPECT_EQ(Renderings(usual_, "suau", {.places = kAll}), 3) << "and all before the question";
  EXPECT_EQ(Renderings(usual_, "suaua", {.places = kAll}), 4) << "and all before the last turn";
  EXPECT_EQ(Renderings(usual_, "suaua", {.places = kAll, .context_tokens = 20}), 1);
  const ChatTemplate short_form = EndingWith("{{ 'head' if add_generation_prompt and messages }}");
  EXPECT_EQ(Renderings(short_form, "u", {.places = kAll}), 1);
}

TEST_F(PromptOfChatTest, PlacesAreWhereOtherPromptsLeaveThisOne) {
  EXPECT_EQ(Places(usual_, ChatOf("uau")), std::tuple(0, 15, 15));
  EXPECT_EQ(Places(usual_, ChatOf("suaua")), std::tuple(6, 20, 25));
  ChatInput begun = ChatOf("sua");
  begun.add_generation_prompt = false;
  EXPECT_EQ(Places(usual_, begun, /*continued=*/true), std::tuple(6, 10, 10));
}

TEST_F(PromptOfChatTest, TheQuestionAndTheMarksAreFoundAmongEqualTexts) {
  using enum TextMark::Side;
  const TextMark marks[] = {{kAfter, "xyz"}, {kAfter, "lost"}, {kBefore, "xyz"}, {kAfter, "head"}};
  const PromptPlaces places = PromptOfChat(usual_, *tokenizer_, ChatOf("suau"),
                                           {.places = WantedPlaces::kAll, .marks = marks})
                                  .value()
                                  .prompt.places;
  EXPECT_EQ(places.question_tokens, 16u);
  EXPECT_EQ(places.marks, (std::array<uint32_t, PromptPlaces::kMaxMarks>{16, 14}));
}

// Without add_generation_prompt, each of them still writes "he".
TEST_F(PromptOfChatTest, TheLastStatementIsNotAlwaysTheHeader) {
  for (const char* header : {
           "{% if add_generation_prompt %}head{% else %}hex{% endif %}",
           "{{ 'head' if add_generation_prompt else 'hex' }}",
           "{% if add_generation_prompt or true %}he{% endif %}",
           "{% if add_generation_prompt %}head{% endif %}he",
           ("{% if add_generation_prompt %}hea{% else %}he{% endif %}"
            "{{ 'd' if add_generation_prompt }}"),
       }) {
    EXPECT_EQ(Places(EndingWith(header), ChatOf("u")), std::tuple(0, 7, 7)) << header;
  }
}

TEST_F(PromptOfChatTest, AFarTooLongTextIsNotTokenized) {
  ChatInput chat = ChatOf("u");
  chat.messages = jinja::Value::Sequence(jinja::ValueList(200, chat.messages.items()[0]));
  const RenderedChat rendered =
      PromptOfChat(usual_, *tokenizer_, chat, {.context_tokens = 20}).value();
  EXPECT_GE(rendered.too_many_tokens.value_or(0), 20u);
  EXPECT_TRUE(rendered.prompt.tokens.empty());
}

}  // namespace
}  // namespace kvasir
