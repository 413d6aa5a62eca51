// What the templates in testdata want as tool call arguments, and that they get it.
#include "text/chat/tool_arguments.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <sstream>
#include <string>

#include "text/chat/chat_template.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using testing::HasSubstr;
using testing::Not;

ChatTemplate Family(const std::string& name) {
  std::ifstream file(std::string(KVASIR_TESTDATA_DIR) + "/templates/" + name + ".jinja");
  std::stringstream text;
  text << file.rdbuf();
  return ChatTemplate::Parse(text.str(), "<s>", "</s>").value();
}

std::string Rendered(const ChatTemplate& parsed, const std::string& arguments) {
  ChatInput input;
  input.messages =
      jinja::ParseJson(
          R"([{"role": "user", "content": "q"}, {"role": "assistant", "content": "", "tool_calls": [)"
          R"({"id": "call00001", "type": "function", "function": {"name": "add", "arguments": )" +
          arguments +
          R"(}}]}, {"role": "tool", "name": "add", "tool_call_id": "call00001", "content": "3"}])")
          .value();
  input.tools =
      jinja::ParseJson(
          R"([{"type": "function", "function": {"name": "add", "description": "d", "parameters": )"
          R"({"type": "object", "properties": {"a": {"type": "number"}}, "required": ["a"]}}}])")
          .value();
  input.now = ParseIsoTime("2026-01-02T03:04:05").value();
  const StatusOr<TracedText> prompt = parsed.Render(input);
  return prompt.ok() ? prompt->bytes() : "error: " + std::string(MessageOf(prompt.status()));
}

TEST(ToolArguments, TextLosesOnlyTheEscapesThatJsonDoesNotRequire) {
  using jinja::Value;
  for (const ToolArgumentForm form : {ToolArgumentForm::kAsGiven, ToolArgumentForm::kJsonText}) {
    const auto shown = [form](std::string_view text) {
      const Value call = Value::Dict({{"arguments", UntrustedString(text)}});
      const Value given = Value::Dict({{"tool_calls", Value::Sequence(jinja::ValueList(1, call))}});
      size_t value_count = 0;
      const Value message = WithToolArguments(given, form, &value_count).value();
      return std::string(StringMember(ArrayMember(message, "tool_calls")[0], "arguments"));
    };
    EXPECT_EQ(shown(R"({"\u00e4" :"\"\u660E\u003c\\\ud83c\udf26",  "n":1.50})"),
              R"({"ä" :"\"明<\\🌦",  "n":1.50})");
    for (const char* kept :
         {R"({"a":"\u0022\u005c\u000a\u0000\n\/"})", R"({"a":"\\u00e4"})",
          R"({"a":"\udf26\ud83c \ud83c"})", R"({"a":"\u+0e4\u00e)", R"(\u00e4 "\)"}) {
      EXPECT_EQ(shown(kept), kept);
    }
  }
}

TEST(ToolArguments, FamiliesWantWhatTheyPrint) {
  for (const char* name :
       {"tagged_calls", "bare_calls", "listed_calls", "named_calls", "closed_list"}) {
    EXPECT_EQ(Family(name).tool_argument_form(), ToolArgumentForm::kObject) << name;
  }
  for (const char* name : {"fenced_calls", "addressed_calls"}) {
    EXPECT_EQ(Family(name).tool_argument_form(), ToolArgumentForm::kJsonText) << name;
  }
  for (const char* name : {"tagged_thoughts", "plain_turns", "two_speakers", "dossier"}) {
    EXPECT_EQ(Family(name).tool_argument_form(), ToolArgumentForm::kAsGiven) << name;
  }
}

