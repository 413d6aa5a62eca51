// Any history and any schema reach the model whole, whatever the template refuses or skips.
// KVASIR_TEST_TEMPLATES may name a folder with more templates to try.
#include "text/chat/history_fit.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdlib>
#include <map>
#include <random>
#include <string>
#include <vector>

#include "text/chat/chat_for_test.h"

namespace kvasir {
namespace {

// Wants user and assistant in turns, ids of nine characters, and forgets texts in two places.
constexpr const char* kTurnTaker = R"(
{%- set ns = namespace(turn=0) %}{% set first = 1 if messages[0].role == 'system' else 0 %}
{%- if tools %}{{ tools | tojson }}{% endif %}
{%- for m in messages[first:] %}
{%- if m.role == 'tool' %}
  {%- if m.tool_call_id | length != 9 %}{{ raise_exception('id') }}{% endif %}<R {{ m.tool_call_id }} {{ m.content }}>
{%- elif m.tool_calls is defined %}
  {%- for c in m.tool_calls %}{% if c.id | length != 9 %}{{ raise_exception('id') }}{% endif %}<C {{ c.id }} {{ c.function.arguments | tojson }}>{% endfor %}
{%- else %}
  {%- if m.role != ['user', 'assistant'][ns.turn % 2] or not m.content %}{{ raise_exception('turns') }}{% endif %}
  {%- set ns.turn = ns.turn + 1 %}<{{ m.role }} {% if first and loop.last and m.role == 'user' %}{{ messages[0].content ~ '\n\n' }}{% endif %}{{ m.content }}>
{%- endif %}{% endfor %})";

// Shows one call of a message, and thoughts only after the last question. Translates schemas.
constexpr const char* kOneCallThinker = R"(
{%- macro type(s) %}{{ s.type + ' ' + s.description }}{{ s.enum | join('|') }}
  {%- if s.type == 'array' %}[{{ type(s['items']) }}]{% endif %}
  {%- if s.type == 'object' %}({% for k, v in s.properties.items() %}{{ k }}: {{ type(v) }};{% endfor %}){% endif %}
{%- endmacro %}
{%- for t in tools %}{{ t.function.name + ' ' + t.function.description }}
  {%- for k, v in t.function.parameters.properties.items() %} {{ k }}: {{ type(v) }};{% endfor %}
{%- endfor %}
{%- set ns = namespace(question=-1, called=false) %}
{%- for m in messages %}{% if m.role == 'user' %}{% set ns.question = loop.index0 %}{% endif %}{% endfor %}
{%- if ns.question < 0 %}{{ raise_exception('no question') }}{% endif %}
{%- for m in messages if m.role != 'developer' and (m.role != 'system' or m == messages[0]) %}
{%- if m.role == 'tool' and not ns.called %}{{ raise_exception('no call') }}{% endif %}
{%- if m.role == 'assistant' and '<forbidden>' in m.content %}{{ raise_exception('forbidden') }}{% endif %}
{%- if m.role != 'tool' %}{% set ns.called = 'tool_calls' in m %}{% endif %}<{{ m.role }}
{%- if m.thinking and loop.index0 > ns.question %} ({{ m.thinking }}){% endif %}
{%- if 'tool_calls' in m %}{% for k, v in m.tool_calls[0].function.arguments.items() %} {{ k }}={{ v }}{% endfor %}
{%- else %} {{ m.content }}{% endif %}>{% endfor %})";

// Shows one result for each id. Takes a type that it does not know for a list of types, without end.
constexpr const char* kOneResultReader = R"(
{%- macro type(t) %}{% if t in ['string', 'integer', 'number', 'boolean', 'array', 'object'] %}{{ t }}
  {%- else %}{% for part in t %}{{ type(part) }}{% endfor %}{% endif %}{% endmacro %}
{%- for t in tools or [] %}{{ t.function.name }} {{ t.function.description }}
  {%- for k, v in t.function.parameters.properties.items() %} {{ k }}: {{ type(v.type) }} {{ v.description }} {{ v.enum }}{% endfor %}
{%- endfor %}
{%- set ns = namespace(seen=[]) %}
{%- for m in messages %}{% if m.role != 'tool' or m.tool_call_id not in ns.seen %}<{{ m.role }} {{ m.content }}
  {%- for c in m.tool_calls or [] %} {{ c.function.arguments | tojson }}{% endfor %}>{% endif %}
  {%- if m.role == 'tool' %}{% set ns.seen = ns.seen + [m.tool_call_id] %}{% endif %}
{%- endfor %})";

