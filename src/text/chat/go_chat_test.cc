// Chats under Go templates. The prompts are those of Ollama 0.24, which tests/ollama checks.
#include "text/chat/go_chat.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "text/chat/answer_parser.h"
#include "text/chat/begun_answer.h"
#include "text/chat/chat_for_test.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"
#include "text/chat/template_choice.h"

namespace kvasir {
namespace {

constexpr const char* kGoTurns = "[{{ .System }}|{{ .Prompt }}|{{ .Response }}]";
constexpr const char* kGoList =
    "{{ range .Messages }}<{{ .Role }}>{{ .Content }}</>{{ end }}<assistant>";
constexpr const char* kGoAgent =
    R"({{ if .Tools }}<kit>{{ .Tools }}</kit>{{ end }}{{ range .Messages }}<{{ .Role }}>)"
    R"({{ if and $.IsThinkSet .Thinking }}<ponder>{{ .Thinking }}</ponder>{{ end }}{{ .Content }})"
    R"({{ range .ToolCalls }}<use>{"tool": "{{ .Function.Name }}", "with": )"
    R"({{ .Function.Arguments }}}</use>{{ end }}<over>{{ end }}<assistant>)";
constexpr const char* kGoTideTool =
    R"([{"type": "function", "function": {"name": "tide", "parameters": {"type": "object",
    "properties": {"port": {"description": "A<B", "type": "string", "default": "x"},
    "day": {"type": ["integer", "null"]}}, "required": ["port"]}}}])";
constexpr const char* kGoTideChat =
    R"([{"role": "user", "content": "When?"}, {"role": "assistant", "content": "", "tool_calls":
    [{"function": {"name": "tide", "arguments": "{\"port\": \"Vik\", \"day\": 2.0}"}}]},
    {"role": "tool", "content": "At six."}])";

// A letter for the role of each message. Its content is that letter and its position.
ChatInput LetteredChat(std::string_view letters) {
  jinja::ValueList messages;
  for (const char letter : letters) {
    const char* const role = letter == 's' ? "system" : letter == 'u' ? "user" : "assistant";
    messages.push_back(jinja::Value::Dict(
        {{"role", UntrustedString(role)},
         {"content", UntrustedString(fmt::format("{}{}", letter, messages.size()))}}));
  }
  ChatInput chat = EmptyInput();
  chat.messages = jinja::Value::Sequence(std::move(messages));
  return chat;
}

ChatInput ChatOfJson(std::string_view messages, std::string_view tools = "null") {
  ChatInput chat = EmptyInput();
  chat.messages = jinja::ParseJson(messages).value();
  chat.tools = jinja::ParseJson(tools).value();
  return chat;
}

TracedText GoPrompt(const std::string& source, const ChatInput& chat) {
  return ChatTemplate::ParseGo(source).value().Render(chat).value();
}

std::string TrustedPartOf(const TracedText& text) {
  std::string trusted;
  for (size_t i = 0; i < text.size(); ++i) trusted.append(text.TrustedAt(i), text.view()[i]);
  return trusted;
}

TEST(GoChat, ATemplateWithoutMessagesRunsOnceForEachTurn) {
  EXPECT_EQ(GoPrompt(kGoTurns, LetteredChat("suauu")).view(), "[s0|u1|a2][|u3\n\nu4|");
  EXPECT_EQ(GoPrompt(kGoTurns, LetteredChat("usu")).view(), "[|u0|][s1|u2|");
  EXPECT_EQ(GoPrompt("Q {{ .Prompt }} A ", LetteredChat("uau")).view(), "Q u0 A a1Q u2 A ");
  EXPECT_EQ(
      GoPrompt("{{ .Prompt }}{{ if .Response }}<{{ .Response }}>{{ end }}.", LetteredChat("uau"))
          .view(),
      "u0<a1>.u2");
}

TEST(GoChat, ATemplateWithMessagesGetsThemJoinedByRole) {
  EXPECT_EQ(GoPrompt(std::string("{{ .System }}:") + kGoList, LetteredChat("suusu")).view(),
            "s0\n\ns3:<system>s0</><user>u1\n\nu2</><system>s3</><user>u4</><assistant>");
}

TEST(GoChat, AFinalAnswerIsContinuedAlsoIfTheTemplateClosesIt) {
  for (const auto& [source, prompt] :
       {std::pair(kGoTurns, "[|u0|a1"), {kGoList, "<user>u0</><assistant>a1"}}) {
    EXPECT_EQ(RenderBegun(ChatTemplate::ParseGo(source).value(), LetteredChat("ua"))->text.view(),
              prompt);
  }
}

