// Any bytes as a schema, a GBNF grammar or a regular expression, by the first byte: each is refused
// with a message, or gives a grammar whose masks agree with what it accepts and whose texts end.
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "base/check.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/grammar/grammar.h"
#include "text/grammar/walk_for_test.h"
#include "text/jinja/json.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace {

StatusOr<Grammar::Shared> Compile(uint8_t notation, std::string_view source) {
  if (notation == 'g') return Grammar::FromGbnf(source);
  if (notation == 'r') return Grammar::FromRegex(source);
  const StatusOr<jinja::Value> schema = jinja::ParseJson(source);
  return schema.ok() ? Grammar::FromSchema(*schema) : schema.status();
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(grammar) {
  using namespace kvasir;
  if (size == 0) return;
  static const std::unique_ptr<Tokenizer> tokenizer = SmallBpeVocabulary().Create();
  const std::string_view source(reinterpret_cast<const char*>(data) + 1, size - 1);
  const StatusOr<Grammar::Shared> grammar = Compile(data[0], source);
  if (!grammar.ok()) {
    KV_CHECK(!MessageOf(grammar.status()).empty());
    return;
  }
  const std::string text = RandomText(*grammar, *tokenizer, /*seed=*/size, 12, /*check=*/true);
  GrammarMatcher matcher(*grammar, nullptr);
  KV_CHECK_EQ(matcher.Accept(text), text.size());
}