const std::map<std::string, ChatTemplate>& TemplatesToFit() {
  static const auto all = [] {
    std::map<std::string, ChatTemplate> parsed;
    parsed.emplace("turn taker", ChatTemplate::Parse(kTurnTaker).value());
    parsed.emplace("one call", ChatTemplate::Parse(kOneCallThinker).value());
    parsed.emplace("one result", ChatTemplate::Parse(kOneResultReader).value());
    std::vector<std::string> folders = {KVASIR_TESTDATA_DIR "/templates"};
    if (const char* const more = std::getenv("KVASIR_TEST_TEMPLATES")) folders.emplace_back(more);
    for (const std::string& folder : folders) {
      for (const auto& entry : std::filesystem::directory_iterator(folder)) {
        const std::string name = entry.path().stem();
        // These two test the interpreter, and change all text that they show.
        if (name == "threads" || name == "generation_blocks") continue;
        if (entry.path().extension() != ".jinja") continue;
        parsed.emplace(name, ChatTemplate::Parse(ReadFile(entry.path()), "<s>", "</s>").value());
      }
    }
    return parsed;
  }();
  return all;
}

std::string ToolWith(std::string_view parameters) {
  return fmt::format(R"([{{"type": "function", "function": {{"name": "f", "description": "d", )"
                     R"("parameters": {}}}}}])",
                     parameters);
}

const std::string& PlainTool() {
  static const std::string tool = ToolWith(R"({"type": "object", "required": ["p"],
      "properties": {"p": {"type": "string", "description": "d"}}})");
  return tool;
}

// A conversation with a letter for each message. Its texts are 9019, 9029 and so on.
class SpelledHistory {
 public:
  static constexpr std::string_view kLetters = "sdunaelcwtpbzir";

  explicit SpelledHistory(std::string_view letters) {
    for (const char letter : letters) {
      if (letter == 'O') {
        call_count_ = 0;  // The ids begin again.
      } else {
        messages_.push_back(MessageFor(letter));
      }
    }
  }

  std::string json() const { return fmt::format("[{}]", fmt::join(messages_, ",")); }
  const std::vector<std::string>& texts() const { return texts_; }

 private:
  std::string Text() { return texts_.emplace_back(fmt::format("9{:02}9", texts_.size() + 1)); }

  std::string Call(const std::string& arguments) {
    return fmt::format(R"({{"id": "toolu_{}", "type": "function", )"
                       R"("function": {{"name": "f", "arguments": "{}"}}}})",
                       ++call_count_, arguments);
  }
  std::string Call() { return Call(R"({\"p\": \"v)" + Text() + R"(\"})"); }

  std::string MessageFor(char letter) {
    const auto say = [](const char* role, const std::string& text, const std::string& more = "") {
      return fmt::format(R"({{"role": "{}", "content": "{}"{}}})", role, text, more);
    };
    const auto calls = [](const std::string& list) { return R"(, "tool_calls": [)" + list + "]"; };
    if (letter != 'r') result_count_ = call_count_;
    const std::string text =
        std::string_view("sdunalwrR").find(letter) != std::string::npos ? Text() : "";
    switch (letter) {
      case 's':
        return say("system", text);
      case 'd':
        return say("developer", text);
      case 'u':
        return say("user", text);
      case 'n':
        return say("user", "<system-reminder>" + text + "</system-reminder>");
      case 'a':
      case 'e':  // Empty.
        return say("assistant", text);
      case 'l':  // An empty list of calls.
        return say("assistant", text, calls(""));
      case 'c':
      case 'w':  // With words.
        return say("assistant", text, calls(Call()));
      case 't':  // With thoughts, which a template may leave out.
        return say("assistant", text, R"(, "reasoning_content": "Hmm")" + calls(Call()));
      case 'p': {
        const std::string first = Call();
        return say("assistant", text, calls(first + "," + Call()));
      }
      case 'b':  // Cut off.
        return say("assistant", text, calls(Call(R"({\"p\": \")" + Text())));
      case 'z':
        return say("assistant", text, calls(Call("")));
      case 'i':  // Without an id.
        return say("assistant", text, calls(R"({"function": {"name": "f"}})"));
      case 'R':  // A further result of the last call.
        return say("tool", text, fmt::format(R"(, "tool_call_id": "toolu_{}")", call_count_));
      default:
        return say("tool", text, fmt::format(R"(, "tool_call_id": "toolu_{}")", ++result_count_));
    }
  }

  std::vector<std::string> messages_;
  std::vector<std::string> texts_;
  int call_count_ = 0;
  int result_count_ = 0;
};

std::string FittedPrompt(const ChatTemplate& parsed, const std::string& messages,
                         const std::string& tools = PlainTool(), RenderFallbacks* used = nullptr) {
  ChatInput input = EmptyInput();
  input.messages = jinja::ParseJson(messages).value();
  input.tools = jinja::ParseJson(tools).value();
  const StatusOr<TracedText> prompt = parsed.Render(input, {}, used);
  return prompt.ok() ? prompt->bytes() : "refused: " + std::string(MessageOf(prompt.status()));
}