TEST(GoChat, TextOfUsersStaysTextUnlessItIsTheWholePrompt) {
  EXPECT_EQ(TrustedPartOf(GoPrompt(kGoList, LetteredChat("u"))), "<user></><assistant>");
  EXPECT_EQ(TrustedPartOf(GoPrompt("{{ .Prompt }}", LetteredChat("u"))), "u0");
  EXPECT_EQ(TrustedPartOf(GoPrompt("{{ .Prompt }}", LetteredChat("uau"))), "");
  EXPECT_EQ(TrustedPartOf(GoPrompt("{{ .Prompt }}!", LetteredChat("u"))), "!");
}

TEST(GoChat, ATemplateCannotForgeTheMarkOfAnImage) {
  EXPECT_EQ(GoPrompt(R"({{ "\xff" }}{{ .Prompt }}{{ "\xff" }})", LetteredChat("u")).view(),
            "\uFFFDu0\uFFFD");
}

TEST(GoChat, ImagesStandInTheContent) {
  ChatInput chat = EmptyInput();
  chat.messages = jinja::Value::Sequence(
      {jinja::Value::Dict({{"role", UntrustedString("user")},
                           {"content", UntrustedString(ImageMark("1") + "\nWho?")}})});
  chat.image_marker = "<image>";
  EXPECT_EQ(GoPrompt(kGoTurns, chat).view(), "[|" + ImageMark("1") + "Who?|");
}

TEST(GoChat, ToolsAndCallsHaveOllamasFieldsAndOrder) {
  const ChatInput chat = ChatOfJson(kGoTideChat, kGoTideTool);
  EXPECT_EQ(
      GoPrompt(kGoAgent, chat).view(),
      R"(<kit>[{"type":"function","function":{"name":"tide","description":"","parameters":)"
      R"({"type":"object","required":["port"],"properties":{"day":{"type":["integer","null"]})"
      R"(,"port":{"type":"string","description":"A\u003cB"}}}}}]</kit><user>When?<over>)"
      R"(<assistant><use>{"tool": "tide", "with": {"day":2,"port":"Vik"}}</use><over>)"
      R"(<tool>At six.<over><assistant>)");
  const std::string signature =
      "{{ range .Tools }}{{ .Function.Name }}{{ range $name, $it := .Function.Parameters.Properties"
      " }} {{ $name }}:{{ $it.Type }}:{{ toTypeScriptType $it }}{{ end }}{{ end }}";
  EXPECT_THAT(GoPrompt(signature + kGoAgent, chat).bytes(),
              testing::StartsWith("tide day:[integer null]:number | null port:string:string<kit>"));
}

TEST(GoChat, WithoutToolsInTheTemplateTheyBecomeText) {
  for (const char* const source : {kGoTurns, kGoList, "{{ .Prompt }}"}) {
    const std::string prompt = GoPrompt(source, ChatOfJson(kGoTideChat, kGoTideTool)).bytes();
    for (const char* const part : {"You can call these functions", "When?", "Vik", "At six."}) {
      EXPECT_THAT(prompt, testing::HasSubstr(part)) << source;
    }
    EXPECT_THAT(ChatTemplate::ParseGo(source)->answer_format().calls.front().open,
                testing::StartsWith("<tool_call>"));
  }
}

TEST(GoChat, AnswersAreParsedInTheFormThatTheTemplateShows) {
  AnswerParser::Options options;
  options.format = ChatTemplate::ParseGo(kGoAgent)->answer_format();
  options.tools = {"tide"};
  AnswerParser parser(options);
  std::vector<AnswerEvent> events = parser.Feed(
      R"(<ponder>Look.</ponder>Wait.<use>{"tool": "tide", "with": {"port": "Vik"}}</use>)");
  for (const AnswerEvent& event : parser.Finish()) events.push_back(event);
  std::string texts[5];
  for (const AnswerEvent& event : events) texts[static_cast<size_t>(event.kind)] += event.text;
  EXPECT_THAT(texts, testing::ElementsAre("Wait.", "Look.", "tide", R"({"port": "Vik"})", ""));
}

TEST(GoChat, ThinkingIsOnByDefaultOnlyIfTheTemplateShowsIt) {
  const std::string switches = "{{ .IsThinkSet }} {{ .Think }} {{ .ThinkLevel }}.";
  const std::string thinker =
      switches +
      "{{ range .Messages }}{{ with .Thinking }}<think>{{ . }}</think>{{ end }}{{ end }}";
  ChatInput chat = LetteredChat("u");
  EXPECT_EQ(GoPrompt(switches, chat).view(), "false false .");
  EXPECT_EQ(GoPrompt(thinker, chat).view(), "true true medium.");
  chat.effort.thinks = false;
  EXPECT_EQ(GoPrompt(thinker, chat).view(), "true false .");
  chat.effort.thinks = true;
  chat.effort.level = 2;
  EXPECT_EQ(GoPrompt(thinker, chat).view(), "true true low.");
}

