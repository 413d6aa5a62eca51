// Tries the real schemas of JSONSchemaBench (the files in its maskbench/data), each with valid and
// invalid values. A schema passes if it compiles and all its values are judged rightly.
//
//   schema_bench [MODEL.gguf] FILE.json...
//
// It prints a line for each schema, and then totals. With a model, it also times the mask of each
// token of the valid values, on a fresh grammar. Times are the thread's processor time.
#include <fmt/format.h>

#include <algorithm>
#include <ctime>
#include <map>
#include <numeric>
#include <string>
#include <vector>

#include "engine/loading/text_model.h"
#include "gguf/file.h"
#include "io/mapped_parts.h"
#include "io/text_file.h"
#include "text/chat/call_json.h"
#include "text/grammar/grammar.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

double ThreadMicroseconds() {
  timespec now{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return static_cast<double>(now.tv_sec) * 1e6 + static_cast<double>(now.tv_nsec) / 1e3;
}

// As Python's json.dumps writes it without ensure_ascii.
std::string Written(const jinja::Value& value) {
  using jinja::Kind;
  std::string text;
  const auto add = [&](const std::string& part) { text += (text.empty() ? "" : ", ") + part; };
  if (value.is(Kind::kDict)) {
    for (const auto& [key, member] : value.dict().entries)
      add(Written(key) + ": " + Written(member));
    return "{" + text + "}";
  }
  if (value.is(Kind::kSequence)) {
    for (const jinja::Value& item : value.items()) add(Written(item));
    return "[" + text + "]";
  }
  if (value.is(Kind::kString)) {
    AppendJsonCharacters(value.view(), &text);
    return '"' + text + '"';
  }
  if (value.is(Kind::kBool)) return value.as_bool() ? "true" : "false";
  return value.is(Kind::kNone) ? "null" : std::string(jinja::ToText(value).view());
}

struct SchemaBench {
  void TimeMasks(const Grammar::Shared& grammar, std::string_view text) {
    GrammarMatcher matcher(grammar, &tokenizer->trie());
    std::vector<uint64_t> mask(tokenizer->trie().mask_words());
    for (const TokenId token : tokenizer->Encode(text, {.add_bos = false})) {
      const std::string_view bytes = tokenizer->TokenBytes(token);
      const double start = ThreadMicroseconds();
      matcher.Allow(mask);
      if (matcher.Accept(bytes) < bytes.size()) return;
      mask_us.push_back(ThreadMicroseconds() - start);
    }
  }

  // The outcome, and its reason.
  std::pair<std::string, std::string> Try(const std::string& path) {
    const StatusOr<jinja::Value> file = jinja::ParseJson(ReadText(path).value());
    if (!file.ok()) return {"refused", std::string(MessageOf(file.status()))};
    const double start = ThreadMicroseconds();
    const StatusOr<Grammar::Shared> grammar = Grammar::FromSchema(*file->dict().Find("schema"));
    if (!grammar.ok()) return {"refused", std::string(MessageOf(grammar.status()))};
    compile_us.push_back(ThreadMicroseconds() - start);
    std::pair<std::string, std::string> outcome = {"passes", ""};
    const jinja::Value* const tests = file->dict().Find("tests");
    for (const jinja::Value& test : tests == nullptr ? jinja::ValueList() : tests->items()) {
      const std::string text = Written(*test.dict().Find("data"));
      const bool valid = test.dict().Find("valid")->as_bool();
      if (valid && tokenizer != nullptr) TimeMasks(*grammar, text);
      GrammarMatcher matcher(*grammar, tokenizer == nullptr ? nullptr : &tokenizer->trie());
      const size_t size = matcher.Accept(text);
      if (matcher.limited() && outcome.second.empty()) outcome.second = "reached a limit";
      if (valid == (size == text.size() && matcher.can_end())) continue;
      if (!valid) return {"accepts an invalid value", text};
      const size_t shown = std::min<size_t>(size, 40);
      outcome = {"rejects a valid value",
                 text.substr(size - shown, shown) + " <> " + text.substr(size, 20)};
    }
    return outcome;
  }

  const Tokenizer* tokenizer = nullptr;
  std::vector<double> compile_us, mask_us;
};

void PrintTimes(std::string_view name, std::vector<double> us) {
  if (us.empty()) return;
  std::sort(us.begin(), us.end());
  const double mean = std::accumulate(us.begin(), us.end(), 0.0) / static_cast<double>(us.size());
  fmt::print("{} {}, in us: median {:.1f}, mean {:.1f}, 99th percentile {:.0f}, most {:.0f}\n",
             us.size(), name, us[us.size() / 2], mean, us[us.size() * 99 / 100], us.back());
}

void RunSchemas(const std::vector<std::string>& paths) {
  SchemaBench bench;
  std::optional<MappedParts> file;
  std::unique_ptr<TextModel> model;
  std::map<std::string, int> counts;
  for (const std::string& path : paths) {
    if (path.ends_with(".gguf")) {
      model =
          *TextModel::Load(*GgufFile::ParseParts(file.emplace(*MappedParts::Open(path)).parts()));
      bench.tokenizer = &model->tokenizer();
      continue;
    }
    const auto [outcome, reason] = bench.Try(path);
    ++counts[outcome];
    fmt::print("{}\t{}\t{}\n", outcome, path, reason);
  }
  for (const auto& [outcome, count] : counts) fmt::print("{} {}\n", count, outcome);
  PrintTimes("compilations", bench.compile_us);
  PrintTimes("masks", bench.mask_us);
}

}  // namespace
}  // namespace kvasir

int main(int argc, char** argv) {
  kvasir::RunSchemas({argv + 1, argv + argc});
  return argc > 1 ? 0 : 2;
}