std::string SpelledPrompt(const std::string& name, std::string_view letters) {
  return FittedPrompt(TemplatesToFit().at(name), SpelledHistory(letters).json(), "[]");
}

TEST(HistoryFit, EveryTemplateShowsEveryTextOfEveryHistory) {
  std::vector<std::string> histories = {
      "ssu",    "sdu",   "suasu",  "uaau", "ulu",     "ueu",      "ucru", "sucrs", "sucrn",
      "suwrau", "suprr", "uccrr",  "ubr",  "uzr",     "uir",      "ucu",  "ucur",  "uacrau",
      "utrtr",  "ucsr",  "uprrau", "upru", "uwrwrau", "uprrOprr", "ucrR", "ucraR", "ucraRaR"};
  for (const char first : SpelledHistory::kLetters) histories.push_back({first});
  std::mt19937 random(1);
  constexpr std::string_view kUsual[] = {"u", "u", "a", "cr", "wr", "prr"};
  while (histories.size() < 150) {
    std::string& letters = histories.emplace_back();
    for (size_t left = 2 + random() % 6; left > 0; --left) {
      letters += random() % 2 == 0 ? kUsual[random() % std::size(kUsual)]
                                   : SpelledHistory::kLetters.substr(
                                         random() % SpelledHistory::kLetters.size(), 1);
    }
  }
  for (const auto& [name, parsed] : TemplatesToFit()) {
    std::vector<std::string> failed;
    for (size_t i = 0; i < histories.size(); ++i) {
      const SpelledHistory history(histories[i]);
      RenderFallbacks used;
      const std::string prompt =
          FittedPrompt(parsed, history.json(), i % 4 == 3 ? "null" : PlainTool(), &used);
      const auto lost = [&](const std::string& text) {
        return prompt.find(text) == std::string::npos;
      };
      if (used.transcript || prompt.starts_with("refused") ||
          std::ranges::any_of(history.texts(), lost)) {
        failed.push_back(histories[i] + (used.transcript ? " (transcript)" : ""));
      }
    }
    EXPECT_TRUE(failed.empty()) << fmt::format("{} fails with {}", name, fmt::join(failed, " "));
  }
}

TEST(HistoryFit, AReminderWithinATurnLeavesThePromptBeforeItAsItIs) {
  for (const auto& [name, parsed] : TemplatesToFit()) {
    const std::string before = FittedPrompt(parsed, SpelledHistory("sutrtr").json());
    const size_t end = before.rfind("9069");
    ASSERT_NE(end, std::string::npos) << name;
    for (const char* letters : {"sutrtrs", "sutrtrd", "sutrtrn", "sutrtrsn"}) {
      EXPECT_TRUE(
          FittedPrompt(parsed, SpelledHistory(letters).json()).starts_with(before.substr(0, end)))
          << name << " " << letters;
    }
  }
}

TEST(HistoryFit, ChangesOnlyWhatTheTemplateCannotShow) {
  EXPECT_EQ(SpelledPrompt("plain_turns", "ssuus"),
            "⟦system⟧9019⟦/⟧\n⟦system⟧9029⟦/⟧\n⟦user⟧9039⟦/⟧\n⟦user⟧9049⟦/⟧\n⟦system⟧9059⟦/⟧\n"
            "⟦assistant⟧");
  EXPECT_EQ(SpelledPrompt("turn taker", "auus"),
            "<user ...><assistant 9019><user 9029\n\n9039\n\n9049>");
  EXPECT_EQ(SpelledPrompt("one call", "uprr"),
            "<user 9019><assistant p=v9029><tool 9049><assistant p=v9039><tool 9059>");
  EXPECT_EQ(SpelledPrompt("one call", "utrs"),
            "<user 9019><assistant (Hmm) p=v9029><tool 9039\n\n9049>");
  EXPECT_EQ(SpelledPrompt("one call", "ubr"),
            R"(<user 9019><assistant arguments={"p": "9029><tool 9039>)");
}

TEST(HistoryFit, AForeignIdIsTheSameInTheCallAndInItsResult) {
  const std::string prompt = SpelledPrompt("turn taker", "uprr");
  const std::string first = prompt.substr(prompt.find("<C ") + 3, 9);
  const std::string second = prompt.substr(prompt.rfind("<C ") + 3, 9);
  EXPECT_NE(first, second);
  EXPECT_THAT(prompt, testing::EndsWith(fmt::format("<R {} 9049><R {} 9059>", first, second)));
}

TEST(HistoryFit, ARefusalThatNoProbeFindsEndsInATranscript) {
  RenderFallbacks used;
  EXPECT_EQ(FittedPrompt(TemplatesToFit().at("one call"), R"([{"role": "system", "content": "s"},
      {"role": "user", "content": "a"}, {"role": "assistant", "content": "<forbidden>"},
      {"role": "user", "content": "b"}])",
                         "null", &used),
            "<system s><user user: a\n\nassistant: <forbidden>\n\nuser: b>");
  EXPECT_TRUE(used.transcript);
}

