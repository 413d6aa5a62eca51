// Answers that jinja2 has rendered through a template are read back, and its grammar allows them.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "base/json.h"
#include "base/rng.h"
#include "text/chat/answer_parser.h"
#include "text/chat/call_grammar.h"
#include "text/chat/chat_for_test.h"
#include "text/grammar/walk_for_test.h"
#include "text/marker.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace forms_test {
namespace {

using Json = nlohmann::json;  // Its objects are equal whatever the order of their members.
using Tools = std::vector<CallGrammarOptions::Tool>;

const std::filesystem::path& OwnFolder() {
  static const auto* const kFolder = new std::filesystem::path(KVASIR_TESTDATA_DIR "/forms");
  return *kFolder;
}

AnswerFormat FormatIn(const std::filesystem::path& folder, const std::string& name) {
  const std::string source = ReadFile(folder / (name + ".jinja"));
  return ChatTemplate::Parse(source, "<s>", "</s>").value().answer_format();
}

Tools SampleTools() {
  const auto cases = nlohmann::ordered_json::parse(ReadFile(KVASIR_TESTDATA_DIR "/answers.json"));
  Tools tools;
  for (const auto& tool : cases["tools"]) {
    tools.push_back({tool["function"]["name"], ValueOf(tool["function"]["parameters"]), false});
  }
  return tools;
}

Tools OneTool(std::string_view parameters, bool strict = true) {
  return {{"f", jinja::ParseJson(parameters).value(), strict}};
}

CallGrammarOptions RulesFor(const AnswerFormat& format, Tools tools, bool must_call) {
  CallGrammarOptions rules;
  rules.format = format;
  rules.tools = std::move(tools);
  rules.must_call = must_call;
  return rules;
}

// The parts of an answer that comes in pieces of this size, as answers.json has them. The arguments of an incomplete call are a string.
Json Read(const CallGrammarOptions& rules, std::string_view text, size_t piece, bool guaranteed,
          bool cut = false) {
  AnswerParser::Options options = {rules.format, {}, std::string(rules.prompt_end), 0, guaranteed};
  for (const CallGrammarOptions::Tool& tool : rules.tools) {
    options.tools.push_back(tool.name);
    options.parameters.push_back(tool.parameters);
  }
  AnswerParser parser(std::move(options));
  Json parts = Json::object();
  std::string arguments;
  const auto add = [&](const std::vector<AnswerEvent>& events) {
    using Kind = AnswerEvent::Kind;
    for (const AnswerEvent& event : events) {
      const char* const part = event.kind == Kind::kContent ? "content" : "thoughts";
      if (event.kind <= Kind::kReasoning) parts[part] = parts.value(part, "") + event.text;
      if (event.kind == Kind::kCallBegin) {
        parts["calls"].push_back(Json::array({event.text, ""}));
        arguments.clear();
      }
      if (event.kind == Kind::kArguments) parts["calls"].back()[1] = arguments += event.text;
      if (event.kind != Kind::kCallEnd) continue;
      parts["calls"].back()[1] = Json::parse(std::exchange(arguments, ""), nullptr, false);
    }
  };
  for (size_t at = 0; at < text.size(); at += piece) add(parser.Feed(text.substr(at, piece)));
  add(parser.Finish(cut));
  return parts;
}

// The longest beginning of `text` that is a whole answer under `grammar`, or npos.
size_t AllowedSize(const Grammar::Shared& grammar, std::string_view text) {
  GrammarMatcher matcher(grammar, nullptr);
  size_t size = std::string_view::npos;
  for (size_t i = 0; i < text.size() && matcher.Accept(text.substr(i, 1)) == 1; ++i) {
    if (matcher.can_end()) size = i + 1;
  }
  return size;
}

bool Allows(const CallGrammarOptions& rules, std::string_view text) {
  return AllowedSize(MakeCallGrammar(rules, nullptr).value(), text) == text.size();
}

// Checks one entry of rendered.json.
void CheckAnswer(const AnswerFormat& format, const Tools& tools, Json wanted, GrammarCache* cache) {
  const std::string prompt = wanted["prompt"], text = wanted["text"], name = wanted["name"];
  SCOPED_TRACE(fmt::format("{}, {}: {}", wanted["template"].get<std::string>(), name,
                           wanted["text"].dump()));
  for (const char* const key : {"template", "name", "prompt", "text"}) wanted.erase(key);
  const auto trimmed = [](Json parts) {
    if (parts.contains("content")) parts["content"] = Trim(parts["content"].get<std::string>());
    return parts;
  };
  CallGrammarOptions rules = RulesFor(format, tools, !wanted.contains("content"));
  rules.prompt_end = prompt;
  const Json whole = Read(rules, text, text.size(), false);
  ASSERT_EQ(trimmed(whole), wanted);
  for (const size_t piece : {1, 2, 3, 7})
    ASSERT_EQ(Read(rules, text, piece, false), whole) << piece;
  if (name == "markers in a string") return;  // A grammar forbids those that end the string.
  // The grammar ends before or inside the markers that end the turn.
  const size_t size = AllowedSize(MakeCallGrammar(rules, cache).value(), text);
  ASSERT_NE(size, std::string::npos) << "the grammar forbids it";
  for (const size_t piece : {size, size_t{1}}) {
    ASSERT_EQ(trimmed(Read(rules, text.substr(0, size), piece, true)), wanted) << size;
  }
  if (!wanted.contains("calls")) return;
  // Where the tool that is called last is withheld, nothing makes that call.
  const std::string called = wanted["calls"].back()[0];
  rules.must_call = false;
  rules.withheld = {called};
  for (const bool none : {false, true}) {
    CallGrammarOptions without = rules;
    for (const auto& tool : none ? tools : Tools()) without.withheld.push_back(tool.name);
    std::erase_if(without.tools, [&](const auto& tool) { return none || tool.name == called; });
    GrammarMatcher matcher(MakeCallGrammar(without, cache).value(), nullptr);
    EXPECT_LT(matcher.Accept(text), text.rfind(called) + called.size() + 1) << none;
  }
}

// Returns the number of templates that render a call.
size_t CheckFolder(const std::filesystem::path& folder) {
  const Tools tools = SampleTools();
  std::map<std::string, std::vector<Json>> answers;
  for (const Json& answer : Json::parse(ReadFile(folder / "rendered.json"))) {
    answers[answer["template"]].push_back(answer);
  }
  size_t count = 0;
  for (const auto& [name, rendered] : answers) {
    const AnswerFormat format = FormatIn(folder, name);
    GrammarCache cache;
    for (const Json& answer : rendered) CheckAnswer(format, tools, answer, &cache);
    count += rendered.front().contains("calls") ? 1 : 0;
  }
  return count;
}

TEST(AnswerForms, WhatJinja2RendersIsReadBackAndAllowed) {
  EXPECT_EQ(CheckFolder(OwnFolder()), 11U);
  // The templates of published models are not ours to keep. docs/dev/TESTING.md says how to try them.
  const char* const folder = std::getenv("KVASIR_TEST_TEMPLATES");  // NOLINT(concurrency-mt-unsafe)
  if (folder == nullptr) return;
  const size_t count = CheckFolder(folder);
  fmt::print("{} templates render calls\n", count);
  EXPECT_GT(count, 0U);
}

TEST(AnswerForms, WhateverAGrammarAllowsIsAValidCall) {
  constexpr std::string_view kSchema = R"({"type": "object", "properties": {
      "s": {"type": "string", "maxLength": 5}, "n": {"type": "integer", "minimum": 1, "maximum": 7},
      "e": {"enum": ["1", "a b"]}, "p": {"type": "string", "pattern": "^[0-9<']{2}$"},
      "l": {"type": "array", "maxItems": 2, "items": {"$ref": "#/$defs/o"}}}, "required": ["s", "l"],
      "$defs": {"o": {"properties": {"b": {"type": "boolean"}, "a": {"type": "string", "maxLength": 2}},
      "required": ["b"]}}})";
  const std::unique_ptr<Tokenizer> tokenizer = SmallBpeVocabulary().Create();
  for (const auto& entry : std::filesystem::directory_iterator(OwnFolder())) {
    if (entry.path().extension() != ".jinja") continue;
    CallGrammarOptions rules =
        RulesFor(FormatIn(OwnFolder(), entry.path().stem()), OneTool(kSchema), true);
    rules.parallel = false;
    rules.format.thoughts = {};  // Random thoughts never end.
    const Grammar::Shared grammar = MakeCallGrammar(rules, nullptr).value();
    size_t complete = 0;
    for (uint64_t seed = 0; seed < 12; ++seed) {
      const std::string text = RandomText(grammar, *tokenizer, seed, 800);
      if (AllowedSize(grammar, text) != text.size()) continue;
      ++complete;
      const Json parts = Read(rules, text, 3, true);
      SCOPED_TRACE(fmt::format("{}: {} is {}", entry.path().stem().string(), text, parts.dump()));
      ASSERT_TRUE(parts.size() == 1 && parts.at("calls").size() == 1);
      const Json& made = parts["calls"][0][1];
      EXPECT_LE(made.at("s").get<std::string>().size(), 5U * 4);
      EXPECT_TRUE(made.value("n", 1) >= 1 && made.value("n", 1) <= 7);
      EXPECT_TRUE(made.value("e", "1") == "1" || made["e"] == "a b");
      EXPECT_EQ(made.value("p", "00").size(), 2U);
      EXPECT_TRUE(made.at("l").is_array() && made["l"].size() <= 2);
      for (const Json& item : made["l"])
        EXPECT_TRUE(item.at("b").is_boolean() && item.value("a", Json("")).is_string());
    }
    EXPECT_GT(complete, 6U) << entry.path();
  }
}

