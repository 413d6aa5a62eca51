// Cost of constrained output: compiling a schema, and the mask of each token of an answer, for the
// vocabularies of real models. "First" is the first answer under a schema, "later" any after it.
//
//   grammar_bench MODEL.gguf...
#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <string>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "engine/loading/text_model.h"
#include "gguf/file.h"
#include "io/mapped_parts.h"
#include "text/grammar/grammar.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

struct Example {
  const char* name;
  std::string_view schema;
  std::string_view answer;
};
constexpr Example kExamples[] = {
    {"person",
     R"({"type": "object", "properties": {"name": {"type": "string"}, "age": {"type": "integer"},
         "email": {"type": "string", "format": "email"}, "hobbies": {"type": "array",
         "items": {"type": "string"}}}, "required": ["name", "age", "email", "hobbies"]})",
     R"({"name": "Margaret Hamilton", "age": 33, "email": "margaret@example.org", "hobbies": ["software engineering", "reading about the moon", "hiking in the mountains"]})"},
    {"recipe, lengths",
     R"({"type": "object", "properties": {"title": {"type": "string", "maxLength": 80},
         "course": {"enum": ["starter", "main", "dessert"]}, "steps": {"type": "array", "items":
         {"type": "object", "properties": {"text": {"type": "string", "maxLength": 200},
         "minutes": {"anyOf": [{"type": "integer", "minimum": 0, "maximum": 600}, {"type": "null"}]}},
         "required": ["text", "minutes"]}, "maxItems": 9}}, "required": ["title", "course", "steps"]})",
     R"({"title": "Pancakes with blueberries", "course": "dessert", "steps": [{"text": "Mix the flour, the milk and the eggs until the batter is smooth.", "minutes": 5}, {"text": "Let it rest.", "minutes": 30}, {"text": "Fry thin pancakes in a hot pan with a little butter, and turn them once.", "minutes": null}]})"},
    {"any object", R"({"type": "object"})",
     R"({"answer": {"city": "Paris", "country": "France", "population": 2102650, "rivers": ["Seine"]}, "sure": true, "source": null, "text": "Paris is the capital of France."})"}};

double MicrosecondsSince(std::chrono::steady_clock::time_point start) {
  return std::chrono::duration<double, std::micro>(std::chrono::steady_clock::now() - start)
      .count();
}

double Median(std::vector<double> values) {
  std::nth_element(values.begin(), values.begin() + values.size() / 2, values.end());
  return values[values.size() / 2];
}

double Sum(const std::vector<double>& values) {
  double sum = 0;
  for (const double value : values) sum += value;
  return sum;
}

// The time of each mask while the answer is followed, in microseconds.
std::vector<double> TimeMasks(const Grammar::Shared& grammar, const Tokenizer& tokenizer,
                              const std::vector<TokenId>& answer) {
  GrammarMatcher matcher(grammar, &tokenizer.trie());
  std::vector<uint64_t> mask(tokenizer.trie().mask_words());
  std::vector<double> times;
  for (const TokenId token : answer) {
    const auto start = std::chrono::steady_clock::now();
    matcher.Allow(mask);
    times.push_back(MicrosecondsSince(start));
    const std::string_view bytes = tokenizer.TokenBytes(token);
    KV_CHECK_EQ(matcher.Accept(bytes), bytes.size());
  }
  return times;
}

void Measure(const char* path) {
  const MappedParts file = *MappedParts::Open(path);
  const std::unique_ptr<TextModel> model = *TextModel::Load(*GgufFile::ParseParts(file.parts()));
  const Tokenizer& tokenizer = model->tokenizer();
  const auto start = std::chrono::steady_clock::now();
  tokenizer.trie();
  fmt::print("{}\n{} tokens, tree built in {:.0f} ms\n", path, tokenizer.vocab_size(),
             MicrosecondsSince(start) / 1000);
  fmt::print("{:16} {:>10} {:>7} {:>14} {:>14} {:>14} {:>14}\n", "schema", "compile ms", "tokens",
             "first median", "first mean us", "later median", "later mean us");
  for (const Example& example : kExamples) {
    const jinja::Value schema = *jinja::ParseJson(example.schema);
    std::vector<double> compile, first, later;
    const std::vector<TokenId> answer = tokenizer.Encode(example.answer, {.add_bos = false});
    for (int round = 0; round < 11; ++round) {
      const auto begin = std::chrono::steady_clock::now();
      const Grammar::Shared grammar = *Grammar::FromSchema(schema);
      compile.push_back(MicrosecondsSince(begin) / 1000);
      for (const double time : TimeMasks(grammar, tokenizer, answer)) first.push_back(time);
      for (const double time : TimeMasks(grammar, tokenizer, answer)) later.push_back(time);
    }
    const double count = static_cast<double>(first.size());
    fmt::print("{:16} {:10.2f} {:7} {:14.1f} {:14.1f} {:14.1f} {:14.1f}\n", example.name,
               Median(compile), answer.size(), Median(first), Sum(first) / count, Median(later),
               Sum(later) / count);
  }
}

}  // namespace
}  // namespace kvasir

int main(int argc, char** argv) {
  for (int i = 1; i < argc; ++i) kvasir::Measure(argv[i]);
  return argc > 1 ? 0 : 2;
}