TEST(GoChat, ALongChatTakesLinearWork) {
  std::string letters;
  for (int i = 0; i < 1000; ++i) letters += "ua";
  const auto parsed = ChatTemplate::ParseGo(
      "{{ range $i, $_ := .Messages }}{{ if eq (len (slice $.Messages $i)) 1 }}{{ .Content }}"
      "{{ end }}{{ end }}");
  EXPECT_EQ(parsed->Render(LetteredChat(letters), {.steps = 100'000})->view(), "a1999");
}

TEST(TemplateChoice, OnlyTextThatTheVendorsTemplateLacksMakesAGoTemplateTheUsersOwn) {
  const auto vendors = ChatTemplate::Parse(
      "{% if messages[0].role != 'system' %}<system>You are a pilot.</>{% endif %}"
      "{% for m in messages %}<{{ m.role }}>{{ m.content }}</>{% endfor %}<assistant>");
  const auto is_own = [&](const std::string& source) {
    return IsUsersOwn(*go::ParseTemplate(source).value(), *vendors, "<bos>").value();
  };
  const std::string turn = "<user>{{ .Prompt }}</><assistant>";
  for (const std::string& source :
       {std::string(kGoList), turn, "<bos>" + turn + "\n", "<system>You are a pilot.</>" + turn,
        "<system>{{ .System }}</>" + turn, "<system>{{ or .System \"Be kind.\" }}</>" + turn,
        "{{ if .Tools }}Use them.{{ else if .Suffix }}<fill>{{ end }}" + turn,
        "{{ if .IsThinkSet }}/ponder{{ end }}{{ range .Messages }}{{ .Thinking }}{{ end }}" +
            std::string(kGoList)}) {
    EXPECT_FALSE(is_own(source)) << source;
  }
  for (const std::string& source :
       {std::string("{{ .Prompt }}"), std::string("<bos>{{ .System }} {{ .Prompt }}\n"),
        std::string("{{ if .Suffix }}<fill>{{ .Suffix }}{{ end }}{{ .Prompt }}"),
        std::string("You are {{ .Prompt }}"), std::string("<user></><assistant>"),
        std::string("<user>In French: {{ .Prompt }}</><assistant>"), turn + "Well,",
        "<system>You are a poet.</>" + turn, turn + turn}) {
    EXPECT_TRUE(is_own(source)) << source;
  }
}

TEST(TemplateChoice, ATemplateKnowsARoleThatItNamesAndWritesSomethingFor) {
  const auto parsed = ChatTemplate::Parse(
      "{% for m in messages %}{% if m.role == 'user' or m.role.startswith('page') %}"
      "{{ m['content'] }}{% endif %}{% endfor %}");
  for (const std::string_view role : {"page", "page 7", "user 2", "content", "pager"}) {
    const jinja::Value message =
        jinja::Value::Dict({{"role", UntrustedString(role)}, {"content", UntrustedString("a")}});
    EXPECT_EQ(KnowsRole(*parsed, message), role == "page" || role == "page 7") << role;
  }
}

TEST(CallList, PastCallsHaveTheFormThatTheTemplateAsksOfTheModel) {
  const auto parsed = ChatTemplate::Parse(
      "{% if tools %}Begin a list of calls with <|tool_call|>. {{ tools[0].function.name }}"
      "{% endif %}{% for m in messages %}{{ '<' + m.role + '>' + m.content }}{% endfor %}");
  const TracedText prompt =
      parsed
          ->Render(ChatOfJson(
              R"([{"role": "user", "content": "When?"}, {"role": "assistant", "content": "", "tool_calls":
      [{"function": {"name": "tide", "arguments": {"port": "<|tool_call|>"}}},
       {"function": {"name": "tide", "arguments": "{}"}}]}, {"role": "tool", "content": "Six."}])",
              kGoTideTool))
          .value();
  EXPECT_THAT(
      prompt.bytes(),
      testing::EndsWith(R"(<assistant><|tool_call|>[{"name": "tide", "arguments": {"port": )"
                        R"("<|tool_call|>"}}, {"name": "tide", "arguments": {}}]<tool>Six.)"));
  EXPECT_THAT(TrustedPartOf(prompt), testing::EndsWith("<user><assistant><|tool_call|><tool>"));
}

}  // namespace
}  // namespace kvasir
