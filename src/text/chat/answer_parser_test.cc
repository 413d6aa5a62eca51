#include "text/chat/answer_parser.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "text/chat/chat_for_test.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

const std::vector<std::string> kTools = {"weather", "get_time", "run-code"};

AnswerFormat FormatOf(const std::string& family) {
  const std::string path = KVASIR_TESTDATA_DIR "/templates/" + family + ".jinja";
  return ChatTemplate::Parse(ReadFile(path), "<s>", "</s>").value().answer_format();
}

// What a client puts together from the events: "think(...) text call name{...}".
std::string Joined(const std::vector<AnswerEvent>& events) {
  using Kind = AnswerEvent::Kind;
  std::string text;
  Kind last = Kind::kCallEnd;
  uint32_t calls = 0;
  for (const AnswerEvent& event : events) {
    if (event.kind == Kind::kReasoning && last != Kind::kReasoning) text += "(";
    if (event.kind != Kind::kReasoning && last == Kind::kReasoning) text += ")";
    if (event.kind == Kind::kCallBegin) {
      EXPECT_EQ(event.call, calls++);
      EXPECT_EQ(event.id.size(), 9u);
      text += "[";
    }
    text += event.text;
    if (event.kind == Kind::kCallEnd) text += "]";
    last = event.kind;
  }
  return last == Kind::kReasoning ? text + ")" : text;
}

std::string Parse(const AnswerFormat& format, const std::vector<std::string>& pieces,
                  std::string_view prompt = "", const std::vector<std::string>& tools = kTools,
                  bool guaranteed = false) {
  AnswerParser parser({format, tools, std::string(prompt), 7, guaranteed});
  std::vector<AnswerEvent> all;
  for (const std::string& piece : pieces) {
    for (AnswerEvent& event : parser.Feed(piece)) all.push_back(std::move(event));
  }
  for (AnswerEvent& event : parser.Finish()) all.push_back(std::move(event));
  return Joined(all);
}

constexpr std::string_view kToolsJson =
    R"([{"type": "function", "function": {"name": "weather", "description": "Tells.", )"
    R"("parameters": {"type": "object", "properties": {"city": {"type": "string", )"
    R"("description": "Where?"}}, "required": ["city"]}}}])";

struct Case {
  const char* family;
  const char* text;
  const char* want;
  const char* prompt = "";
};

