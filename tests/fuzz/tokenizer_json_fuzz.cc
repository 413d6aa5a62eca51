// Any bytes as a tokenizer.json: they are refused, or give keys that can be read. If these make a
// tokenizer, it encodes the same bytes into tokens of its vocabulary.
#include <span>
#include <string>
#include <string_view>

#include "base/check.h"
#include "gguf/tokenizer_fields.h"
#include "hub/tokenizer_json.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/tokenizer/tokenizer.h"

KVASIR_FUZZ_TARGET(tokenizer_json) {
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  kvasir::GgufMetadata keys;
  if (!kvasir::WriteTokenizerKeys(text, /*token_count=*/300, "llama", keys).ok()) return;
  const std::string header = keys.FileBytes();
  const auto file = kvasir::GgufFile::Parse(std::as_bytes(std::span(header)));
  KV_CHECK(file.ok());
  const auto fields = kvasir::ReadTokenizerFields(*file);
  if (!fields.ok()) return;
  const auto tokenizer = kvasir::Tokenizer::Create(*fields);
  if (!tokenizer.ok()) return;
  for (const kvasir::TokenId id : (*tokenizer)->Encode(text, {.parse_special = true})) {
    KV_CHECK((*tokenizer)->vocabulary().IsValid(id));
  }
}
