// Any bytes, cut into trusted and untrusted pieces, through both kinds of tokenizer: the round trip
// is exact, no control token comes from untrusted bytes, the stream of pieces equals the whole
// text, and a stop matcher over it agrees with a plain search.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/stop_matcher.h"
#include "text/testing/small_vocabulary.h"
#include "text/tokenizer/detokenizer.h"
#include "text/tokenizer/tokenizer.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// The input: bytes 0xF8 to 0xFB (never part of UTF-8) cut it; their lowest bit is the trust of what
// follows. Everything else is text.
TracedText ParsePrompt(std::string_view input) {
  TracedText prompt;
  bool trust = false;
  for (const char& c : input) {
    const uint8_t byte = static_cast<uint8_t>(c);
    if (byte >= 0xF8 && byte <= 0xFB) {
      trust = (byte & 1) != 0;
    } else {
      prompt.Append(std::string_view(&c, 1), trust);
    }
  }
  return prompt;
}

void CheckPrompt(const Tokenizer& tokenizer, const TracedText& prompt) {
  const std::vector<TokenId> tokens = tokenizer.EncodePrompt(prompt, /*add_bos=*/false);
  KV_CHECK(tokenizer.Decode(tokens, {.special = true}) == prompt.view());
  if (tokenizer.adds_space_prefix()) return;
  size_t offset = 0;
  for (const TokenId id : tokens) {
    const size_t length = tokenizer.TokenBytes(id).size();
    for (size_t i = 0; i < length && tokenizer.IsControl(id); ++i) {
      KV_CHECK(prompt.TrustedAt(offset + i));
    }
    offset += length;
  }
  KV_CHECK_EQ(offset, prompt.size());
}

void CheckStream(const Tokenizer& tokenizer, const std::string& text) {
  const std::vector<TokenId> tokens = tokenizer.Encode(text);
  KV_CHECK(tokenizer.Decode(tokens) == text);
  const std::vector<std::string> stops = {"END", "\n\n", "aab", "<|im_end|>"};
  StatusOr<StopMatcher> matcher = StopMatcher::Create(stops);
  KV_CHECK(matcher.ok());
  Detokenizer detokenizer(&tokenizer, {.starts_text = true});
  std::string whole;
  std::string shown;
  const auto take = [&](std::string_view piece) {
    KV_CHECK(!FindInvalidUtf8(piece));
    whole += piece;
    shown += matcher->Feed(piece).emit;
  };
  for (const TokenId id : tokens) take(detokenizer.Append(id));
  take(detokenizer.Finish());
  shown += matcher->Flush();
  KV_CHECK(whole == RepairUtf8(text));

  // None of these stop strings lies inside another one, so the first to begin is the first to end.
  size_t first = std::string::npos;
  for (const std::string& stop : stops) first = std::min(first, whole.find(stop));
  KV_CHECK(shown == whole.substr(0, first));
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(tokenizer) {
  using kvasir::Tokenizer;
  static const std::vector<std::unique_ptr<Tokenizer>>* const kTokenizers = [] {
    auto* all = new std::vector<std::unique_ptr<Tokenizer>>;
    all->push_back(kvasir::SmallBpeVocabulary("smollm").Create());
    for (const char* pre : {"gpt-2", "default", "llama-bpe", "qwen2", "gpt-4o", "tekken", "falcon",
                            "deepseek-llm", "deepseek-coder", "deepseek-v3", "viking"}) {
      all->push_back(kvasir::SmallBpeVocabulary(pre).Create());
    }
    all->push_back(kvasir::SmallSpmVocabulary(false).Create());
    all->push_back(kvasir::SmallSpmVocabulary(true).Create());
    return all;
  }();
  if (size > 1 << 16) return;
  const std::string_view input(reinterpret_cast<const char*>(data), size);
  const kvasir::TracedText prompt = kvasir::ParsePrompt(input);
  for (const auto& tokenizer : *kTokenizers) {
    kvasir::CheckPrompt(*tokenizer, prompt);
    kvasir::CheckStream(*tokenizer, std::string(input));
  }
}
