// The interpreter against Python's jinja2: expected outputs are written by
// tools/template_oracle.py.
#include "text/chat/chat_template.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "text/chat/chat_for_test.h"

namespace kvasir {
namespace {

using Json = nlohmann::ordered_json;

std::filesystem::path TestData(const std::string& name) {
  return std::filesystem::path(KVASIR_TESTDATA_DIR) / name;
}

Json ReadJsonFile(const std::string& name) { return Json::parse(ReadFile(TestData(name))); }

ChatInput InputOf(const Json& conversation) {
  ChatInput input = EmptyInput();
  input.messages = ValueOf(conversation["messages"]);
  if (conversation.contains("tools")) input.tools = ValueOf(conversation["tools"]);
  if (conversation.contains("variables")) input.variables = ValueOf(conversation["variables"]);
  input.add_generation_prompt = conversation.value("add_generation_prompt", true);
  input.adapt_tools = false;  // As apply_chat_template.
  return input;
}

StatusOr<TracedText> RenderSource(const std::string& source, const ChatInput& input) {
  KV_ASSIGN_OR_RETURN(const ChatTemplate parsed, ChatTemplate::Parse(source, "<s>", "</s>"));
  return parsed.Render(input);
}

std::string Text(const StatusOr<TracedText>& prompt) {
  return prompt.ok() ? prompt->bytes() : "error: " + std::string(MessageOf(prompt.status()));
}

std::string ErrorOf(const std::string& source, const ChatInput& input = EmptyInput()) {
  const StatusOr<TracedText> prompt = RenderSource(source, input);
  return prompt.ok() ? "no error: " + prompt->bytes() : std::string(MessageOf(prompt.status()));
}

TEST(ChatTemplateOracle, ExpressionsEqualJinja2) {
  const Json cases = ReadJsonFile("template_expressions.json");
  ChatInput input = EmptyInput();
  input.variables = jinja::ParseJson(ReadFile(TestData("template_context.json"))).value();
  ASSERT_GE(cases.size(), 1856u);
  size_t equal = 0;
  for (const Json& entry : cases) {
    const std::string source = entry[0];
    const StatusOr<TracedText> prompt = RenderSource(source, input);
    if (!entry[1].is_string()) {
      EXPECT_FALSE(prompt.ok()) << source << "\nrendered instead of failing: " << Text(prompt);
      equal += prompt.ok() ? 0 : 1;
      continue;
    }
    const std::string expected = entry[1];
    EXPECT_EQ(Text(prompt), expected) << source;
    equal += prompt.ok() && prompt->bytes() == expected ? 1 : 0;
    if (prompt.ok()) prompt->CheckInvariants();
  }
  std::printf("expressions equal to jinja2: %zu of %zu\n", equal, cases.size());
}

// Renders every conversation with each NAME.jinja in `folder`, and compares the prompts with those in
// NAME.json. Returns how many were compared.
size_t CompareConversations(const std::filesystem::path& folder) {
  const Json conversations = ReadJsonFile("conversations.json");
  size_t compared = 0;
  for (const auto& entry : std::filesystem::directory_iterator(folder)) {
    std::filesystem::path path = entry.path();
    if (path.extension() != ".jinja") continue;
    SCOPED_TRACE(path.string());
    const StatusOr<ChatTemplate> parsed = ChatTemplate::Parse(ReadFile(path), "<s>", "</s>");
    const Json expected = Json::parse(ReadFile(path.replace_extension(".json")));
    for (const Json& conversation : conversations) {
      const std::string name = conversation["name"];
      SCOPED_TRACE(name);
      const StatusOr<TracedText> prompt =
          parsed.ok() ? parsed->Render(InputOf(conversation)) : parsed.status();
      ++compared;
      const Json& wanted = expected.at(name);  // If it is missing, run tools/template_oracle.py.
      if (wanted.is_null()) {
        EXPECT_FALSE(prompt.ok()) << Text(prompt);
      } else if (wanted.is_object()) {
        EXPECT_THAT(Text(prompt), testing::EndsWith("the template refuses: " +
                                                    wanted["raises"].get<std::string>()));
      } else {
        EXPECT_EQ(Text(prompt), wanted.get<std::string>());
      }
      if (prompt.ok()) prompt->CheckInvariants();
    }
  }
  std::printf("template renderings compared with jinja2: %zu\n", compared);
  return compared;
}

TEST(ChatTemplateOracle, ConversationsEqualJinja2) {
  EXPECT_GE(CompareConversations(TestData("templates")), 13u * 32u);
  // The templates of published models are not ours to keep. docs/dev/TESTING.md says how to try them.
  if (const char* const folder = std::getenv("KVASIR_TEST_TEMPLATES")) {
    EXPECT_GT(CompareConversations(folder), 0u);
  }
}

TEST(ChatTemplateErrors, NameLineAndConstruct) {
  EXPECT_EQ(ErrorOf("a\n{% for x in y %}"), "line 2: 'for' without 'endfor'");
  EXPECT_EQ(ErrorOf("{% if a %}\n{% endfor %}"),
            "line 2: unexpected 'endfor' inside the 'if' of line 1");
  EXPECT_THAT(ErrorOf("\n\n{{ 'x' | foo }}"),
              testing::StartsWith("line 3: unknown filter 'foo' (known: abs, "));
  EXPECT_THAT(ErrorOf("{{ 'x' | urlize }}"), testing::HasSubstr("unknown filter 'urlize'"));
  EXPECT_THAT(ErrorOf("{{ 'x'.encode() }}"),
              testing::StartsWith("line 1: 'str' has no attribute 'encode' (known: capitalize, "));
  EXPECT_EQ(ErrorOf("{{ '{:d}'.format('1') }}"),
            "line 1: format(): the format 'd' does not fit str");
  EXPECT_THAT(ErrorOf("{{ 1 is bar }}"),
              testing::StartsWith("line 1: unknown test 'bar' (known: "));
  EXPECT_THAT(ErrorOf("{% frob %}"),
              testing::StartsWith("line 1: unknown tag 'frob' (known: if, for"));
  for (const char* tag : {"include 'x'", "import 'x' as y", "from 'x' import y", "extends 'x'"}) {
    EXPECT_THAT(ErrorOf(fmt::format("a\n{{% {} %}}", tag)),
                testing::HasSubstr("needs a second template; a chat template is one text"));
  }
  EXPECT_EQ(ErrorOf("\n{{ foo.bar }}"), "line 2: 'foo' is undefined");
  EXPECT_EQ(ErrorOf("{{ messages.a.b }}"), "line 1: 'list object' has no element 'a'");
  EXPECT_EQ(ErrorOf("{{ 'a' + 1 }}"), "line 1: unsupported operand types for +: 'str' and 'int'");
  EXPECT_EQ(ErrorOf("{{ 'abc"), "line 1: a string ' is never closed");
  EXPECT_EQ(ErrorOf("{{ 1 \n"), "line 1: a tag '{{' is never closed with '}}'");
  EXPECT_EQ(ErrorOf("{{ (1] }}"), "line 1: unexpected ']', expected ')'");
  EXPECT_EQ(ErrorOf("{{ a b }}"), "line 1: unexpected 'b', expected '}}'");
  EXPECT_EQ(ErrorOf("\n{{ raise_exception('no ' ~ 'way') }}"),
            "line 2: the template refuses: no way");
  EXPECT_EQ(ErrorOf("{% macro m(a) %}{{ a.x.y }}{% endmacro %}\n{{ m(5) }}"),
            "line 1: 'int' has no attribute 'x'");
  EXPECT_EQ(ErrorOf("{{ [].append(1) }}"),
            "line 1: 'append' would change the list, which templates cannot do");
  EXPECT_EQ(ErrorOf("\xff"), "the template is not valid UTF-8");
}

TEST(ChatTemplateErrors, BadInputIsNamed) {
  ChatInput input = EmptyInput();
  const auto with_messages = [&](const char* json) {
    input.messages = jinja::ParseJson(json).value();
    return ErrorOf("x", input);
  };
  EXPECT_EQ(with_messages("{}"), "messages: must be an array, not an object");
  EXPECT_EQ(with_messages("null"), "messages: must be an array, not null");
  EXPECT_EQ(with_messages("\"x\""), "messages: must be an array, not a string");
  EXPECT_EQ(with_messages("true"), "messages: must be an array, not a boolean");
  EXPECT_EQ(with_messages("[1]"), "messages[0]: must be an object, not a number");
  EXPECT_EQ(with_messages(R"([{"role": "user"}, {"content": "x"}])"),
            "messages[1]: has no \"role\"");
  EXPECT_EQ(with_messages(R"([{"role": 5}])"), "messages[0].role: must be a string, not a number");
  input = EmptyInput();
  input.tools = ValueOf(Json::object());
  EXPECT_EQ(ErrorOf("x", input), "tools: must be an array, not an object");
  input = EmptyInput();
  input.variables = ValueOf(Json::array());
  EXPECT_EQ(ErrorOf("x", input), "template variables: must be an object, not an array");
  input = EmptyInput();
  input.now.reset();
  EXPECT_EQ(ErrorOf("{{ strftime_now('%Y') }}", input),
            "line 1: strftime_now(): the caller gave no time");
}

TEST(ChatTemplateLimits, TimeMemoryAndDepthAreBounded) {
  using testing::HasSubstr;
  EXPECT_THAT(ErrorOf("{{ 'x' * 10 ** 9 * 100 }}"), HasSubstr("line 1:"));
  EXPECT_THAT(ErrorOf("{{ [1] * 10 ** 10 }}"), HasSubstr("line 1:"));
  EXPECT_THAT(ErrorOf("{{ range(10 ** 12) }}"), HasSubstr("a range is limited to 100000 items"));
  EXPECT_THAT(
      ErrorOf("{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}"),
      HasSubstr("more than"));
  EXPECT_THAT(ErrorOf("{% set ns = namespace(s='x') %}{% for i in range(99) %}"
                      "{% set ns.s = ns.s ~ ns.s %}{% endfor %}"),
              HasSubstr("MiB of values"));
  EXPECT_THAT(ErrorOf("{% set ns = namespace(l=[1]) %}{% for i in range(999) %}"
                      "{% set ns.l = [ns.l, ns.l] %}{% endfor %}{{ ns.l }}"),
              HasSubstr("a list is too large or nested more than 100 levels deep"));
  EXPECT_THAT(ErrorOf("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}"),
              HasSubstr("nested more than 100 deep"));
  EXPECT_THAT(ErrorOf("{% for i in [1] recursive %}{{ loop([1]) }}{% endfor %}"),
              HasSubstr("nested more than 100 deep"));
  EXPECT_THAT(ErrorOf("{{ " + std::string(5000, '(') + "1" + std::string(5000, ')') + " }}"),
              HasSubstr("nested more than 200 levels deep"));
  EXPECT_THAT(ErrorOf("{{ " + std::string(5000, '-') + "1 }}"),
              HasSubstr("nested more than 200 levels"));
  std::string sum = "{{ 1";
  for (int i = 0; i < 5000; ++i) sum += " + 1";
  EXPECT_THAT(ErrorOf(sum + " }}"), HasSubstr("nested more than 200 levels deep"));
  std::string blocks;
  for (int i = 0; i < 5000; ++i) blocks += "{% if true %}";
  EXPECT_THAT(ErrorOf(blocks), HasSubstr("blocks are nested more than 200 levels deep"));
  ChatInput input = EmptyInput();
  const auto parsed = ChatTemplate::Parse("{% for i in range(1000) %}0123456789{% endfor %}");
  ASSERT_TRUE(parsed.ok());
  ChatTemplateLimits limits;
  limits.output_bytes = 5000;
  EXPECT_EQ(parsed->Render(input, limits).status().code(), StatusCode::kResourceExhausted);
  limits.output_bytes = 10000;
  EXPECT_TRUE(parsed->Render(input, limits).ok());
  limits.steps = 1000;
  EXPECT_EQ(parsed->Render(input, limits).status().code(), StatusCode::kResourceExhausted);
}

// Values may hold each other in cycles; the address sanitizer's leak check judges this test.
TEST(ChatTemplateLimits, CyclesAndLongChainsAreFreed) {
  const char* source =
      "{% set ns = namespace() %}{% set ns.me = ns %}{% set ns.list = [ns] %}"
      "{% set c = cycler(1, 2) %}{% set ns.c = c %}"
      "{% macro m() %}{{ m is defined }}{% endmacro %}{% set ns.m = m %}"
      "{% for i in range(30000) %}{% set ns.next = namespace(prev=ns.next) %}{% endfor %}"
      "{% for i in range(30000) %}{% set prev = ns.f %}{% macro g() %}{{ prev() }}{% endmacro %}"
      "{% set ns.f = g %}{% endfor %}"
      "{% for i in range(30000) %}{% for x in [ns.loop] %}{% set ns.loop = loop %}"
      "{% set y = loop.changed(loop) %}{% endfor %}{% endfor %}"
      "{% for i in range(30000) %}{% set ns.lazy = ns.lazy | map('default', ns) %}{% endfor %}"
      "{{ m() }}";
  EXPECT_EQ(Text(RenderSource(source, EmptyInput())), "True");
}

TEST(ChatTemplate, ManyMessagesRenderInLinearTime) {
  Json messages = Json::array();
  for (int i = 0; i < 2000; ++i) {
    messages.push_back({{"role", i % 2 == 0 ? "user" : "assistant"},
                        {"content", std::string(500, static_cast<char>('a' + i % 26))}});
  }
  ChatInput input = EmptyInput();
  input.messages = ValueOf(messages);
  for (const char* name : {"tagged_thoughts", "bare_calls", "two_speakers", "listed_calls"}) {
    const auto parsed =
        ChatTemplate::Parse(ReadFile(TestData("templates") / (std::string(name) + ".jinja")));
    ASSERT_TRUE(parsed.ok());
    const StatusOr<TracedText> prompt = parsed->Render(input);
    ASSERT_TRUE(prompt.ok()) << name << ": " << MessageOf(prompt.status());
    EXPECT_GT(prompt->bytes().size(), 1'000'000u);
  }
}

TEST(ChatTemplate, ReadsTimes) {
  const auto time = ParseIsoTime("2026-01-02T03:04:05");
  ASSERT_TRUE(time.ok());
  EXPECT_EQ(time->tm_year, 126);
  EXPECT_EQ(time->tm_hour, 3);
  EXPECT_EQ(time->tm_wday, 5);  // A Friday.
  EXPECT_TRUE(ParseIsoTime("2024-02-29").ok());
  for (const char* bad : {"", "2026", "2026-13-01", "2026-02-30", "2026-01-02T25:00:00", "x",
                          "2026-01-02T03:04", "2026-01-02T03:04:05Z"}) {
    EXPECT_FALSE(ParseIsoTime(bad).ok()) << bad;
  }
}

TEST(ChatTemplate, OnlyCharactersOfNamesBecomeAPartOfOne) {
  EXPECT_EQ(Text(RenderSource("{% for\u00a0ü\u2003in\u3000['\u00a0']%}{{ ü\u00a0}}{% endfor %}",
                              EmptyInput())),
            "\u00a0");
  EXPECT_EQ(ErrorOf("{{ m[‘role’] }}"), "line 1: unexpected character '‘' in a tag");
  EXPECT_EQ(ErrorOf("{{ messages\u200b }}"), R"(line 1: unexpected character '\u200b' in a tag)");
}

}  // namespace
}  // namespace kvasir
