#include "text/chat/call_grammar.h"

#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <vector>

#include "base/rng.h"
#include "text/chat/answer_parser.h"
#include "text/chat/chat_for_test.h"
#include "text/grammar/walk_for_test.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace {

constexpr std::string_view kWeather =
    R"({"type": "object", "properties": {"city": {"type": "string", "maxLength": 5},
        "days": {"type": "integer", "minimum": 1, "maximum": 7}}, "required": ["city"]})";

// Rules for a model with this chat template, as the server makes them.
CallGrammarOptions OptionsOf(const std::string& family, std::string_view prompt_end = "") {
  const std::string source =
      ReadFile(std::string(KVASIR_TESTDATA_DIR "/templates/") + family + ".jinja");
  const ChatTemplate parsed = ChatTemplate::Parse(source, "<s>", "</s>").value();
  CallGrammarOptions options;
  options.format = parsed.answer_format();
  options.prompt_end = prompt_end;
  options.tools = {
      {"weather", jinja::ParseJson(kWeather).value()},
      {"a \"b\"", jinja::ParseJson(R"({"type": "object", "properties": {}})").value()}};
  return options;
}

struct Parsed {
  std::string content, thoughts;
  std::vector<std::pair<std::string, std::string>> calls;
  bool operator==(const Parsed&) const = default;
};

Parsed Parse(const CallGrammarOptions& options, std::string_view text, size_t piece) {
  AnswerParser::Options parser_options;
  parser_options.format = options.format;
  for (const auto& tool : options.tools) parser_options.tools.push_back(tool.name);
  parser_options.prompt_end = options.prompt_end;
  parser_options.guaranteed = true;
  AnswerParser parser(std::move(parser_options));
  std::vector<AnswerEvent> events;
  for (size_t at = 0; at < text.size(); at += piece) {
    for (AnswerEvent& event : parser.Feed(text.substr(at, piece)))
      events.push_back(std::move(event));
  }
  for (AnswerEvent& event : parser.Finish()) events.push_back(std::move(event));
  Parsed parsed;
  for (const AnswerEvent& event : events) {
    if (event.kind == AnswerEvent::Kind::kContent) parsed.content += event.text;
    if (event.kind == AnswerEvent::Kind::kReasoning) parsed.thoughts += event.text;
    if (event.kind == AnswerEvent::Kind::kCallBegin) parsed.calls.push_back({event.text, ""});
    if (event.kind == AnswerEvent::Kind::kArguments) parsed.calls.back().second += event.text;
  }
  return parsed;
}

// "yes", "more" (the text is a beginning), or the number of bytes that are accepted.
std::string Judge(const CallGrammarOptions& options, std::string_view text) {
  GrammarMatcher matcher(MakeCallGrammar(options, nullptr).value(), nullptr);
  const size_t accepted = matcher.Accept(text);
  if (accepted < text.size()) return std::to_string(accepted);
  return matcher.can_end() ? "yes" : "more";
}

TEST(CallGrammar, RequiredAnswersAreCallsThatValidate) {
  const std::unique_ptr<Tokenizer> tokenizer = SmallBpeVocabulary().Create();
  const Grammar::Shared weather = *Grammar::FromSchema(jinja::ParseJson(kWeather).value());
  size_t calls = 0;
  for (const auto& entry : std::filesystem::directory_iterator(KVASIR_TESTDATA_DIR "/templates")) {
    if (entry.path().extension() != ".jinja") continue;
    const std::string family = entry.path().stem();
    CallGrammarOptions options = OptionsOf(family, family == "addressed_calls" ? "\n\n>>>" : "\n");
    options.must_call = true;
    GrammarCache cache;
    for (uint64_t seed = 0; seed < 36; ++seed) {
      options.parallel = seed % 2 == 0;
      const std::string text =
          RandomText(MakeCallGrammar(options, &cache).value(), *tokenizer, seed, 600);
      if (Judge(options, text) != "yes") continue;  // Endless thoughts or calls.
      const Parsed parsed = Parse(options, text, text.size());
      EXPECT_EQ(parsed.content, "") << family << ": " << text;
      EXPECT_GE(parsed.calls.size(), 1u) << family << ": " << text;
      EXPECT_TRUE(options.parallel || parsed.calls.size() == 1) << family << ": " << text;
      for (const auto& [name, arguments] : parsed.calls) {
        GrammarMatcher matcher(weather, nullptr);
        const bool fits = name == "weather"
                              ? matcher.Accept(arguments) == arguments.size() && matcher.can_end()
                              : name == "a \"b\"" && jinja::ParseJson(arguments).ok();
        EXPECT_TRUE(fits) << family << ": " << text;
        ++calls;
      }
      for (const size_t piece : {1, 2, 7}) EXPECT_EQ(Parse(options, text, piece), parsed) << text;
    }
  }
  EXPECT_GT(calls, 300u);
}

TEST(CallGrammar, TextIsFreeUpToTheMarker) {
  CallGrammarOptions options = OptionsOf("tagged_calls");
  const std::string call =
      "<tool_call>\n{\"name\": \"weather\", \"arguments\": {\"city\": \"Oslo\"}}\n</tool_call>";
  for (const std::string text : {"", "Hello <tool_cal", "{\"a\": 1} <<tool_<tool", "é"}) {
    EXPECT_EQ(Judge(options, text), "yes") << text;
    EXPECT_EQ(Judge(options, text + call), "yes") << text;
    EXPECT_EQ(Parse(options, text + call, 1).calls.size(), 1u) << text;
  }
  EXPECT_EQ(Judge(options, call + "\n" + call), "yes");
  EXPECT_EQ(Judge(options, call + "\nLet me see."), "yes");
  EXPECT_EQ(Parse(options, call + "\nLet me see." + call, 1),
            (Parsed{"Let me see.", "", Parse(options, call + "\n" + call, 9).calls}));
  EXPECT_EQ(Judge(options, "I <tool_call>["), "13");
  EXPECT_EQ(Judge(options, "<tool_call>\n{\"name\": \"sun"), "22");
  options.parallel = false;
  EXPECT_EQ(Judge(options, call + "\n"), std::to_string(call.size()));
}