constexpr Case kCases[] = {
    {"tagged_calls",
     "<tool_call>\n{\"name\": \"weather\", \"arguments\": {\"city\": \"Oslo\"}}\n</tool_call>",
     "[weather{\"city\": \"Oslo\"}]"},
    {"tagged_calls",
     "Let me look.\n<tool_call>{\"arguments\": {\"a\": 1}, \"name\": \"weather\"}</tool_call>\n"
     "<tool_call>{\"name\": \"get_time\", \"arguments\": {}}</tool_call>\nDone.",
     "Let me look.[weather{\"a\": 1}][get_time{}]Done."},
    {"tagged_thoughts", "<think>\nWhy?\n</think>\n\nBecause.", "(Why?)Because."},
    {"tagged_thoughts", "Why?\n</think>\n\nBecause <think> is a tag.",
     "(Why?)Because <think> is a tag.", "<|im_start|>assistant\n<think>\n"},
    {"tagged_thoughts", "<think>\n\n</think>\n\n<tool_call>{\"name\": \"get_time\"}</tool_call>",
     "[get_time{}]"},
    {"tagged_thoughts", "<think>Cut </thi", "(Cut </thi)"},
    {"bare_calls", "{\"name\": \"weather\", \"parameters\": {\"city\": \"Oslo\"}}",
     "[weather{\"city\": \"Oslo\"}]"},
    {"bare_calls",
     "<|python_tag|>{\"type\": \"function\", \"name\": \"weather\", \"parameters\": {}}; "
     "{\"name\": \"get_time\", \"parameters\": {\"zone\": null}}",
     "[weather{}][get_time{\"zone\": null}]"},
    {"bare_calls", "<function=weather>{\"city\": \"Oslo\"}</function>",
     "[weather{\"city\": \"Oslo\"}]"},
    {"bare_calls", "{\"answer\": 42} is {\"name\": \"weather\"}",
     "{\"answer\": 42} is {\"name\": \"weather\"}"},
    {"listed_calls",
     "[TOOL_CALLS] [{\"name\": \"weather\", \"arguments\": {}, \"id\": \"abcdefghi\"}, "
     "{\"name\": \"get_time\", \"arguments\": {\"a\": [1, {}]}}]",
     "[weather{}][get_time{\"a\": [1, {}]}]"},
    {"named_calls",
     "[TOOL_CALLS]weather[ARGS]{\"a\": 1}[TOOL_CALLS]get_time[CALL_ID]123456789[ARGS]{}",
     "[weather{\"a\": 1}][get_time{}]"},
    {"two_speakers", "```json\n{\"name\": \"weather\", \"parameters\": {\"a\": 1}}\n```",
     "[weather{\"a\": 1}]"},
    {"two_speakers", "```json\n{\"city\": \"Oslo\"}\n```", "```json\n{\"city\": \"Oslo\"}\n```"},
    {"addressed_calls", "all\nI look.>>>weather\n{\"a\": 1}>>>get_time\n{}",
     "I look.[weather{\"a\": 1}][get_time{}]", "assistant<|end_header_id|>\n\n>>>"},
    {"addressed_calls", "No marker.", "No marker.", "assistant<|end_header_id|>\n\n>>>"},
    {"closed_list",
     "<|tool_call|>[{\"name\": \"weather\", \"arguments\": {\"a\": 1}}]<|/tool_call|>",
     "[weather{\"a\": 1}]"},
    {"closed_list", "functools[{\"name\": \"weather\", \"arguments\": {\"a\": 1}}]",
     "[weather{\"a\": 1}]"},
    {"fenced_calls",
     "<think>\nHm.\n</"
     "think>\n\n<｜tool▁calls▁begin｜><｜tool▁call▁begin｜>function<｜tool▁sep｜>weather\n"
     "```json\n{\"a\": "
     "1}\n```<｜tool▁call▁end｜>\n<｜tool▁call▁begin｜>function<｜tool▁sep｜>get_time\n"
     "```json\n{}\n```<｜tool▁call▁end｜><｜tool▁calls▁end｜>",
     "(Hm.)[weather{\"a\": 1}][get_time{}]"},
    {"plain_turns", "<tool_call>{\"name\": \"weather\", \"arguments\": {}}</tool_call>",
     "[weather{}]"},
    {"plain_turns", "{\"function\": \"weather\", \"arguments\": \"{\\\"a\\\": 1}\"}",
     "[weather{\"a\": 1}]"},
    // A call inside thoughts counts only if the answer ends with it.
    {"tagged_thoughts", "<think>Hm.\n<tool_call>{\"name\": \"weather\"}</tool_call>\n",
     "(Hm.)[weather{}]"},
    {"tagged_thoughts", "<think><tool_call>{\"name\": \"weather\"}</tool_call></think>No.",
     "(<tool_call>{\"name\": \"weather\"}</tool_call>)No."},
    {"tagged_thoughts",
     "<think><tool_call>{\"name\": \"weather\"} or <tool_call>{\"name\": \"get_time\"}",
     "(<tool_call>{\"name\": \"weather\"} or)[get_time{}]"},
    {"tagged_thoughts", "<think><tool_call>{\"name\": \"weather\"} or",
     "(<tool_call>{\"name\": \"weather\"} or)"},
    // Mistakes whose meaning is clear.
    {"tagged_calls", "<tool_call>{\"name\": \"weather\", \"arguments\": {\"a\": 1}</tool_call>",
     "[weather{\"a\": 1}]"},
    {"tagged_calls", "<tool_call>{\"name\": \"weather\", \"arguments\": {\"a\": 1}}}</tool_call>",
     "[weather{\"a\": 1}]"},
    {"tagged_calls",
     "<tool_call>{\"name\": \"run-code\", \"arguments\": {\"a\": \"x\ny\"}}</tool_call>",
     "[run-code{\"a\": \"x\\u000ay\"}]"},
    {"tagged_calls",
     R"(<tool_call>{"name": "weather", "arguments": {"a": "if x:\n v\d+ it\'s", "b": "C:\users"}})",
     R"([weather{"a": "if x:\n v\\d+ it's", "b": "C:\\users"}])"},
    // JSON without its tags is a call only if it is the whole answer.
    {"tagged_calls", R"( {"name": "weather", "arguments": {"a": 1}} )", R"([weather{"a": 1}])"},
    {"tagged_thoughts",
     "<think>Hm.</think>\n```json\n{\"arguments\": {}, \"name\": \"weather\"}\n```\n",
     "(Hm.)[weather{}]"},
    {"named_calls",
     R"(```[{"name": "weather", "arguments": {}}, {"name": "get_time", "arguments": {}}]```)",
     "[weather{}][get_time{}]"},
    {"tagged_calls", R"({"name": "weather", "arguments": {}} is one)",
     R"({"name": "weather", "arguments": {}} is one)"},
    {"tagged_calls", R"(Try {"name": "weather", "arguments": {}})",
     R"(Try {"name": "weather", "arguments": {}})"},
    {"tagged_calls", R"({"name": "unknown", "arguments": {}})",
     R"({"name": "unknown", "arguments": {}})"},
    {"tagged_calls", R"({"name": "weather"})", R"({"name": "weather"})"},
    // A tool need not be offered, unless the call could be data or code.
    {"tagged_calls", R"(<tool_call>{"name": "unknown", "arguments": {}}</tool_call>)",
     "[unknown{}]"},
    {"named_calls", "[TOOL_CALLS]weather.all[ARGS]{}", "[weather.all{}]"},
    {"bare_calls", R"({"name": "unknown", "parameters": {"a": 1}})", R"([unknown{"a": 1}])"},
    {"bare_calls", R"({"name": "Ada"})", R"({"name": "Ada"})"},
    {"bare_calls", R"({"name": "f", "parameters": {"a": 1}, "about": 2})",
     R"({"name": "f", "parameters": {"a": 1}, "about": 2})"},
    {"two_speakers", R"(```json{"name": "f", "parameters": {}}```)",
     R"(```json{"name": "f", "parameters": {}}```)"},
    {"addressed_calls", "all\n{\"a\": 1}", "{\"a\": 1}", "assistant<|end_header_id|>\n\n>>>"},
    // A call that has begun stays open if it is cut off or malformed.
    {"tagged_calls", R"(<tool_call>{"name": "weather", "arguments": {"a": "cu\u00)",
     R"([weather{"a": "cu)"},
    {"tagged_calls", R"(<tool_call>{"name": "weather", "arguments": {"a": "x"y""}}</tool_call>)",
     R"([weather{"a": "x<tool_call>{"name": "weather", "arguments": {"a": "x"y""}}</tool_call>)"},
    {"listed_calls",
     R"([TOOL_CALLS][{"name": "weather"}, {"function": {"name": "get_time", "arguments": {"a": [1, 2)",
     R"([weather{}][get_time{"a": [1,)"},
    {"tagged_thoughts", "<think>One.</think>\n<think>Two.</think>So.", "(One.Two.)So."},
    // A call in closed code is an example if prose follows.
    {"tagged_calls", "So:\n```xml\n<tool_call>{\"name\": \"weather\"}</tool_call>\n```\nNot run.",
     "So:\n```xml\n<tool_call>{\"name\": \"weather\"}</tool_call>\n```\nNot run."},
    {"tagged_calls",
     "`<tool_call>{\"name\": \"weather\"}</tool_call>` or <tool_call>{\"name\": "
     "\"get_time\"}</tool_call>",
     "`<tool_call>{\"name\": \"weather\"}</tool_call>` or[get_time{}]"},
    {"tagged_calls", "```xml\n<tool_call>{\"name\": \"weather\"}</tool_call>\n```",
     "```xml[weather{}]```"},
    {"tagged_calls", "```sh\nls\n<tool_call>{\"name\": \"weather\"}</tool_call>Done.",
     "```sh\nls[weather{}]Done."},
    {"tagged_calls", "```\nls\n```\n<tool_call>{\"name\": \"weather\"}</tool_call>Done.",
     "```\nls\n```[weather{}]Done."},
    {"tagged_thoughts", "<think>It strips `</think>` too.</think>Yes",
     "(It strips `</think>` too.)Yes"},
    {"tagged_thoughts", "<think>So `make`</think>`make` it", "(So `make`)`make` it"},
    {"tagged_thoughts", "<think>Escape the ` sign.</think>```sh", "(Escape the ` sign.)```sh"},
    {"tagged_calls", "```\nf(\"```\")\n<tool_call>{\"name\": \"weather\"}</tool_call>\n```\nNo.",
     "```\nf(\"```\")\n<tool_call>{\"name\": \"weather\"}</tool_call>\n```\nNo."},
    // Everything else is text.
    {"tagged_calls", "A \n<tool_call>\n{'name': 'weather'}\n</tool_call>",
     "A \n<tool_call>\n{'name': 'weather'}\n</tool_call>"},
    {"tagged_calls", "<tool_call>{\"name\": \"weather\", \"arguments\": [1]}</tool_call>",
     "<tool_call>{\"name\": \"weather\", \"arguments\": [1]}</tool_call>"},
    {"tagged_calls", "<tool_call>weather</tool_call> <tool_call>{\"name\": \"weather\"}",
     "<tool_call>weather</tool_call>[weather{}]"},
    {"tagged_calls", R"(<tool_call>{"name": "weather", "city": "Oslo"}</tool_call>)",
     R"(<tool_call>{"name": "weather", "city": "Oslo"}</tool_call>)"},
    {"tagged_calls", "<tool_call>", "<tool_call>"},
    {"tagged_calls", "a < b <tool_cal", "a < b <tool_cal"},
    {"tagged_calls", " two  spaces \n", " two  spaces \n"},
};