TEST(AnswerForms, AModelThatBeginsItsOwnMessagesGetsNoHeader) {
  const std::string source = ReadFile(OwnFolder() / "messages.jinja") +
                             "{% if add_generation_prompt %}<|message_model|>{% endif %}";
  const ChatTemplate parsed = ChatTemplate::Parse(source, "", "").value();
  ChatInput chat;
  chat.messages = jinja::ParseJson(R"([{"role": "user", "content": "u"}])").value();
  chat.add_generation_prompt = chat.adapt_tools = true;
  const std::string prompt = parsed.Render(chat).value().bytes();
  EXPECT_EQ(prompt, "<|message_user|><|content_text|>u<|end_message|>");
  CallGrammarOptions rules = RulesFor(parsed.answer_format(), OneTool("{}"), false);
  rules.prompt_end = prompt;
  const std::string text =
      "<|message_model|><|content_text|>a<|end_message|>"
      "<|message_model|><|content_thinking|>b<|end_message|>"
      "<|message_model|><|content_text|>c<|end_message|>";
  EXPECT_EQ(Read(rules, text, 1, false), Json({{"content", "ac"}, {"thoughts", "b"}}));
  EXPECT_TRUE(Allows(rules, text));
}

TEST(AnswerForms, TypesComeFromTheSchema) {
  const AnswerFormat format = FormatIn(OwnFolder(), "tag_pairs");
  const struct {
    const char *schema, *written, *wanted;
  } cases[] = {
      {R"({"type": "string"})", "null", R"("null")"},
      {R"({"type": ["string", "null"]})", "None", "null"},
      {R"({"type": ["string", "null"]})", "12", R"("12")"},
      {R"({"anyOf": [{"type": "integer"}, {"type": "null"}]})", " 12 ", "12"},
      {R"({"$ref": "#/$defs/text"})", "[1]", R"("[1]")"},
      {R"({"enum": ["1", 2]})", "2", "2"},
      {R"({"type": "integer"})", "many", R"("many")"},
      {R"({"type": "array"})", R"([('\x41\'', True,), "\q"])", R"([["A'", true], "\\q"])"},
      {"{}", R"({"a": 1.5})", R"({"a": 1.5})"},
      {"{}", "1 of 2", R"("1 of 2")"},
      {"{}", "[1 2]", R"("[1 2]")"},
      {"{}", "(1)", R"~("(1)")~"},
      {"{}", "['tis", R"("['tis")"},
      {R"({"type": "array"})", R"(["</v></job>"])", R"(["</v></job>"])"},
      {R"({"$dynamicRef": "#/$defs/text"})", "1", R"("1")"},
      {R"({"$ref": "#/properties/x"})", "1", "1"},
  };
  for (const auto& [schema, written, wanted] : cases) {
    const Tools tools = OneTool(fmt::format(
        R"({{"properties": {{"x": {}}}, "$defs": {{"text": {{"type": "string"}}}}}})", schema));
    const Json parts = Read(RulesFor(format, tools, false),
                            fmt::format("<job>f<k>x</k><v>{}</v></job>", written), 1, false);
    EXPECT_EQ(parts.at("calls")[0][1]["x"], Json::parse(wanted)) << schema << " " << written;
  }
}

// A call of f in `form` with these members, each given by its key and the text of its value.
std::string CallWith(const CallForm& form, const std::map<std::string, std::string>& values,
                     std::string_view type = "json") {
  const MemberSyntax& members = form.members;
  std::string text = form.open + ReplaceAll(form.head, {&kNameSlot, 1}, "f");
  for (const auto& [key, value] : values) {
    if (key != values.begin()->first) text += members.separator;
    const std::string member =
        fmt::format("{0}{1}{2}{1}{3}", members.key, members.pad, value, members.close);
    text += ReplaceAll(ReplaceAll(member, {&kKeySlot, 1}, key), {&kWordSlot, 1}, type);
  }
  return text + form.close;
}

// The judge is the grammar of the same schema for JSON, in which each value shows its type.
TEST(AnswerForms, ValuesWithoutQuotesAreValidForAStrictTool) {
  std::string many = R"({"const": "12"})";
  for (int i = 100; i < 700; ++i) many.insert(0, fmt::format(R"({{"const": {}}}, )", i));
  const auto of_x = [](std::string_view schema) {
    return fmt::format(R"("properties": {{"x": {}, "y": {{"const": "s"}}}})", schema);
  };
  const struct {
    std::string schema;
    std::vector<std::string> wanted;  // These values of x stay possible. Empty: it may be refused.
  } cases[] = {
      {of_x(R"({"type": ["string", "integer"], "maximum": 7})"), {"1", "12 a", "007", "true"}},
      {of_x(R"({"type": ["string", "null"], "maxLength": 3000})"), {"12", "None", "[1]", ""}},
      {of_x(R"({"anyOf": [{"enum": ["a"]}, {"type": "integer"}]})"), {"a", "12"}},
      {of_x(R"({"enum": ["1", 12, "true", false, "a"]})"), {"12", "a"}},
      {of_x(R"({"type": ["string", "array"], "minItems": 2})"), {"[a]", "12", "{}"}},
      {of_x(R"({"type": ["string", "object"], "required": ["a"]})"), {"a", "[1]"}},
      {of_x(R"({"allOf": [{"type": ["string", "null"]}, {"type": "string"}]})"), {"a", "12"}},
      {of_x(R"({"type": ["string", "integer"], "not": {"const": 12}})"), {"1", "a"}},
      {of_x(R"({"oneOf": [{"type": ["string", "integer"]}, {"const": 12}]})"), {"1", "a"}},
      {of_x(R"({"$ref": "#/$defs/small"})"), {"1", "a"}},
      {of_x(fmt::format(R"({{"anyOf": [{}]}})", many)), {}},
      {R"("anyOf": [{"properties": {"x": {"type": "integer"}, "y": {"const": "n"}}},
          {"properties": {"x": {"type": "string"}, "y": {"const": "s"}}}])",
       {"a"}},
  };
  for (const char* const name : {"tag_lines", "tag_pairs", "tag_types", "tag_tree"}) {
    const AnswerFormat format = FormatIn(OwnFolder(), name);
    for (const auto& [schema, wanted] : cases) {
      const Tools tools = OneTool(fmt::format(
          R"({{"type": "object", {}, "required": ["x", "y"],
              "$defs": {{"small": {{"type": ["string", "integer"], "maximum": 7}}}}}})",
          schema));
      const CallGrammarOptions rules = RulesFor(format, tools, true);
      const StatusOr<Grammar::Shared> grammar = MakeCallGrammar(rules, nullptr);
      if (!grammar.ok() && wanted.empty()) continue;
      ASSERT_TRUE(grammar.ok()) << MessageOf(grammar.status());
      const Grammar::Shared judge = Grammar::FromSchema(tools.front().parameters).value();
      for (const std::string x : {"1", "12", " 12 ", "1.2e1", "12 a", "007", "true", "None", "[1]",
                                  "[a]", "[\"", "{}", "a", ""}) {
        SCOPED_TRACE(fmt::format("{}: '{}' for {}", name, x, schema.substr(0, 100)));
        bool allowed = false;
        for (const char* const type : {"text", "json"}) {
          const std::string text = CallWith(format.calls.front(), {{"x", x}, {"y", "s"}}, type);
          if (AllowedSize(*grammar, text) != text.size()) continue;
          allowed = true;
          const std::string made = Read(rules, text, 1, true).at("calls")[0][1].dump();
          EXPECT_EQ(AllowedSize(judge, made), made.size()) << made;
        }
        EXPECT_TRUE(allowed || std::count(wanted.begin(), wanted.end(), x) == 0);
      }
    }
  }
}

TEST(AnswerForms, AStrictToolIsRefusedIfItsArgumentsCannotBeReadBack) {
  const struct {
    const char *form, *properties, *wanted;
  } cases[] = {
      {"tag_lines", R"({"a>b": {}})", "#/properties/a>b is not supported: this model writes keys"},
      {"own_quotes", R"({"x": {"properties": {"a:1": {}}}})", "#/properties/x/properties/a:1 is"},
      {"tag_tree", R"({"x": {"const": ["1"]}})", "enum and const must not have arrays"},
      {"tag_tree", R"({"x": {"type": ["string", "array"], "minLength": 1}})", "writes empty"},
      {"tag_tree", R"({"x": {"type": ["object", "array"], "minItems": 1}})", "writes empty"},
  };
  for (const auto& [form, properties, wanted] : cases) {
    const std::string schema = fmt::format(R"({{"type": "object", "properties": {}}})", properties);
    CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), form), OneTool(schema), true);
    const Status refusal = MakeCallGrammar(rules, nullptr).status();
    EXPECT_NE(MessageOf(refusal).find(wanted), std::string::npos) << MessageOf(refusal);
    rules.tools.front().strict = false;
    EXPECT_TRUE(MakeCallGrammar(rules, nullptr).ok()) << properties;
  }
}

