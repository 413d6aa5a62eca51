#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <string>
#include <vector>

#include "base/rng.h"
#include "text/testing/random_text.h"
#include "text/testing/small_vocabulary.h"
#include "text/tokenizer/bpe_pretokenizer.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {
namespace {

struct NamedTokenizer {
  const char* name;
  std::unique_ptr<Tokenizer> tokenizer;
};

const std::vector<NamedTokenizer>& Tokenizers() {
  static const std::vector<NamedTokenizer>* const kAll = [] {
    auto* all = new std::vector<NamedTokenizer>;
    all->push_back({"smollm", SmallBpeVocabulary("smollm").Create()});
    all->push_back({"gpt-2", SmallBpeVocabulary("gpt-2").Create()});
    all->push_back({"spm", SmallSpmVocabulary(false).Create()});
    all->push_back({"spm with space prefix", SmallSpmVocabulary(true).Create()});
    return all;
  }();
  return *kAll;
}

std::string RandomBytes(Rng* rng, size_t length) {
  std::string out;
  for (size_t i = 0; i < length; ++i) out += static_cast<char>(rng->Below(256));
  return out;
}

// `text` cut at random places, each piece trusted or not by `trust`.
template <typename Trust>
TracedText RandomlyTraced(Rng* rng, const std::string& text, const Trust& trust) {
  TracedText out;
  for (size_t begin = 0; begin < text.size();) {
    const size_t length = rng->Below(std::min<size_t>(text.size() - begin, 9) + 1);
    out.Append(std::string_view(text).substr(begin, length), trust());
    begin += length;
  }
  return out;
}

TEST(TokenizerProperty, DecodeUndoesEncode) {
  for (const uint64_t seed : TestSeeds(500)) {
    Rng rng(seed);
    const std::string text = RandomText(&rng, rng.Below(20));
    const std::string bytes = RandomBytes(&rng, rng.Below(40));
    for (const auto& [name, t] : Tokenizers()) {
      SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={} {}", seed, name));
      ASSERT_EQ(t->Decode(t->Encode(text)), text);
      ASSERT_EQ(t->Decode(t->Encode(bytes)), bytes);
      const EncodeOptions parse{.parse_special = true, .add_bos = false};
      ASSERT_EQ(t->Decode(t->Encode(text, parse), {.special = true}), text);
    }
  }
}

TEST(TokenizerProperty, APromptOfOneTrustIsEncodedAsAText) {
  for (const uint64_t seed : TestSeeds(500)) {
    Rng rng(seed);
    const std::string text = RandomText(&rng, rng.Below(20));
    for (const auto& [name, t] : Tokenizers()) {
      SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={} {}", seed, name));
      for (const bool trusted : {false, true}) {
        const TracedText prompt = RandomlyTraced(&rng, text, [trusted] { return trusted; });
        ASSERT_EQ(t->EncodePrompt(prompt, /*add_bos=*/false),
                  t->Encode(text, {.parse_special = trusted, .add_bos = false}));
      }
    }
  }
}

// Walks the tokens over the text: a control token may only lie on trusted bytes.
TEST(TokenizerProperty, ControlTokensLieOnTrustedBytesOnly) {
  int control_count = 0;
  for (const uint64_t seed : TestSeeds(2000)) {
    Rng rng(seed);
    std::string text = RandomText(&rng, 1 + rng.Below(6));
    // Control tokens in abundance, so that cuts fall into them.
    for (int i = 0; i < 3; ++i)
      text += i % 2 == 0 ? "<|im_end|><s>" : "<start_of_turn><|im_start|>";
    for (const auto& [name, t] : Tokenizers()) {
      if (t->adds_space_prefix()) continue;  // The added spaces would have to be tracked.
      SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={} {}", seed, name));
      const TracedText prompt = RandomlyTraced(&rng, text, [&] { return rng.Below(3) != 0; });
      size_t offset = 0;
      for (const TokenId id : t->EncodePrompt(prompt, /*add_bos=*/false)) {
        const std::string_view bytes = t->TokenBytes(id);
        ASSERT_EQ(std::string_view(text).substr(offset, bytes.size()), bytes);
        if (t->IsControl(id)) {
          ++control_count;
          for (size_t i = 0; i < bytes.size(); ++i) ASSERT_TRUE(prompt.TrustedAt(offset + i));
        }
        offset += bytes.size();
      }
      ASSERT_EQ(offset, text.size());
    }
  }
  EXPECT_GT(control_count, 100) << "the test must not pass by never parsing any";
}

TEST(TokenizerProperty, PlainTextNeverYieldsControlTokens) {
  for (const uint64_t seed : TestSeeds(500)) {
    Rng rng(seed);
    const std::string text = RandomText(&rng, rng.Below(30)) + "<|im_start|></s><unk><bos>";
    for (const auto& [name, t] : Tokenizers()) {
      SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={} {}", seed, name));
      for (const TokenId id : t->Encode(text, {.add_bos = false})) ASSERT_FALSE(t->IsControl(id));
    }
  }
}

// The definition: look at all pairs, merge the best, start again.
std::vector<std::string> NaiveBpe(const std::map<std::string, size_t>& ranks,
                                  std::string_view word) {
  std::vector<std::string> symbols;
  for (const char c : word) symbols.push_back(BpeTextOfByte(static_cast<uint8_t>(c)));
  for (;;) {
    size_t best_rank = ranks.size();
    size_t best = 0;
    for (size_t i = 0; i + 1 < symbols.size(); ++i) {
      const auto it = ranks.find(symbols[i] + " " + symbols[i + 1]);
      if (it != ranks.end() && it->second < best_rank) {
        best_rank = it->second;
        best = i;
      }
    }
    if (best_rank == ranks.size()) return symbols;
    symbols[best] += symbols[best + 1];
    symbols.erase(symbols.begin() + static_cast<std::ptrdiff_t>(best) + 1);
  }
}

TEST(TokenizerProperty, ByteLevelBpeAgreesWithTheDefinition) {
  const SmallVocabulary v = SmallBpeVocabulary("gpt-2");
  const auto t = v.Create();
  std::map<std::string, size_t> ranks;
  for (const std::string_view merge : v.fields().merges) ranks.emplace(merge, ranks.size());
  for (const uint64_t seed : TestSeeds(1000)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    std::string text;
    while (text.size() < 30) text += "aabbhelo \n"[rng.Below(10)];
    std::vector<std::string> expected;
    WordCutter cutter(FindPretokenizerRule("gpt-2"), text);
    for (std::string_view word; cutter.Next(&word);) {
      for (std::string& s : NaiveBpe(ranks, word)) expected.push_back(std::move(s));
    }
    std::vector<std::string> got;
    for (const TokenId id : t->Encode(text)) got.emplace_back(t->vocabulary().text(id));
    ASSERT_EQ(got, expected) << text;
  }
}

// A vocabulary of random words with few distinct scores, so that ties and odd orders abound; every
// character has a token.
struct RandomSpm {
  SmallVocabulary vocabulary;
  std::map<std::string, float> scores;
};

RandomSpm MakeRandomSpm(Rng* rng) {
  RandomSpm spm;
  SmallVocabulary& v = spm.vocabulary;
  v.fields().model = "llama";
  v.fields().add_bos = false;
  v.fields().add_space_prefix = false;
  v.fields().unk = v.Add("<unk>", TokenKind::kUnknown);
  for (const char* c : {"a", "b", "c", "\xC3\xA9"}) spm.scores[c] = -50.0f;
  for (int i = 0; i < 25; ++i) {
    std::string word;
    const size_t length = 2 + rng->Below(3);
    for (size_t k = 0; k < length; ++k) {
      word += std::vector<std::string>{"a", "b", "c", "\xC3\xA9"}[rng->Below(4)];
    }
    spm.scores.emplace(word, static_cast<float>(rng->Between(-6, 6)) / 2.0f);
  }
  for (const auto& [word, score] : spm.scores) v.Add(word, TokenKind::kNormal, score);
  return spm;
}

std::vector<std::string> NaiveSpm(const std::map<std::string, float>& scores,
                                  std::vector<std::string> symbols) {
  for (;;) {
    size_t best = symbols.size();
    float best_score = 0.0f;
    for (size_t i = 0; i + 1 < symbols.size(); ++i) {
      const auto it = scores.find(symbols[i] + symbols[i + 1]);
      if (it != scores.end() && (best == symbols.size() || it->second > best_score)) {
        best_score = it->second;
        best = i;
      }
    }
    if (best == symbols.size()) return symbols;
    symbols[best] += symbols[best + 1];
    symbols.erase(symbols.begin() + static_cast<std::ptrdiff_t>(best) + 1);
  }
}

TEST(TokenizerProperty, SentencePieceAgreesWithTheDefinition) {
  for (const uint64_t seed : TestSeeds(1000)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const RandomSpm spm = MakeRandomSpm(&rng);
    const auto t = spm.vocabulary.Create();
    std::vector<std::string> characters;
    std::string text;
    for (int i = 0; i < 30; ++i) {
      characters.push_back(std::vector<std::string>{"a", "b", "c", "\xC3\xA9"}[rng.Below(4)]);
      text += characters.back();
    }
    std::vector<std::string> got;
    for (const TokenId id : t->Encode(text)) got.emplace_back(t->vocabulary().text(id));
    ASSERT_EQ(got, NaiveSpm(spm.scores, characters)) << text;
  }
}

}  // namespace
}  // namespace kvasir