TEST(AnswerParser, ReadsTheCallsAndThoughtsOfEachFamily) {
  for (const Case& c : kCases) {
    EXPECT_EQ(Parse(FormatOf(c.family), {c.text}, c.prompt), c.want) << c.family << ": " << c.text;
  }
}

TEST(AnswerParser, AnAnswerThatOnlyRepeatsTheSchemaIsText) {
  const std::string schema = R"({"type": "object", "required": ["city"]})";
  const std::string text = R"({"name": "weather", "parameters": )" + schema + "}";
  for (const char* const family : {"tagged_calls", "bare_calls"}) {
    for (const bool repeats : {true, false}) {
      AnswerParser::Options options = {FormatOf(family), {"weather"}, ""};
      options.parameters = {jinja::ParseJson(repeats ? schema : R"({"type": "object"})").value()};
      AnswerParser parser(options);
      std::vector<AnswerEvent> events = parser.Feed(text);
      for (const AnswerEvent& event : parser.Finish()) events.push_back(event);
      EXPECT_EQ(Joined(events), repeats ? text : "[weather" + schema + "]") << family;
    }
  }
}

TEST(AnswerParser, OrdinaryCodeStreams) {
  AnswerParser parser({FormatOf("tagged_calls"), kTools, ""});
  EXPECT_EQ(Joined(parser.Feed("See:\n```sh\nls -l")), "See:\n```sh\nls -l");
}