TEST(AnswerForms, EverySyntaxKeepsValidValues) {
  const Tools tools = OneTool(R"({"type": "object", "required": ["id"], "properties": {
      "text": {"type": "string", "pattern": "\\S", "maxLength": 2000}, "size": {"minimum": 0},
      "link": {"format": "uri"}, "id": {"type": "integer"}}, "patternProperties": {"^x_": {"const": 1}}})");
  const Json wanted =
      Json::parse(R"({"id": 1290384756102938475, "link": "http://localhost:11434/v1",
      "size": 2.5e-9, "text": "a < b", "x_a": 1})");
  for (const char* const name :
       {"tag_lines", "tag_pairs", "tag_types", "tag_tree", "own_quotes", "python_bare"}) {
    const CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), name), tools, true);
    const CallForm& form = rules.format.calls.front();
    const auto call = [&](const Json& arguments) {
      std::map<std::string, std::string> values;
      for (const auto& [key, value] : arguments.items()) {
        values[key] = ReplaceAll(value.dump(), "\"", form.members.quote);
        if (form.members.cdata && key == "text") values[key] = "<![CDATA[" + values[key] + "]]>";
      }
      return CallWith(form, values);
    };
    EXPECT_TRUE(Allows(rules, call(wanted))) << call(wanted);
    EXPECT_EQ(Read(rules, call(wanted), 1, true).at("calls")[0][1], wanted) << name;
    for (const char* const key : {"link", "size", "x_a", "y"}) {
      EXPECT_FALSE(Allows(rules, call({{"id", 1}, {key, -1}}))) << name << " " << key;
    }
  }
}