TEST(CallGrammar, FamiliesThatMarkNothingOrEverything) {
  const CallGrammarOptions llama = OptionsOf("bare_calls");
  EXPECT_EQ(Judge(llama, "\nNo {\"name\"}"), "yes");
  EXPECT_EQ(Judge(llama, "{\"name\": \"weather\", \"parameters\": {\"city\": \"\"}}"), "yes");
  EXPECT_EQ(Judge(llama, "{\"city\""), "2");
  const CallGrammarOptions functionary = OptionsOf("addressed_calls", ">>>");
  const std::string both =
      "all\nI look.>>>weather\n{\"city\": \"Rome\"}>>>weather\n{\"city\": \"Oslo\"}";
  EXPECT_EQ(Judge(functionary, both), "yes");
  const Parsed parsed = Parse(functionary, both, 1);
  EXPECT_EQ(parsed.content, "I look.");
  EXPECT_EQ(parsed.calls.size(), 2u);
}

TEST(CallGrammar, NothingButACallFollowsAMarker) {
  for (const char* family :
       {"tagged_calls", "listed_calls", "closed_list", "fenced_calls", "two_speakers"}) {
    const CallGrammarOptions options = OptionsOf(family);
    const std::string marker(TriggerOf(options.format, options.format.calls.front()));
    EXPECT_EQ(Judge(options, marker), "more") << family;
    EXPECT_EQ(Judge(options, marker + "?"), std::to_string(marker.size())) << family;
  }
}

TEST(CallGrammar, ThoughtsComeFirst) {
  CallGrammarOptions options = OptionsOf("tagged_thoughts", "<think>\n");
  options.must_call = true;
  const std::string text =
      "Is <tool_call> needed?\n</think>\n\n<tool_call>\n{\"name\": \"weather\", \"arguments\": "
      "{\"city\": \"Oslo\"}}\n</tool_call>";
  EXPECT_EQ(Judge(options, text), "yes");
  EXPECT_EQ(Parse(options, text, 3),
            (Parsed{"", "Is <tool_call> needed?", {{"weather", "{\"city\": \"Oslo\"}"}}}));
  EXPECT_EQ(Judge(options, "Yes.</think>Yes."), "12");
  options.prompt_end = "assistant\n";
  EXPECT_EQ(Judge(options, "<think>\n" + text), "yes");
  options.prompt_end = "<think>\n\n</think>\n\n";
  EXPECT_EQ(Judge(options, "<think>"), "2");
}

TEST(CallGrammar, AnAnswerMayHaveASchemaBesideCalls) {
  CallGrammarOptions options = OptionsOf("tagged_calls");
  options.content = jinja::ParseJson(R"({"type": "integer"})").value();
  EXPECT_EQ(Judge(options, "42"), "yes");
  EXPECT_EQ(Judge(options, "<tool_call>\n{"), "more");
  EXPECT_EQ(Judge(options, "No"), "0");
  options.tools.clear();
  EXPECT_EQ(Judge(options, "<"), "0");
}

TEST(CallGrammar, ArgumentsComeInPiecesAndMayBeCutOff) {
  const CallGrammarOptions options = OptionsOf("tagged_calls");
  const std::string_view cut =
      "<tool_call>\n{\"name\": \"weather\", \"arguments\": {\"city\": \"Os";
  EXPECT_EQ(Parse(options, cut, 4), (Parsed{"", "", {{"weather", "{\"city\": \"Os"}}}));
  EXPECT_EQ(Parse(options, cut.substr(0, 20), 4).content, cut.substr(0, 20));
}

TEST(CallGrammar, WorkGrowsLinearlyWithTheTools) {
  const auto with_tools = [](int count) {
    CallGrammarOptions options = OptionsOf("tagged_calls");
    const jinja::Value schema = options.tools[0].parameters;
    options.tools.clear();
    for (int i = 0; i < count; ++i) options.tools.push_back({fmt::format("tool{}", i), schema});
    return options;
  };
  const uint64_t few = MakeCallGrammar(with_tools(100), nullptr).value()->step_count();
  EXPECT_LE(MakeCallGrammar(with_tools(1000), nullptr).value()->step_count(), 11 * few);
  EXPECT_EQ(Judge(with_tools(1000),
                  "<tool_call>\n{\"name\": \"tool999\", \"arguments\": {\"city\": "
                  "\"Oslo\"}}\n</tool_call>"),
            "yes");
  EXPECT_EQ(MessageOf(MakeCallGrammar(with_tools(10'000), nullptr).status()),
            "the grammar is too large: it has more than 200000 parts");
  CallGrammarOptions abandoned = with_tools(1000);
  abandoned.stop = [] { return true; };
  EXPECT_EQ(MakeCallGrammar(abandoned, nullptr).status().code(), StatusCode::kCancelled);
}

TEST(CallGrammar, ErrorsNameTheTool) {
  CallGrammarOptions options = OptionsOf("tagged_calls");
  options.tools[0].parameters =
      jinja::ParseJson(R"({"type": "object", "minProperties": 2})").value();
  const Status status = MakeCallGrammar(options, nullptr).status();
  EXPECT_NE(MessageOf(status).find("'weather': #"), std::string_view::npos) << status;
}

}  // namespace
}  // namespace kvasir
