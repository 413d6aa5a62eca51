#include "text/chat/call_grammar.h"

#include <fmt/core.h>

#include <utility>

#include "text/utf8.h"

namespace kvasir {
namespace {

std::vector<uint32_t> CharactersOf(std::string_view text) {
  std::vector<uint32_t> characters;
  for (size_t at = 0; at < text.size(); at += DecodeUtf8(text, at).length) {
    characters.push_back(DecodeUtf8(text, at).code_point);
  }
  return characters;
}

// A text ends with the first `matched` characters of `marker`, and `next` is added to it. Returns
// how many characters of `marker` the text ends with now.
size_t MatchedAfter(const std::vector<uint32_t>& marker, size_t matched, uint32_t next) {
  std::vector<uint32_t> text(marker.begin(), marker.begin() + static_cast<ptrdiff_t>(matched));
  text.push_back(next);
  size_t size = text.size();
  while (size > 0 &&
         !std::equal(text.end() - static_cast<ptrdiff_t>(size), text.end(), marker.begin())) {
    --size;
  }
  return size;
}

// Rules for a text, then `marker`, then `then`. The first rule is NAME-0. Rule NAME-n applies when
// the text ends with n characters of the marker. `may_end`: the text may end without the marker.
std::string TextUpTo(std::string_view name, std::string_view marker, std::string_view then,
                     bool may_end) {
  const std::vector<uint32_t> characters = CharactersOf(marker);
  std::string rules;
  for (size_t matched = 0; matched < characters.size(); ++matched) {
    rules += fmt::format("{}-{} ::= {}", name, matched, may_end ? "\"\" | " : "");
    std::string others;
    for (size_t i = 0; i < characters.size(); ++i) {
      const size_t next = MatchedAfter(characters, matched, characters[i]);
      const std::string character = fmt::format("\\U{:08x}", characters[i]);
      if (next == 0 || others.find(character) != std::string::npos) continue;
      others += character;
      rules += next == characters.size() ? fmt::format("[{}] ({}) | ", character, then)
                                         : fmt::format("[{}] {}-{} | ", character, name, next);
    }
    rules += fmt::format("[^{}] {}-0\n", others, name);
  }
  return rules;
}

class CallGrammar {
 public:
  explicit CallGrammar(const CallGrammarOptions& options)
      : options_(options), syntax_(options.format.calls->written) {}

  std::string Rules() const {
    std::string rules = AnswerRules();
    const ThinkingTags* const thinking = options_.format.thinking;
    std::string_view prompt = options_.prompt_end;
    while (prompt.ends_with('\n') || prompt.ends_with(' ')) prompt.remove_suffix(1);
    if (thinking == nullptr || prompt.ends_with(thinking->close))
      return rules + "root ::= answer\n";
    rules += TextUpTo("thoughts", thinking->close, "[ \\t\\r\\n]{0,4} answer", /*may_end=*/false);
    if (prompt.ends_with(thinking->open)) return rules + "root ::= thoughts-0\n";
    return rules + fmt::format("root ::= answer | {} thoughts-0\n", GbnfLiteral(thinking->open));
  }

  Grammar::Schemas Schemas() const {
    Grammar::Schemas schemas;
    for (size_t i = 0; i < options_.tools.size(); ++i) {
      const auto& [name, schema] = options_.tools[i];
      schemas.push_back(
          {fmt::format("arguments-{}", i), schema, fmt::format("the parameters of '{}'", name)});
    }
    if (options_.content.has_value()) schemas.push_back({"content", *options_.content});
    return schemas;
  }

 private:
  // What follows the marker.
  std::string CallRules() const {
    std::string rules = "call ::= ";
    for (size_t i = 0; i < options_.tools.size(); ++i) {
      const std::string name = WrittenName(syntax_, options_.tools[i].first);
      const std::string head =
          fmt::format("{}{}{}", syntax_.before_name, name, syntax_.before_arguments);
      rules += fmt::format("{}{} arguments-{} {}", i == 0 ? "" : " | ", GbnfLiteral(head), i,
                           GbnfLiteral(syntax_.after_arguments));
    }
    const bool several = options_.parallel && !syntax_.between.empty();
    rules += fmt::format("\ncalls ::= {} call", GbnfLiteral(syntax_.open));
    if (several) rules += fmt::format(" ({} call)*", GbnfLiteral(syntax_.between));
    return rules + fmt::format(" {}\n", GbnfLiteral(syntax_.close));
  }

  std::string AnswerRules() const {
    if (options_.tools.empty()) return "answer ::= content\n";
    std::string rules = CallRules();
    const std::string_view marker = syntax_.marker;
    const std::string marked = fmt::format("{} calls", GbnfLiteral(marker));
    const bool has_marker = !marker.empty() && options_.prompt_end.ends_with(marker);
    if (options_.must_call) return rules + "answer ::= " + (has_marker ? "calls" : marked) + "\n";
    const std::string content = options_.content.has_value() ? "content" : "text-0";
    // Text may follow a call. Otherwise a model that wants to go on would have to call again.
    const bool goes_on = options_.parallel && !marker.empty() && !options_.content.has_value();
    std::string after_marker = goes_on ? "calls text-0" : "calls";
    // Functionary marks text, too.
    for (const std::string_view dropped : options_.format.calls->dropped) {
      const bool begins_text = dropped.size() > marker.size() && dropped.starts_with(marker);
      if (marker.empty() || !begins_text) continue;
      after_marker += fmt::format(" | {} {}", GbnfLiteral(dropped.substr(marker.size())), content);
    }
    if (options_.content.has_value()) {
      return rules +
             fmt::format("answer ::= {}\n", has_marker ? after_marker : "content | " + marked);
    }
    if (marker.empty()) {
      // Other text does not begin like JSON.
      return rules +
             "answer ::= calls | text-0\n"
             "text-0 ::= \"\" | [ \\t\\r\\n] text-0 | [^ \\t\\r\\n\\[{] .*\n";
    }
    return rules + TextUpTo("text", marker, after_marker, /*may_end=*/true) +
           fmt::format("answer ::= {}\n", has_marker ? after_marker : "text-0");
  }

  const CallGrammarOptions& options_;
  const CallSyntax& syntax_;
};

}  // namespace

StatusOr<Grammar::Shared> MakeCallGrammar(const CallGrammarOptions& options, GrammarCache* cache) {
  const CallGrammar grammar(options);
  const std::string rules = grammar.Rules();
  const Grammar::Schemas schemas = grammar.Schemas();
  const auto compile = [&] { return Grammar::FromGbnf(rules, schemas, options.stop); };
  if (cache == nullptr) return compile();
  std::string key = rules;
  for (const Grammar::NamedSchema& named : schemas) {
    if (key.size() + static_cast<size_t>(named.schema.weight()) > GrammarCache::kMaxKeyBytes) {
      return compile();
    }
    key += fmt::format("{} {}\n", named.name, jinja::ToText(named.schema).view());
  }
  return cache->Get(std::move(key), compile);
}

}  // namespace kvasir