TEST(AnswerForms, AConstrainedStringInSingleQuotesMayHaveEscapes) {
  const Tools tools = OneTool(R"({"properties": {"x": {"items": {"maxLength": 3}}}})");
  const CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), "python_bare"), tools, true);
  const std::string text = CallWith(rules.format.calls.front(), {{"x", R"(['\'\n\\'])"}});
  EXPECT_TRUE(Allows(rules, text));
  EXPECT_EQ(Read(rules, text, 1, true).at("calls")[0][1]["x"][0], "'\n\\");
}

TEST(AnswerForms, OnlyAStrictToolLosesABranchOfOneOfThatAnotherCovers) {
  for (const bool strict : {false, true}) {
    const Tools tools = OneTool(
        R"({"properties": {"x": {"oneOf": [{"const": "a"}, {"type": "string"}]}}})", strict);
    const CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), "tag_pairs"), tools, true);
    EXPECT_EQ(Allows(rules, CallWith(rules.format.calls.front(), {{"x", "a"}})), !strict);
  }
}

TEST(AnswerForms, KeysMayHaveAnyCharacters) {
  for (const char* const name : {"tag_lines", "tag_tree", "own_quotes", "python_bare"}) {
    const AnswerFormat format = FormatIn(OwnFolder(), name);
    const auto check = [&](const std::string& key, const std::string& schema) {
      const CallGrammarOptions rules = RulesFor(format, OneTool(schema, false), true);
      const std::string text = CallWith(format.calls.front(), {{"#", "1"}, {key, "2"}});
      EXPECT_TRUE(Allows(rules, text)) << text;
      for (const bool guaranteed : {false, true}) {
        EXPECT_EQ(Read(rules, text, 1, guaranteed).at("calls")[0][1], Json({{"#", 1}, {key, 2}}));
      }
    };
    for (const char* const key : {"größe", "$filter", "src/a b.py"}) {
      check(key, R"({"type": "object"})");
    }
    for (const char* const key : {"price (USD)", "xml:lang", "a=b", "it's"}) {
      check(key, fmt::format(R"({{"properties": {{"#": {{}}, "{}": {{}}}}}})", key));
    }
  }
}

TEST(AnswerForms, AClosingMarkerThatIsCutOffIsNoText) {
  AnswerFormat format = FormatIn(OwnFolder(), "tag_pairs");
  format.calls.front().close += "<|close|>calls";
  const std::string text = CallWith(format.calls.front(), {});
  for (size_t cut = 1; cut <= std::string_view("<|close|>calls").size(); ++cut) {
    EXPECT_EQ(
        Read(RulesFor(format, OneTool("{}"), false), text.substr(0, text.size() - cut), 1, false),
        Json::parse(R"({"calls": [["f", {}]]})"));
  }
}

TEST(AnswerForms, AMarkerOfThoughtsThatIsCutOffIsNoText) {
  const CallGrammarOptions rules =
      RulesFor(FormatIn(OwnFolder(), "channels"), OneTool("{}"), false);
  for (const size_t piece : {1, 100}) {
    EXPECT_EQ(Read(rules, "<|lane|>mind", piece, false), Json::object());
    for (const std::string end : {"<|more|>", "<|more|><|from|>assistant<|lane|>op"}) {
      EXPECT_EQ(Read(rules, "<|lane|>mind<|body|>Hm." + end, piece, false),
                Json({{"thoughts", "Hm."}}));
    }
  }
}

TEST(AnswerForms, AKeyWithoutQuotesMayHaveColons) {
  const Tools tools = OneTool(R"({"properties": {"x": {"type": "object"}}})");
  const CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), "own_quotes"), tools, false);
  for (const size_t piece : {1, 1000}) {
    const Json parts =
        Read(rules, "<|job>do:f{x:{xml:lang:<|q|>a:1<|q|>,http://b:true,c:2}}<job|>", piece, false);
    EXPECT_EQ(parts.at("calls")[0][1]["x"],
              Json::parse(R"({"xml:lang": "a:1", "http://b": true, "c": 2})"));
  }
}

TEST(AnswerForms, ACallThatIsCutOffIsIncomplete) {
  const Tools tools = SampleTools();
  for (const Json& answer : Json::parse(ReadFile(OwnFolder() / "rendered.json"))) {
    if (answer["name"] != "one call") continue;
    const CallGrammarOptions rules =
        RulesFor(FormatIn(OwnFolder(), answer["template"]), tools, false);
    const std::string text = answer["text"];
    for (size_t size = 1; size <= text.rfind('3') + 1; ++size) {
      const std::string cut = text.substr(0, size);
      for (const bool guaranteed : {false, true}) {
        const Json begun = Read(rules, cut, 2, guaranteed, /*cut=*/true);
        if (!begun.contains("calls") && size <= text.rfind('3')) continue;
        ASSERT_EQ(begun.size(), 1U) << cut;
        const std::string arguments = begun.at("calls")[0][1];
        EXPECT_EQ(begun["calls"][0][0], answer["calls"][0][0]) << cut;
        EXPECT_EQ(FindJsonError(arguments), arguments.size()) << cut;
      }
    }
  }
}

TEST(AnswerForms, AStringIsReportedBeforeItsEndAndItsToolNeedNotBeOffered) {
  for (const Json& answer : Json::parse(ReadFile(OwnFolder() / "rendered.json"))) {
    if (answer["name"] != "one call") continue;
    const AnswerFormat format = FormatIn(OwnFolder(), answer["template"]);
    const std::string text = answer["text"], name = answer["calls"][0][0];
    SCOPED_TRACE(text);
    EXPECT_EQ(Read(RulesFor(format, OneTool("{}"), false), text, 1, false).at("calls"),
              answer["calls"]);
    AnswerParser parser({format, {name}, ""});
    parser.Feed(text.substr(0, text.find("Oslo")) + "a long name of a ");
    const std::vector<AnswerEvent> events = parser.Feed("town");
    ASSERT_EQ(events.size(), 1U);
    EXPECT_EQ(events[0].kind, AnswerEvent::Kind::kArguments);
    EXPECT_TRUE(events[0].text.ends_with("town"));
  }
}

TEST(AnswerForms, PiecesDoNotChangeWhatADamagedAnswerMeans) {
  const Tools tools = SampleTools();
  std::map<std::string, AnswerFormat> formats;
  Rng rng(5);
  for (const Json& answer : Json::parse(ReadFile(OwnFolder() / "rendered.json"))) {
    const std::string name = answer["template"], good = answer["text"];
    if (!formats.contains(name)) formats[name] = FormatIn(OwnFolder(), name);
    const CallGrammarOptions rules = RulesFor(formats[name], tools, false);
    const std::vector<std::string_view> units = UnitsOf(good);
    for (int round = 0; round < 20; ++round) {
      std::string text;
      for (const std::string_view unit : units) {
        if (rng.Below(units.size()) > 1) text += unit;
        if (rng.Below(units.size()) < 2) text += units[rng.Below(units.size())];
      }
      const bool guaranteed = round % 2 == 0;
      // Arguments that are no JSON compare as unequal, so the texts are compared.
      ASSERT_EQ(Read(rules, text, 1, guaranteed).dump(),
                Read(rules, text, text.size() + 1, guaranteed).dump())
          << text;
    }
  }
}

constexpr std::string_view kThreeMembers =
    R"({"properties": {"a": {"type": "string"}, "b": {"type": "string"}, "n": {"type": "integer"}}})";

// Reads calls of f in the form of Qwen3.5, in pieces and as a whole.
Json ReadLines(const std::string& text, bool cut = false) {
  const CallGrammarOptions rules =
      RulesFor(FormatIn(OwnFolder(), "tag_lines"), OneTool(kThreeMembers), false);
  const Json whole = Read(rules, text, text.size(), false, cut);
  EXPECT_EQ(Read(rules, text, 1, false, cut), whole) << text;
  Json arguments = Json::array();
  for (const Json& call : whole.at("calls")) arguments.push_back(call[1]);
  return arguments;
}

std::string LinesCall(const std::string& members) {
  return "<job>\n<run=f>\n" + members + "\n</run>\n</job>";
}

TEST(AnswerForms, AnUnusedKeyOrTheEndingOfTheCallEndsAnOpenValue) {
  const std::string open = LinesCall("<set=a>\nx"), closed = LinesCall("<set=a>\ny\n</set>");
  EXPECT_EQ(ReadLines(open), Json::parse(R"([{"a": "x"}])"));
  for (const char* const between : {"\n", "\nAnd now:\n"}) {
    EXPECT_EQ(ReadLines(fmt::format("{}{}{}", open, between, closed)),
              Json::parse(R"([{"a": "x"}, {"a": "y"}])"));
  }
  EXPECT_EQ(ReadLines(LinesCall("<set=a>\n<set=n>\n3\n<set=b>\nx\ny\n")),
            Json::parse(R"([{"a": "", "n": 3, "b": "x\ny\n"}])"));
}

TEST(AnswerForms, AValueThatMentionsMarkersStaysWhole) {
  const std::string example = LinesCall("<set=b>\nx\n</set>\n<set=n>\n1\n</set>");
  const std::string values[] = {
      "Write <set=n> first.\n<set=colour>\n</run>",
      "x\n<set=n> is a number",
      "x\n<set=n>: a number",
      "x\n<set=b>\ny",
      "x\n</run>\n</job>",
      "x\n</run>\n</job>\nfollows <set=a> here",
      "x\n  <set=n>\n1",
      "<job>\n<run=f>\n<set=a>\nand so on",
      example,
      "Two:\n" + example + "\n" + LinesCall("<set=a>\nx\n</set>") + "\nThe end."};
  for (const std::string& value : values) {
    const std::string call = LinesCall("<set=a>\n" + value + "\n</set>\n<set=b>\nz\n</set>");
    const Json wanted = {{"a", value}, {"b", "z"}};
    EXPECT_EQ(ReadLines(fmt::format("{0}\n{0}", call)), Json::array({wanted, wanted}));
  }
}

TEST(AnswerForms, ACallIsIncompleteIfAMarkerMayBeMissingOrMentioned) {
  for (const std::string value :
       {"x\n<set=n>\nis a number", "```\n<set=b>\n```", "<set=c>\n<set=b>\nx",
        "x\n<set=b>\n<set=c>", "x\n\n<set=b>\ny"}) {
    EXPECT_TRUE(ReadLines(LinesCall("<set=a>\n" + value + "\n</set>")).at(0).is_string()) << value;
  }
  EXPECT_TRUE(ReadLines(LinesCall("<set=a>\nx") + "\nends a", /*cut=*/true).at(0).is_string());
  for (const std::string end : {"\n</a>", "\n</set", "\n</run>", "<set=n>\n3\n</set>"}) {
    EXPECT_TRUE(ReadLines(LinesCall("<set=a>\nx" + end)).at(0).is_string()) << end;
  }
  const std::string with_example =
      LinesCall("<set=a>\n" + LinesCall("<set=a>\nx\n</set>") + "\nmore");
  EXPECT_TRUE(ReadLines(with_example).at(0).is_string());
  EXPECT_TRUE(
      ReadLines(with_example.substr(0, with_example.find("more")), /*cut=*/true).at(0).is_string());
  const CallGrammarOptions pairs =
      RulesFor(FormatIn(OwnFolder(), "tag_pairs"), OneTool(kThreeMembers), false);
  EXPECT_TRUE(Read(pairs, "<job>f<k>a</k><v>s = '<k>b</k><v>'</v></job>", 1, false)
                  .at("calls")[0][1]
                  .is_string());
}

TEST(AnswerForms, CodeWithQuotesStaysWholeInAStringWithoutEscapes) {
  const CallGrammarOptions rules =
      RulesFor(FormatIn(OwnFolder(), "python_raw"), OneTool(kThreeMembers), false);
  const std::string code = "# don't\nf(line.split('='))\n";
  const std::string text = CallWith(rules.format.calls.front(), {{"a", "'" + code + "'"}});
  EXPECT_EQ(Read(rules, text, 1, false).at("calls")[0][1], Json({{"a", code}}));
}

TEST(AnswerForms, SingleQuotesHavePythonsEscapesIfPythonCouldHaveWrittenThem) {
  const CallGrammarOptions rules =
      RulesFor(FormatIn(OwnFolder(), "python_raw"), OneTool(kThreeMembers), false);
  const std::pair<std::string, std::string> cases[] = {{R"('a\nprint(\'b\')')", "a\nprint('b')"},
                                                       {"'it's\nv\\n'", "it's\nv\\n"},
                                                       {R"('s/a\/b/ \033')", "s/a\\/b/ \033"},
                                                       {R"('C:\new\dir')", R"(C:\new\dir)"}};
  for (const auto& [written, meant] : cases) {
    const std::string text = CallWith(rules.format.calls.front(), {{"a", written}});
    EXPECT_EQ(Read(rules, text, 1, false).at("calls")[0][1], Json({{"a", meant}}));
  }
}

// Random calls of f in `form`, in parts. Each part with an odd index is a closing marker.
std::vector<std::string> RandomCalls(const CallForm& form, Rng& rng, Json* calls) {
  std::vector<std::string> parts = {form.open};
  const auto close = [&](std::string_view marker) {
    parts.insert(parts.end(), {std::string(marker), ""});
  };
  const MemberSyntax& members = form.members;
  for (uint64_t left = form.between.has_value() ? 1 + rng.Below(3) : 1; left-- > 0;) {
    Json arguments = Json::object();
    for (const char* const key : {"a", "b"}) {
      if (rng.Below(3) > 0) arguments[key] = fmt::format("text {}", rng.Below(1000));
    }
    if (rng.Below(2) > 0) arguments["n"] = rng.Below(1000);
    calls->push_back(Json::array({"f", arguments}));
    parts.back() += form.head;
    if (form.syntax == CallForm::Syntax::kJson) {
      parts.back() += arguments.dump();
      parts.back().pop_back();
      close("}");
      arguments.clear();
    }
    const std::string gap =
        !members.pad.empty() || (!members.close.empty() && rng.Below(2) == 0) ? "\n" : "";
    parts.back() += gap;
    for (const auto& [key, value] : arguments.items()) {
      const std::string quote = value.is_string() ? members.quote : "";
      parts.back() +=
          fmt::format("{}{}{}{}{}{}", key == arguments.begin().key() ? "" : members.separator,
                      ReplaceAll(members.key, {&kKeySlot, 1}, key), members.pad, quote,
                      ReplaceAll(value.dump(), "\"", ""), members.pad);
      const bool drops_line = !members.pad.empty() && rng.Below(2) == 0;
      close(quote + ReplaceAll(members.close, {&kKeySlot, 1}, key) + (drops_line ? gap : ""));
      parts.back() += drops_line ? "" : gap;
    }
    const std::string ending = left > 0 ? form.between.value_or("") : form.close;
    const std::vector<std::string_view> closing = UnitsOf(form.close);
    for (const std::string_view unit : UnitsOf(TrimLeft(ending))) {
      if (std::ranges::count(closing, unit) > 0) {
        close(unit);
      } else {
        parts.back() += unit;
      }
    }
  }
  for (std::string& part : parts) {
    std::ranges::replace(part, kNameSlot, 'f');
    std::ranges::replace_if(part, IsSlot, '1');
  }
  return parts;
}

void CheckDroppedMarkers(const CallGrammarOptions& rules, const CallForm& form, uint64_t seed) {
  Rng rng(Mix64(seed));
  Json wanted;
  const std::vector<std::string> parts = RandomCalls(form, rng, &wanted);
  for (size_t dropped = 1; dropped <= parts.size(); dropped += 2) {
    std::string text;
    for (size_t i = 0; i < parts.size(); ++i) text += i == dropped ? "" : parts[i];
    const Json got = Read(rules, text, text.size(), false);
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}: {} is {}", seed, text, got.dump()));
    ASSERT_EQ(Read(rules, text, 1 + rng.Below(5), false), got);
    const Json calls = got.value("calls", Json::array());
    bool is_visible = got.contains("content");
    auto next = wanted.begin();
    for (const Json& call : calls) {
      is_visible |= call[1].is_string();
      if (call[1].is_string()) continue;
      next = std::find(next, wanted.end(), call);
      ASSERT_NE(next, wanted.end());
      ++next;
    }
    ASSERT_TRUE(calls == wanted || (is_visible && dropped < parts.size()));
  }
}

