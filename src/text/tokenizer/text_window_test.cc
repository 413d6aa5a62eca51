#include <gtest/gtest.h>

#include <algorithm>
#include <set>
#include <string>
#include <vector>

#include "base/rng.h"
#include "text/testing/random_text.h"
#include "text/testing/small_vocabulary.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {
namespace {

constexpr std::string_view kFiller = "{a token that stands for fifty bytes of the texts}";

// Pieces of "a" and "b" with few distinct scores, so that distant text often decides a tie.
SmallVocabulary PieceVocabulary(const std::string& model) {
  SmallVocabulary v;
  v.fields().model = model;
  v.fields().unk = v.Add("<unk>", TokenKind::kUnknown);
  v.fields().lstrip_ids = {v.Add("<s>", TokenKind::kControl)};
  v.fields().rstrip_ids = {v.Add("</s>", TokenKind::kControl)};
  v.Add("\n\n", TokenKind::kUserDefined);
  v.Add(std::string(kFiller), TokenKind::kUserDefined);
  Rng rng(1);
  std::set<std::string> pieces = {"a", "b", "aa", "aaa", "hello", "world",
                                  "!", "1", "日", "本",  "日本"};
  while (pieces.size() < 25) {
    std::string piece;
    for (size_t count = 2 + rng.Below(4); count > 0; --count) piece += "ab"[rng.Below(2)];
    pieces.insert(piece);
  }
  v.Add("\u2581", TokenKind::kNormal, -2);
  for (const std::string& piece : pieces) {
    for (const char* start : {"", "\u2581"}) {
      v.Add(start + piece, TokenKind::kNormal, -2.0F - static_cast<float>(rng.Below(2)));
    }
  }
  return v;
}

void AddNormalizedTokens(SmallVocabulary& v) {
  for (const char* text : {"HELLO World", "X_", "1!1"}) {
    v.fields().normalized_ids.push_back(v.Add(text, TokenKind::kUserDefined));
    v.fields().normalized_texts.emplace_back(text);
  }
  v.fields().lstrip_ids.push_back(v.fields().normalized_ids[1]);
  v.fields().rstrip_ids.push_back(v.fields().normalized_ids[1]);
}

using Named = std::pair<std::string, std::unique_ptr<Tokenizer>>;

std::vector<Named> TokenizersOfAllKinds() {
  std::vector<Named> all;
  for (const char* pre :
       {"gpt-2", "llama3", "qwen2", "gpt-4o", "deepseek-llm", "deepseek-v3", "falcon", "bloom"}) {
    SmallVocabulary v = SmallBpeVocabulary(pre);
    v.AddMerge("1", "1");
    v.AddMerge(BpeTextOfByte(0xA5), "A");  // The last byte of "日".
    v.AddMerge("/", "!");
    v.Add(std::string(kFiller), TokenKind::kUserDefined);
    v.fields().scores.clear();
    v.fields().nfc = v.fields().pre == "qwen2";
    v.fields().lstrip_ids = {*v.fields().bos};
    v.fields().rstrip_ids = {*v.fields().eot};
    all.emplace_back(pre, v.Create());
  }
  for (const bool prefix : {false, true}) {
    SmallVocabulary v = SmallSpmVocabulary(prefix);
    v.Add(std::string(kFiller), TokenKind::kUserDefined);
    v.fields().remove_extra_whitespaces = prefix;
    all.emplace_back(fmt::format("spm {}", prefix), v.Create());
  }
  const std::vector<std::pair<std::string, std::vector<std::string_view>>> piece_models = {
      {"bert", {"clean_text", "handle_chinese_chars", "strip_accents", "lowercase"}},
      {"t5", {"lowercase", "strip_left", "strip_right", "squeeze_visible"}},
      {"t5", {"lowercase", "words"}}};
  for (const auto& [model, steps] : piece_models) {
    SmallVocabulary v = PieceVocabulary(model);
    v.fields().normalizers = steps;
    all.emplace_back(fmt::format("{} {}", model, steps.back()), v.Create());
    AddNormalizedTokens(v);
    all.emplace_back(fmt::format("{} {} with added tokens", model, steps.back()), v.Create());
  }
  return all;
}

std::string Repeated(std::string_view unit, size_t bytes) {
  std::string out;
  while (out.size() < bytes) out += unit;
  return out;
}

// Random text, and runs that are long enough to reach across the edge of a window.
std::string HardText(Rng* rng, size_t bytes) {
  static const std::vector<std::string> kUnits = {"a",
                                                  "ab",
                                                  "A",
                                                  "1",
                                                  " ",
                                                  "\n",
                                                  " \n",
                                                  "!",
                                                  "/",
                                                  "日",
                                                  "日本",
                                                  "\u0301",
                                                  "\u0323",
                                                  "\x01",
                                                  "\x80",
                                                  "\u2581",
                                                  "<s>",
                                                  "</s>",
                                                  "<|im_start|>",
                                                  "<|im_end|>",
                                                  "<tool>",
                                                  "x_",
                                                  "1!",
                                                  "\u1100\u1161",
                                                  "\u3000",
                                                  "hello world"};
  std::string out;
  while (out.size() < bytes) {
    const std::string& unit = kUnits[rng->Below(kUnits.size())];
    const uint64_t kind = rng->Below(4);
    if (kind == 0) out += RandomText(rng, rng->Below(30));
    if (kind == 1) out += unit;
    if (kind == 2) out += Repeated(unit, rng->Below(size_t{4} << rng->Below(10)));
    for (size_t i = kind == 3 ? rng->Below(300) : 0; i > 0; --i) out += "ab"[rng->Below(2)];
  }
  return out;
}

std::vector<TokenId> Kept(std::vector<TokenId> tokens, TokenLimit limit) {
  if (limit.kept == KeptEnd::kEnd) std::ranges::reverse(tokens);
  tokens.resize(std::min(tokens.size(), limit.max_tokens));
  if (limit.kept == KeptEnd::kEnd) std::ranges::reverse(tokens);
  return tokens;
}

// Mistakes show only if the last token that is kept lies near the edge of a window. So fillers, which
// have many bytes for one token, push a random place of a hard text to about there.
TEST(TextWindow, KeepsTheTokensOfTheWholeText) {
  const std::vector<Named> tokenizers = TokenizersOfAllKinds();
  for (const uint64_t seed : TestSeeds(640)) {
    Rng rng(seed);
    const auto& [name, t] = tokenizers[seed % tokenizers.size()];
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={} {}", seed, name));
    const EncodeOptions options = {.parse_special = rng.Below(4) != 0, .add_bos = false};
    const KeptEnd kept = rng.Below(2) == 0 ? KeptEnd::kStart : KeptEnd::kEnd;
    const std::string hard = HardText(&rng, 2000);
    const size_t place = rng.Below(700);
    const size_t begin = kept == KeptEnd::kStart ? 0 : hard.size() - place;
    const size_t count = t->Encode(hard.substr(begin, place), options).size();
    const size_t fillers = (704 + 320 * rng.Below(2) + 6 * count - place) / (kFiller.size() - 6);
    const std::string near = Repeated(kFiller, fillers * kFiller.size());
    const std::string far = Repeated(kFiller, 40000);
    const std::string text = fmt::format("{}{}{}", kept == KeptEnd::kStart ? near : far, hard,
                                         kept == KeptEnd::kStart ? far : near);
    const std::vector<TokenId> whole = t->Encode(text, options);
    for (size_t more = 0; more < 12; ++more) {
      const TokenLimit limit = {fillers + count + more - std::min<size_t>(fillers, 4), kept};
      ASSERT_EQ(*t->EncodeUpTo(text, options.parse_special, limit, {}), Kept(whole, limit)) << more;
    }
  }
}

TEST(TextWindow, AShortTextIsKeptWhole) {
  for (const auto& [name, t] : TokenizersOfAllKinds()) {
    for (const char* text : {"", " ", "hello world"}) {
      EXPECT_EQ(*t->EncodeUpTo(text, false, {}, {}), t->Encode(text, {.add_bos = false})) << name;
    }
  }
}

// The tokenizer asks its StopCheck once for each 8 KiB that it encodes.
TEST(TextWindow, TheWorkDoesNotGrowWithTheText) {
  for (const char* unit : {"hello world, 1 a! ", "日本"}) {
    const std::string text = Repeated(unit, 2 << 20);
    for (const auto& [name, t] : TokenizersOfAllKinds()) {
      for (const KeptEnd kept : {KeptEnd::kStart, KeptEnd::kEnd}) {
        int checks = 0;
        const auto tokens = t->EncodeUpTo(text, true, {128, kept}, [&] { return ++checks > 8; });
        ASSERT_TRUE(tokens.ok()) << name << ": " << unit;
        EXPECT_EQ(tokens->size(), 128U) << name << ": " << unit;
      }
    }
  }
}

}  // namespace
}  // namespace kvasir