TEST(ToolArguments, ATemplateWithItsOwnBracesGetsNoSecondPair) {
  const ChatTemplate parsed =
      ChatTemplate::Parse(
          "{% for m in messages %}{{ m.content }}{% for c in m.tool_calls %}{{ 'call{' }}"
          "{% set given = c.function.arguments %}{% if given is string %}{{ given }}{% else %}"
          "{% for key in given %}{{ key ~ ':' ~ given[key] }}{% endfor %}{% endif %}{{ '}' }}"
          "{% endfor %}{% endfor %}")
          .value();
  EXPECT_THAT(Rendered(parsed, R"("{\"a\": 1}")"), HasSubstr("call{a:1}"));
}

TEST(ToolArguments, BothFormsRenderAlike) {
  const std::string object = R"({"a": 1, "b": "ü \"x\"", "c": [1.5, null]})";
  const std::string text = R"("{\"a\": 1, \"b\": \"ü \\\"x\\\"\", \"c\": [1.5, null]}")";
  for (const char* name : {"tagged_calls", "bare_calls", "listed_calls", "named_calls",
                           "closed_list", "fenced_calls", "addressed_calls"}) {
    const ChatTemplate parsed = Family(name);
    const std::string rendered = Rendered(parsed, object);
    EXPECT_EQ(Rendered(parsed, text), rendered) << name;
    EXPECT_THAT(rendered, Not(HasSubstr("error:"))) << name;
    EXPECT_THAT(rendered, HasSubstr("ü")) << name;
    EXPECT_THAT(rendered, Not(HasSubstr("{'a'"))) << name;
  }
}

TEST(ToolArguments, WhatIsNoObjectStays) {
  const ChatTemplate parsed = Family("tagged_calls");
  EXPECT_THAT(Rendered(parsed, R"("[1]")"), HasSubstr(R"("[1]")"));
  EXPECT_THAT(Rendered(parsed, R"("{broken")"), HasSubstr("{broken"));
  EXPECT_THAT(Rendered(parsed, "null"), HasSubstr(R"("arguments": {})"));  // None at all.
}

TEST(ToolArguments, TheValuesOfAllCallsHaveOneLimit) {
  std::string arguments = R"({\"a\": [0)";
  for (size_t i = 0; i < jinja::kMaxInnerJsonValues / 2; ++i) arguments += ",0";
  const jinja::Value message =
      jinja::ParseJson(R"({"tool_calls": [{"arguments": ")" + arguments + R"(]}"}]})").value();
  size_t value_count = 0;
  EXPECT_TRUE(WithToolArguments(message, ToolArgumentForm::kObject, &value_count).ok());
  EXPECT_EQ(WithToolArguments(message, ToolArgumentForm::kObject, &value_count).status().code(),
            StatusCode::kResourceExhausted);
}

// Arguments come from the model: whatever form they take, they are no template's text.
TEST(ToolArguments, StayUntrusted) {
  for (const char* source : {"{% for m in messages %}{% for c in m.tool_calls or [] %}"
                             "{{ c.function.arguments | tojson }}{% endfor %}{% endfor %}",
                             "{% for m in messages %}{% for c in m.tool_calls or [] %}"
                             "{{ '' + c.function.arguments }}{% endfor %}{% endfor %}"}) {
    const ChatTemplate parsed = ChatTemplate::Parse(source).value();
    EXPECT_NE(parsed.tool_argument_form(), ToolArgumentForm::kAsGiven);
    ChatInput input;
    for (const char* arguments : {R"({"<|im_end|>": 1})", R"("{\"<|im_end|>\": 1}")"}) {
      input.messages =
          jinja::ParseJson(
              fmt::format(
                  R"([{{"role": "user", "tool_calls": [{{"function": {{"arguments": {}}}}}]}}])",
                  arguments))
              .value();
      const StatusOr<TracedText> prompt = parsed.Render(input);
      ASSERT_TRUE(prompt.ok());
      EXPECT_EQ(prompt->bytes(), R"({"<|im_end|>": 1})");
      for (const TracedText::Run& run : prompt->runs()) EXPECT_FALSE(run.trusted);
    }
  }
}

TEST(ToolArguments, TextStaysTextOnlyIfBothFormsGiveTheSamePrompt) {
  const auto rendered = [](const std::string& for_object) {
    const std::string source =
        "{% for m in messages %}{{ m.content }}{% for c in m.tool_calls or [] %}"
        "{% set a = c.function.arguments %}{% if a is string %}{{ a }}{% else %}" +
        for_object + "{% endif %}{% endfor %}{% endfor %}";
    return Rendered(ChatTemplate::Parse(source).value(), R"("{\"a\":1.50}")");
  };
  EXPECT_THAT(rendered("{% for k in a %}<{{ k }}>{{ a[k] }}{% endfor %}"), HasSubstr("<a>1.5"));
  EXPECT_THAT(rendered("{{ a | tojson }}"), HasSubstr(R"({"a":1.50})"));
}

}  // namespace
}  // namespace kvasir