TEST(AnswerForms, WithoutOneClosingMarkerCallsAreRightOrVisiblyIncomplete) {
  std::vector<std::filesystem::path> folders = {OwnFolder(), KVASIR_TESTDATA_DIR "/templates"};
  // NOLINTNEXTLINE(concurrency-mt-unsafe)
  if (const char* const more = std::getenv("KVASIR_TEST_TEMPLATES")) folders.emplace_back(more);
  for (const std::filesystem::path& folder : folders) {
    for (const auto& entry : std::filesystem::directory_iterator(folder)) {
      if (entry.path().extension() != ".jinja") continue;
      SCOPED_TRACE(entry.path());
      const CallGrammarOptions rules =
          RulesFor(FormatIn(folder, entry.path().stem()), OneTool(kThreeMembers), false);
      for (const CallForm& form : rules.format.calls) {
        if (!form.written) continue;
        for (const uint64_t seed : TestSeeds(10)) CheckDroppedMarkers(rules, form, seed);
      }
    }
  }
}

TEST(AnswerForms, WithheldToolsLeaveOtherTextFree) {
  for (const char* const name : {"tag_lines", "channels", "python_bare"}) {
    CallGrammarOptions rules = RulesFor(FormatIn(OwnFolder(), name), {}, false);
    rules.withheld = {"f"};
    EXPECT_TRUE(Allows(rules, R"([a](b) <jo for=f {"name": "f"})")) << name;
    EXPECT_FALSE(Allows(rules, "Hm <tool_call>")) << name;
  }
}

