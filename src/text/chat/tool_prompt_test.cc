#include "text/chat/tool_prompt.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <string>

#include "text/chat/chat_for_test.h"

namespace kvasir {
namespace {

ChatTemplate TemplateOf(const std::string& family) {
  return ChatTemplate::Parse(
             ReadFile(std::string(KVASIR_TESTDATA_DIR) + "/templates/" + family + ".jinja"), "<s>",
             "</s>")
      .value();
}

// A question, two calls with their results, and the next answer.
std::string PromptOf(const ChatTemplate& parsed, bool with_system) {
  ChatInput input = EmptyInput();
  std::string system = R"({"role": "system", "content": "Be brief."}, )";
  input.messages =
      jinja::ParseJson(
          "[" + (with_system ? system : "") +
          R"({"role": "user", "content": "Weather?"}, {"role": "assistant", "content": "", )"
          R"("tool_calls": [{"id": "abcdefghi", "type": "function", "function": )"
          R"({"name": "get_weather", "arguments": "{\"city\": \"Oslo\"}"}}]}, )"
          R"({"role": "tool", "tool_call_id": "abcdefghi", "content": "21.5"}])")
          .value();
  input.tools =
      jinja::ParseJson(
          R"([{"type": "function", "function": {"name": "get_weather", "description": "Tells.", )"
          R"("parameters": {"type": "object", "properties": {"city": {"type": "string", )"
          R"("description": "Where?"}}, "required": ["city"]}}}])")
          .value();
  return parsed.Render(input).value().bytes();
}

TEST(ToolPrompt, EveryTemplateShowsToolsCallsAndResults) {
  for (const auto& entry : std::filesystem::directory_iterator(KVASIR_TESTDATA_DIR "/templates")) {
    if (entry.path().extension() != ".jinja") continue;
    const std::string family = entry.path().stem();
    // These two test the interpreter, and change all text that they show.
    if (family == "threads" || family == "generation_blocks") continue;
    const ChatTemplate parsed = TemplateOf(family);
    const std::string prompt = PromptOf(parsed, false);
    for (const char* part : {"get_weather", "Oslo", "21.5", "Weather?"}) {
      EXPECT_NE(prompt.find(part), std::string::npos) << family << " hides " << part << ":\n"
                                                      << prompt;
    }
  }
}

constexpr std::string_view kInstructions =
    R"(You can call these functions:
<tools>
{"type": "function", "function": {"name": "get_weather", "description": "Tells.", "parameters": {"type": "object", "properties": {"city": {"type": "string", "description": "Where?"}}, "required": ["city"]}}}
</tools>

To call a function, write its name and arguments as JSON between <tool_call> and </tool_call>:
<tool_call>
{"name": "function_name", "arguments": {"argument": "value"}}
</tool_call>

The next message has the result. If no function helps, answer without a call.)";

constexpr std::string_view kCall = R"(<tool_call>
{"name": "get_weather", "arguments": {"city": "Oslo"}}
</tool_call>)";

TEST(ToolPrompt, FunctionsJoinTheSystemMessage) {
  EXPECT_EQ(PromptOf(TemplateOf("plain_turns"), true),
            fmt::format("⟦system⟧Be brief.\n\n{}⟦/⟧\n⟦user⟧Weather?⟦/⟧\n⟦assistant⟧{}⟦/⟧\n"
                        "⟦tool⟧21.5⟦/⟧\n⟦assistant⟧",
                        kInstructions, kCall));
}

TEST(ToolPrompt, WithoutSystemMessagesFunctionsStandBeforeTheQuestion) {
  EXPECT_EQ(PromptOf(TemplateOf("two_speakers"), false),
            fmt::format("<s>«Q {}\n\nWeather?»\n«A {}»\n"
                        "«Q <tool_response>\n21.5\n</tool_response>»\n«A ",
                        kInstructions, kCall));
}

TEST(ToolPrompt, ResultsInARowBecomeOneMessage) {
  constexpr int kCount = 20'000;
  std::string messages, expected;
  for (int i = 0; i < kCount; ++i) {
    messages += fmt::format(R"({}{{"role": "tool", "content": "{}"}})", i == 0 ? "[" : ",", i);
    expected += fmt::format("{}<tool_response>\n{}\n</tool_response>", i == 0 ? "" : "\n", i);
  }
  ChatInput input = EmptyInput();
  input.messages = jinja::ParseJson(messages + "]").value();
  EXPECT_TRUE(TemplateOf("two_speakers").Render(input).value().bytes() ==
              "<s>«Q " + expected + "»\n«A ");
}

}  // namespace
}  // namespace kvasir