TEST(SchemaFit, EveryTemplateShowsWhatLibrariesWrite) {
  // The prompt must have the word "wanted".
  constexpr const char* kParameters[] = {
      R"({"description": "wanted"})",
      R"({"type": ["string", "null"], "description": "wanted"})",
      R"({"type": "null", "description": "wanted"})",
      R"({"type": "array", "description": "wanted"})",
      R"({"type": "object", "description": "wanted"})",
      R"({"type": "object", "description": "wanted", "additionalProperties": true})",
      R"({"type": "integer", "enum": [1, 2], "default": 1, "description": "wanted"})",
      R"({"type": "array", "items": [{"type": "string"}], "description": "wanted"})",
      R"({"type": "string", "enum": ["wanted"]})",
      R"({"$ref": "#/$defs/Node"})",
      R"({"type": "array", "items": {"$ref": "#/$defs/Node"}})",
      R"({"allOf": [{"$ref": "#/$defs/Node"}]})",
      R"({"anyOf": [{"$ref": "#/$defs/Node"}, {"type": "null"}], "default": null})",
      R"({"anyOf": [{"type": "integer"}, {"type": "string", "enum": ["wanted"]}]})",
      R"({"oneOf": [{"type": "integer"}, {"$ref": "#/$defs/Node"}]})",
      R"(true, "wanted": {"$ref": "#"})",
  };
  std::vector<std::string> tools = {
      R"([{"type": "function", "function": {"name": "wanted"}}])",
      ToolWith(
          R"({"anyOf": [{"properties": {"other": {}}}, {"properties": {"wanted": {"type": "string"}}}]})")};
  for (const std::string_view parameter : kParameters) {
    const char* const definitions = R"(, "$defs": {"Node": {"type": "object", "properties": {
        "wanted": {"type": "string"}, "next": {"$ref": "#/$defs/Node"}}}})";
    tools.push_back(
        ToolWith(fmt::format(R"({{"type": "object", "properties": {{"p": {}}}{}}})", parameter,
                             parameter.find("$defs") == std::string::npos ? "" : definitions)));
  }
  for (const auto& [name, parsed] : TemplatesToFit()) {
    if (name == "named_calls") continue;  // It shows no parameter of any tool.
    for (const std::string& tool : tools) {
      RenderFallbacks used;
      const std::string prompt = FittedPrompt(parsed, SpelledHistory("u").json(), tool, &used);
      EXPECT_TRUE(prompt.find("wanted") != std::string::npos && !used.transcript)
          << name << " " << tool.substr(69, 130) << "\n"
          << prompt.substr(0, 90);
    }
  }
}

TEST(SchemaFit, ReferencesThatDoubleAtEachLevelStaySmall) {
  std::string definitions = R"("D40": {"type": "string"})";
  for (int i = 0; i < 40; ++i) {
    std::string members = R"("a": {"type": "string"})";
    for (int k = 0; k < 20; ++k)
      members += fmt::format(R"(, "{}": {{"$ref": "#/$defs/D{}"}})", k, i + 1);
    definitions +=
        fmt::format(R"(, "D{}": {{"type": "object", "properties": {{{}}}}})", i, members);
  }
  const std::string tools =
      ToolWith(R"({"properties": {"p": {"$ref": "#/$defs/D0"}}, "$defs": {)" + definitions + "}}");
  const jinja::Value fitted = FitTools({}, jinja::ParseJson(tools).value(), SchemaForm::kCompleted);
  EXPECT_LT(fitted.weight(), 8 << 20);
  EXPECT_GT(fitted.weight(), jinja::ParseJson(tools)->weight());
}

TEST(Effort, ALevelBecomesTheNearestThatTheTemplateKnows) {
  const auto words = [](const char* source) {
    const ChatTemplate parsed = ChatTemplate::Parse(source).value();
    std::string all;
    for (size_t level = 0; level < kEffortLevels.size(); ++level) {
      ChatInput input = EmptyInput();
      input.effort.thinks = level > 0;
      input.effort.level = level;
      all += parsed.Render(input).value().bytes() + " ";
    }
    return all;
  };
  EXPECT_EQ(words("{{ reasoning_effort }}"), "none minimal low medium high xhigh max ");
  EXPECT_EQ(words("{{ reasoning_effort or 'medium' }}"), "low low low medium high high high ");
  EXPECT_EQ(words("{{ {'no_think': 0, 'low': 1, 'max': 2}[thinking_effort] + 0 }}"),
            "0 1 1 1 2 2 2 ");
  EXPECT_EQ(words("{{ enable_thinking and thinking }}"), "False True True True True True True ");
}

}  // namespace
}  // namespace kvasir