std::vector<std::string> CutAtRandom(std::string_view text, std::mt19937& random) {
  std::vector<std::string> pieces;
  const size_t longest = 1 + random() % 12;
  while (!text.empty()) {
    const size_t size = std::min<size_t>(text.size(), random() % (longest + 1));
    pieces.emplace_back(text.substr(0, size));
    text.remove_prefix(size);
  }
  return pieces;
}

TEST(AnswerParser, OfSeveralCallsInCodeAllAreCallsOrNoneIs) {
  const std::string call = R"(<tool_call>{"name": "weather"}</tool_call>)";
  const std::string fenced = "```xml\n" + call + "\n```\n";
  const std::string plain = "<tool_call>{\"name\": \"get_time\"}</tool_call>\n";
  const std::string parts[] = {fenced, "`" + call + "`\n", "Then:\n", plain, "```sh\nls\n```\n"};
  const AnswerFormat format = FormatOf("tagged_calls");
  const auto count = [](const std::string& text, const std::string& word) {
    size_t found = 0;
    for (size_t at = text.find(word); at != text.npos; at = text.find(word, at + 1)) ++found;
    return found;
  };
  std::mt19937 random(14);
  for (int round = 0; round < 500; ++round) {
    std::string text;
    for (size_t left = 2 + random() % 5; left > 0; --left)
      text += parts[random() % std::size(parts)];
    if (random() % 4 == 0) text += "```\n" + call;  // The fence stays open.
    const std::string result = Parse(format, {text});
    const size_t as_calls = count(result, "[weather{}]"), as_text = count(result, call);
    EXPECT_EQ(as_calls + as_text, count(text, call)) << text;
    EXPECT_TRUE(as_calls == 0 || as_text == 0) << text;
    EXPECT_EQ(count(result, "[get_time{}]"), count(text, plain)) << text;
    ASSERT_EQ(Parse(format, CutAtRandom(text, random)), result) << text;
  }
  EXPECT_EQ(Parse(format, {fenced + "Then:\n" + fenced}), fenced + "Then:\n" + fenced);
  EXPECT_EQ(count(Parse(format, {fenced + fenced}), "[weather{}]"), 2u);
  const std::string own_fence = "```json\n{\"name\": \"weather\", \"parameters\": {}}\n```";
  const std::string twice = own_fence + "\nThen:\n" + own_fence;
  EXPECT_EQ(Parse(FormatOf("two_speakers"), CutAtRandom(twice, random)), twice);
}

