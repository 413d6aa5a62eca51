#include "text/grammar/grammar.h"

#include <gtest/gtest.h>

#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "text/grammar/grammar_cache.h"
#include "text/grammar/walk_for_test.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace {

// "yes", "more" (the text is a beginning), or the number of bytes that are accepted.
std::string Judge(const Grammar::Shared& grammar, std::string_view text) {
  GrammarMatcher matcher(grammar, nullptr);
  const size_t accepted = matcher.Accept(text);
  if (accepted < text.size()) return std::to_string(accepted);
  return matcher.can_end() ? "yes" : "more";
}

struct Case {
  std::string_view text;
  std::string_view expected;
};

void Expect(const StatusOr<Grammar::Shared>& grammar, const std::vector<Case>& cases) {
  ASSERT_TRUE(grammar.ok()) << grammar.status();
  for (const Case& each : cases) EXPECT_EQ(Judge(*grammar, each.text), each.expected) << each.text;
}

std::string ErrorOf(const StatusOr<Grammar::Shared>& grammar) {
  return grammar.ok() ? "" : std::string(MessageOf(grammar.status()));
}

TEST(Gbnf, RulesChoicesAndRepetitions) {
  Expect(Grammar::FromGbnf(R"(
           root ::= greeting | list   # Two kinds of text.
           greeting ::= ("hello" | "hi") " "
             [a-zA-Z]+
           list ::= "[" [0-9]{2} ("," [0-9]{2}){1,2} "]")"),
         {{"hi Bob", "yes"},
          {"hello ", "more"},
          {"hello 1", "6"},
          {"[12,34]", "yes"},
          {"[12,34,56]", "yes"},
          {"[12]", "3"},
          {"[12,34,56,78]", "9"}});
}

TEST(Gbnf, RulesMayCallThemselves) {
  Expect(Grammar::FromGbnf("root ::= [0-9]+ | \"(\" root (\"+\" root)* \")\""),
         {{"((1+22)+(3))", "yes"}, {"((1+22)", "more"}, {"(1+)", "3"}, {"1+1", "1"}});
  // A call at the end of a rule needs no memory, so such a text may have any length.
  Expect(Grammar::FromGbnf("root ::= \"a\" root | \"b\""), {{std::string(5000, 'a') + "b", "yes"}});
}

TEST(Gbnf, CharactersAreUnicode) {
  Expect(Grammar::FromGbnf(R"(root ::= [^a-y\x00-\x1f"] "\u00e9\n" [α-ω] .)"),
         {{"z\u00e9\nβ\U0001F600", "yes"},
          {"ü\u00e9\nα\x01", "yes"},
          {"y", "0"},
          {"z\u00e9\na", "4"}});
}

TEST(Gbnf, SaysWhatIsWrongAndWhere) {
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("root ::= a")), "the rule 'a' is used, but not defined");
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("a ::= \"a\"")), "the rule 'root' is missing");
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("root ::= \"a\"\nb ::= (\"b\"")), "line 2: ')' is missing");
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("root ::= \"a\nb\"")),
            "line 1: the line ends inside a literal");
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("root ::= x root \"a\" | \"b\"\nx ::= \"c\"?")),
            "'root' begins with itself");
  EXPECT_EQ(ErrorOf(Grammar::FromGbnf("root ::= \"a\" root")), "no text is allowed");
}

TEST(Regex, MatchesTheWholeText) {
  Expect(Grammar::FromRegex(R"(^(?:\d{1,3}\.){3}\d{1,3}$|[^\W\d]+?-\x41*)"),
         {{"10.0.0.255", "yes"}, {"10.0.0.2555", "10"}, {"ab-AA", "yes"}, {"a1", "1"}, {"é", "0"}});
  Expect(Grammar::FromRegex("a{,2}b{2,}c{}"), {{"aabbbc{}", "yes"}, {"aaa", "2"}});
}

TEST(Regex, SurrogatesAreNoCharacters) {
  Expect(Grammar::FromRegex("[\\u0000-\\uffff]"), {{"\uD7FF", "yes"}, {"\xED\xA0\x80", "1"}});
}

// Too many ways to read the text, or a mask that takes too long: the answer goes on, byte by byte if
// need be, and only with what the grammar allows.
TEST(GrammarMatcher, HardGrammarsAreFollowedWithinBounds) {
  const auto tokenizer = SmallBpeVocabulary().Create();
  for (const char* text :
       {"root ::= a a a a a a a a\na ::= b b b b b b b b\nb ::= c c c c c c c c\n"
        "c ::= [a-z ]? | d?\nd ::= \"(\" root \")\"",
        "root ::= \"a\" root \"b\" | \"a\" root \"c\" | \"a\"",
        "root ::= ([a-z ]{3,9} | [a-m]{4,7} | [^x]{5,99}){2,999}"}) {
    const StatusOr<Grammar::Shared> grammar = Grammar::FromGbnf(text);
    ASSERT_TRUE(grammar.ok()) << grammar.status();
    const std::string written = RandomText(*grammar, *tokenizer, 1, 60, /*check=*/true);
    EXPECT_FALSE(written.empty()) << text;
    EXPECT_NE(Judge(*grammar, written).find_first_not_of("0123456789"), std::string::npos);
  }
}