TEST(AnswerForms, OnlyStrictToolsAreRefusedForTheirKeywords) {
  const AnswerFormat format = FormatIn(OwnFolder(), "json_keyed");
  const struct {
    const char *schema, *allowed, *forbidden;
  } cases[] = {
      {R"({"type": "array", "items": {"type": "integer"}, "uniqueItems": true})", "[1, 1]",
       "[true]"},
      {R"({"type": "string", "pattern": "(a)\\1", "maxLength": 2})", R"("xy")", R"("xyz")"},
      {R"({"type": "string", "pattern": "\\p{L}", "format": "date"})", R"("2026-01-02")", R"("x")"},
      {R"({"type": "number", "multipleOf": 1.2345, "minimum": 0})", "0.125", "-1"},
      {R"({"type": "array", "not": {"const": [1]}, "maxItems": 1})", "[1]", "[1, 2]"},
      {R"({"type": "string", "oneOf": [{"format": "date"}, {"minLength": 3, "pattern": "^2"}]})",
       R"("2026-01-02")", "true"},
      {R"({"type": "object", "minProperties": 2, "additionalProperties": {"type": "null"}})", "{}",
       R"({"a": 1})"},
      {R"({"type": "object", "patternProperties": {"\\b": {}}})", R"({"c": 1})", "[]"},
      {R"({"enum": ["a", "b"], "pattern": "\\ba"})", R"("b")", R"("c")"},
      {R"({"type": "string", "$ref": "other.json"})", R"("b")", "1"},
  };
  for (const auto& [schema, allowed, forbidden] : cases) {
    const std::string parameters =
        fmt::format(R"({{"type": "object", "properties": {{"x": {}}}}})", schema);
    CallGrammarOptions rules = RulesFor(format, OneTool(parameters), true);
    EXPECT_FALSE(MakeCallGrammar(rules, nullptr).ok()) << schema;
    rules.tools.front().strict = false;
    size_t count = 0;
    ASSERT_TRUE(MakeCallGrammar(rules, nullptr, &count).ok()) << schema;
    EXPECT_EQ(count, 1U) << schema;
    const auto call = [](const char* x) {
      return fmt::format(R"(<|jobs|>[{{"f": {{"x": {}}}}}]<|/jobs|>)", x);
    };
    EXPECT_TRUE(Allows(rules, call(allowed))) << schema;
    EXPECT_FALSE(Allows(rules, call(forbidden))) << schema;
    rules.must_call = false;
    rules.content = jinja::ParseJson(schema).value();
    EXPECT_FALSE(MakeCallGrammar(rules, nullptr).ok()) << schema;
  }
}

}  // namespace
}  // namespace forms_test
}  // namespace kvasir