// What a template shows of a past call is what its model was trained to write.
TEST(AnswerParser, ReadsTheCallsThatTemplatesShow) {
  // These two test the interpreter, and change all text that they show.
  const std::set<std::string> kOthers = {"threads", "generation_blocks"};
  const std::string question = R"([{"role": "user", "content": "Weather?"})";
  const std::string call = R"(, {"role": "assistant", "content": "", "tool_calls": [{"id": )"
                           R"("abcdefghi", "type": "function", "function": {"name": "weather", )"
                           R"("arguments": {"city": "Oslo"}}}]})";
  for (const auto& entry : std::filesystem::directory_iterator(KVASIR_TESTDATA_DIR "/templates")) {
    const std::string family = entry.path().stem();
    if (entry.path().extension() != ".jinja" || kOthers.contains(family)) continue;
    const auto parsed = ChatTemplate::Parse(ReadFile(entry.path()), "<s>", "</s>");
    ChatInput input = EmptyInput();
    input.tools = jinja::ParseJson(kToolsJson).value();
    input.messages = jinja::ParseJson(question + "]").value();
    const std::string before = parsed->Render(input).value().bytes();
    input.messages = jinja::ParseJson(question + call + "]").value();
    input.add_generation_prompt = false;
    const std::string after = parsed->Render(input).value().bytes();
    size_t shared = static_cast<size_t>(
        std::mismatch(before.begin(), before.end(), after.begin(), after.end()).first -
        before.begin());
    // The template suggests another marker than that of a call.
    if (shared < before.size()) shared = before.rfind('<', shared);
    const std::string answer = after.substr(shared);
    EXPECT_THAT(Parse(FormatOf(family), {answer}, before.substr(0, shared)),
                testing::StartsWith("[weather{\"city\": \"Oslo\"}]"))
        << family << ": " << answer;
  }
}

TEST(AnswerParser, PiecesDoNotChangeTheResult) {
  std::mt19937 random(11);
  for (const Case& c : kCases) {
    const AnswerFormat format = FormatOf(c.family);
    for (int i = 0; i < 50; ++i) {
      EXPECT_EQ(Parse(format, CutAtRandom(c.text, random), c.prompt), c.want)
          << c.family << ": " << c.text;
    }
  }
}

// Parts of calls in any order: mostly nonsense, as small models write it.
TEST(AnswerParser, PiecesDoNotChangeTheResultOfNonsense) {
  constexpr std::string_view kParts[] = {"<tool_call>",
                                         "</tool_call>",
                                         "{\"name\": \"weather\"",
                                         ", \"arguments\": {",
                                         "}",
                                         "}",
                                         "{",
                                         "[",
                                         "]",
                                         "\"",
                                         "\\",
                                         "\n",
                                         " ",
                                         "                    ",
                                         "x",
                                         "weather",
                                         "<think>",
                                         "</think>",
                                         "[TOOL_CALLS]",
                                         "[ARGS]",
                                         ">>>",
                                         "all\n",
                                         "```",
                                         "json\n",
                                         "<|python_tag|>",
                                         "functools",
                                         "\"a\": 1,",
                                         "\"b\": \"c\"",
                                         "<function=",
                                         "é",
                                         "{\"name\": \"weather\", \"arguments\": {}}",
                                         "<",
                                         ";",
                                         "<｜tool▁call▁begin｜>",
                                         "function<｜tool▁sep｜>",
                                         "<tool_call>\n{\"name\": \"weather\", \"arguments\": {",
                                         "}\n</tool_call>"};
  constexpr const char* kFamilies[] = {"tagged_calls", "tagged_thoughts", "bare_calls",
                                       "listed_calls", "two_speakers",    "addressed_calls",
                                       "closed_list",  "fenced_calls",    "plain_turns"};
  std::map<std::string, AnswerFormat> formats;
  for (const char* family : kFamilies) formats[family] = FormatOf(family);
  std::mt19937 random(12);
  for (int round = 0; round < 5'000; ++round) {
    const std::string family = kFamilies[random() % std::size(kFamilies)];
    std::string text;
    for (size_t parts = random() % 16; parts > 0; --parts)
      text += kParts[random() % std::size(kParts)];
    const std::string prompt = random() % 2 == 0 ? "" : ">>>";
    // Even if the guarantee is broken.
    const bool guaranteed = random() % 2 == 0;
    const std::string whole = Parse(formats.at(family), {text}, prompt, kTools, guaranteed);
    ASSERT_EQ(Parse(formats.at(family), CutAtRandom(text, random), prompt, kTools, guaranteed),
              whole)
        << "round " << round << ", " << family << ": " << text;
  }
}

