// Any bytes as a precompiled_charsmap: they are refused, or turn text into UTF-8 of bounded length.
#include <string>

#include "base/check.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/tokenizer/normalizer.h"
#include "text/utf8.h"

KVASIR_FUZZ_TARGET(charsmap) {
  kvasir::TokenizerFields fields;
  fields.charsmap = {reinterpret_cast<const char*>(data), size};
  fields.normalizers = {"charsmap", "words"};
  const auto normalizer = kvasir::Normalizer::Create(fields);
  if (!normalizer.ok()) return;
  const std::string text = std::string("ﬁＦe\u0301\u3000\r\n").append(fields.charsmap);
  const std::string normalized = normalizer->Apply(text);
  KV_CHECK(kvasir::ValidateUtf8(normalized).ok());
  KV_CHECK_LE(normalized.size(), 3 * 64 * text.size());
}