TEST(Regex, RefusesWhatItCannotDo) {
  for (const char* pattern : {"(?=a)b", "(a)\\1", "\\bword", "a(^b)", "\\p{L}", "a++", "(?<!a)b"}) {
    EXPECT_NE(ErrorOf(Grammar::FromRegex(pattern)).find("not supported"), std::string::npos)
        << pattern << ": " << ErrorOf(Grammar::FromRegex(pattern));
  }
  for (const char* pattern : {"(a", "a)", "[a", "*a", "a{3,2}", "\\", "[z-a]", "a$b"}) {
    EXPECT_NE(ErrorOf(Grammar::FromRegex(pattern)), "") << pattern;
  }
}

TEST(Choices, MayBeginAlike) {
  Expect(Grammar::FromChoices({"yes", "yesterday", "no"}),
         {{"yes", "yes"}, {"yest", "more"}, {"yesterday", "yes"}, {"nope", "2"}});
}

TEST(GrammarMatcher, AllowsExactlyTheTokensThatItAccepts) {
  const std::vector<std::string> grammars = {
      "root ::= [a-z ]* | \"[\" root \"]\"",
      "root ::= word (\" \" word){2,5}\nword ::= [a-z]{1,3} | \"hello\" | \"w\" [a-z]*",
      "root ::= (\"a\"{2,3} \"b\"? | \"ab\"){1,4} \"!\" | item+\nitem ::= \"he\" | \"llo w\" | "
      "item2\n"
      "item2 ::= \"(\" item+ \")\"",
      "root ::= [^\"]{0,60} [\"]", "root ::= ([a-m]+ | [h-z]+ \" \")* \"\\n\"{0,3}"};
  for (const SmallVocabulary& vocabulary : {SmallBpeVocabulary(), SmallSpmVocabulary()}) {
    const auto tokenizer = vocabulary.Create();
    for (const std::string& text : grammars) {
      const StatusOr<Grammar::Shared> grammar = Grammar::FromGbnf(text);
      ASSERT_TRUE(grammar.ok()) << grammar.status();
      for (uint64_t seed = 0; seed < 20; ++seed) {
        SCOPED_TRACE(text + " seed " + std::to_string(seed));
        const std::string written = RandomText(*grammar, *tokenizer, seed, 40, /*check=*/true);
        EXPECT_NE(Judge(*grammar, written).find_first_not_of("0123456789"), std::string::npos);
      }
    }
  }
}

TEST(GrammarMatcher, CopiesGoOnByThemselves) {
  const Grammar::Shared grammar = *Grammar::FromRegex("ab*c");
  GrammarMatcher matcher(grammar, nullptr);
  ASSERT_EQ(matcher.Accept("ab"), 2u);
  GrammarMatcher copy = matcher;
  EXPECT_EQ(copy.Accept("c"), 1u);
  EXPECT_TRUE(copy.can_end());
  EXPECT_FALSE(copy.can_continue());
  EXPECT_EQ(matcher.Accept("bbc"), 3u);
}

// The automaton forgets what it learned when that takes too much memory, and goes on.
TEST(GrammarMatcher, LongTextsTakeBoundedMemory) {
  const Grammar::Shared grammar = *Grammar::FromRegex("(a|b)*a(a|b){100}c");
  GrammarMatcher matcher(grammar, nullptr);
  Rng rng(1);
  std::string text;
  for (int i = 0; i < 40'000; ++i) text += rng.Below(2) == 0 ? 'a' : 'b';
  text += "a" + std::string(100, 'b') + "c";
  for (size_t i = 0; i < text.size(); i += 1000) {
    const std::string_view piece = std::string_view(text).substr(i, 1000);
    ASSERT_EQ(matcher.Accept(piece), piece.size());
  }
  EXPECT_TRUE(matcher.can_end());
}

TEST(Grammar, HostileOnesAreRefusedOrBounded) {
  std::string nested = "a";
  for (int i = 0; i < 12; ++i) nested = "(" + nested + "{1,99}){1,99}";
  const StatusOr<Grammar::Shared> counted = Grammar::FromRegex(nested);
  ASSERT_TRUE(counted.ok()) << counted.status();
  GrammarMatcher matcher(*counted, nullptr);
  EXPECT_GT(matcher.Accept(std::string(50, 'a')), 0u);
  EXPECT_NE(ErrorOf(Grammar::FromRegex(std::string(100'000, '('))), "");
  EXPECT_NE(ErrorOf(Grammar::FromRegex(std::string(300'000, 'a'))), "");
  std::string empty = "a?";
  for (int i = 0; i < 12; ++i) empty = "(" + empty + "){20}";
  EXPECT_NE(ErrorOf(Grammar::FromRegex(empty)), "");
}

TEST(GrammarCache, CompilesOnce) {
  GrammarCache cache;
  int compiled = 0;
  const auto compile = [&] {
    ++compiled;
    return Grammar::FromRegex("a");
  };
  const Grammar::Shared first = *cache.Get("a", compile);
  EXPECT_EQ(*cache.Get("a", compile), first);
  EXPECT_EQ(compiled, 1);
  for (size_t i = 0; i < GrammarCache::kMaxGrammars; ++i) {
    ASSERT_TRUE(cache.Get(std::to_string(i), compile).ok());
  }
  EXPECT_NE(*cache.Get("a", compile), first);
}

}  // namespace
}  // namespace kvasir