TEST(AnswerParser, ACallWithDoubtfulEscapesStaysIncomplete) {
  for (const std::string value :
       {R"(\bv\d)", R"(\sum \frac)", R"(C:\new\data)", R"(dir c:\Program Files\tools)",
        R"(src\data\raw)", R"(D:\x64)", R"($\theta + \pi$)", R"(src\ui\test.py)",
        R"(~\My Files\new)", R"(\\server\share)"}) {
    const std::string text =
        R"(<tool_call>{"name": "weather", "arguments": {"a": ")" + value + R"("}}</tool_call>)";
    const std::string result = Parse(FormatOf("tagged_calls"), {text});
    EXPECT_THAT(result, testing::EndsWith(text));
    EXPECT_THAT(result, testing::Not(testing::HasSubstr("]")));
  }
}

TEST(AnswerParser, JsonStaysTextIfTheRequestHasASchema) {
  const std::string text = R"({"name": "weather", "arguments": {}})";
  AnswerParser parser({.format = FormatOf("tagged_calls"),
                       .tools = kTools,
                       .prompt_end = "",
                       .guaranteed = true,
                       .strict = true});
  EXPECT_EQ(Joined(parser.Feed(text)), text);
}

TEST(AnswerParser, ReadsHarmonysHeadersInAnyOrder) {
  // Texts and calls begin alike here, as in Ollama's template.
  const AnswerFormat format =
      ChatTemplate::ParseGo(
          "{{ .Tools }}{{ range .Messages }}<|start|>{{ .Role }}{{ if ne .Role `assistant` "
          "}}<|message|>{{ .Content }}<|end|>"
          "{{ else }}{{ range .ToolCalls }}<|channel|>{{ `commentary` }} to=functions.{{ "
          ".Function.Name }}<|message|>{{ .Function.Arguments }}<|call|>"
          "{{ else }}<|channel|>final<|message|>{{ .Content }}<|end|>{{ end }}{{ end }}{{ end "
          "}}<|start|>assistant")
          .value()
          .answer_format();
  std::mt19937 random(13);
  const auto read = [&](const std::string& text) {
    return Parse(format, CutAtRandom(text, random));
  };
  const std::string thought = "<|channel|>analysis<|message|>Hm.<|end|><|start|>assistant";
  for (const char* const recipient : {" to=functions.weather", " to=weather"}) {
    std::vector<std::string> parts = {recipient, "<|channel|>analysis code",
                                      "<|channel|>commentary", "<|constrain|>json"};
    do {
      const std::string call = parts[0] + parts[1] + parts[2] + parts[3] + R"(<|message|>{"a":1})";
      EXPECT_EQ(read(call), R"([weather{"a":1}])") << call;
      EXPECT_EQ(read(thought + call), R"((Hm.)[weather{"a":1}])") << call;
    } while (std::next_permutation(parts.begin(), parts.end()));
  }
  EXPECT_EQ(read("<|channel|>final<|message|>Hello"), "Hello");
  EXPECT_EQ(read(thought + "<|channel|>final <|constrain|>json<|message|>{}"), "(Hm.){}");
  for (const char* const text :
       {"to=weather.all<|message|>{}", "to=weather to=get_time<|message|>{}", "today"}) {
    EXPECT_EQ(read(text), text);
  }
}

TEST(AnswerParser, TextWithoutToolsIsUnchanged) {
  for (const Case& c : kCases) {
    const std::string family = c.family;
    if (!FormatOf(family).thoughts.open.empty() || family == "addressed_calls" ||
        family == "named_calls")
      continue;
    EXPECT_EQ(Parse(FormatOf(family), {c.text}, c.prompt, {}), c.text);
  }
}

TEST(AnswerParser, TextIsShownAsSoonAsItCannotBeAMarker) {
  AnswerParser parser({FormatOf("tagged_calls"), kTools, "", 7});
  EXPECT_EQ(Joined(parser.Feed("Hello <tool")), "Hello");
  EXPECT_EQ(Joined(parser.Feed("box>")), " <toolbox>");
}

}  // namespace
}  // namespace kvasir
