#include "engine/draft/draft_text.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/check.h"
#include "engine/draft/passage.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// New bytes can change the tokens of the last word, so that many are encoded again with them.
constexpr size_t kTailTokens = 6;
// tokens_per_model_token follows about so many of the model's tokens.
constexpr double kRatioTokens = 32;

bool BeginsInsideCharacter(std::string_view bytes) {
  return !bytes.empty() && (static_cast<unsigned char>(bytes.front()) & 0xC0) == 0x80;
}

// Without a last character that lacks bytes. The model probably has one token for all of them.
std::string_view WholeCharacters(std::string_view bytes) {
  for (size_t at = 0; at < bytes.size();) {
    const Utf8Char character = DecodeUtf8(bytes, at);
    if (character.incomplete) return bytes.substr(0, at);
    at += character.length;
  }
  return bytes;
}

}  // namespace

DraftText::DraftText(const Tokenizer& model, const Tokenizer& draft, uint32_t window_tokens,
                     uint32_t first)
    : model_(model),
      draft_(draft),
      window_tokens_(window_tokens),
      first_(first),
      read_count_(first) {
  KV_CHECK_GE(window_tokens, kMinWindowTokens);
  if (const std::optional<TokenId> bos = draft.bos(); bos.has_value() && draft.adds_bos())
    tokens_.push_back(*bos);
  known_count_ = tokens_.size();
}

void DraftText::DropGuesses() {
  tokens_.resize(known_count_);
  if (const std::optional<TokenId> own = std::exchange(replaced_, std::nullopt))
    tokens_.back() = *own;
  guessed_bytes_.clear();
  pieces_.clear();
}

void DraftText::Follow(std::span<const TokenId> known) {
  DropGuesses();
  if (known.size() <= read_count_) return;
  const size_t bos_count = draft_.adds_bos() ? 1 : 0, half = window_tokens_ / 2;
  std::span<const TokenId> fresh = known.subspan(std::exchange(read_count_, known.size()));
  const bool starts_again = fresh.size() > kPassageTokens + kEndTokens;
  std::span<const TokenId> passage;
  if (starts_again) {
    fresh = fresh.last(kEndTokens);
    passage =
        FindPassage(known.first(known.size() - kEndTokens).subspan(first_), fresh, kPassageTokens);
    tokens_.resize(bos_count);
  }
  last_read_ = fresh.back();

  const size_t count_before = tokens_.size(), tail = TailBegin();
  scratch_bytes_.clear();
  for (const TokenId token : std::span(tokens_).subspan(tail))
    scratch_bytes_ += draft_.TokenBytes(token);
  AppendBytesOf(passage);
  // A blank line marks the gap, if there is one.
  if (starts_again && passage.data() + passage.size() != fresh.data()) scratch_bytes_ += "\n\n";
  AppendBytesOf(fresh);
  tokens_.resize(tail);
  draft_.EncodeContinuation(scratch_bytes_, &tokens_);

  const double added = static_cast<double>(tokens_.size()) - static_cast<double>(count_before);
  const auto fresh_count = static_cast<double>(passage.size() + fresh.size());
  tokens_per_model_token_ +=
      (added / fresh_count - tokens_per_model_token_) * std::min(1.0, fresh_count / kRatioTokens);
  const size_t most = starts_again ? half : window_tokens_ - kMaxGuessedTokens;
  if (tokens_.size() > most) {
    const auto first = tokens_.begin() + static_cast<ptrdiff_t>(bos_count);
    tokens_.erase(first, first + static_cast<ptrdiff_t>(tokens_.size() - half));
  }
  known_count_ = tokens_.size();
}

void DraftText::AppendBytesOf(std::span<const TokenId> model_tokens) {
  for (const TokenId token : model_tokens) {
    if (!model_.IsControl(token)) scratch_bytes_ += model_.TokenBytes(token);
  }
}

// The bytes of a control token are not those of the text, so the tail begins after the last one.
size_t DraftText::TailBegin() const {
  size_t begin = tokens_.size();
  while (begin > 0 && !draft_.IsControl(tokens_[begin - 1])) {
    const size_t count = tokens_.size() - begin;
    const bool is_enough =
        count >= 2 * kTailTokens ||
        (count >= kTailTokens && !BeginsInsideCharacter(draft_.TokenBytes(tokens_[begin])));
    if (is_enough) break;
    --begin;
  }
  return begin;
}

void DraftText::Guess(const LogitsRow& before, const LogitsRow& logits, Guesses* guesses) {
  std::optional<Pick> pick = before.values.empty() ? std::nullopt : LongerLastToken(before);
  size_t known_bytes = 0;
  if (pick.has_value()) {
    replaced_ = tokens_.back();
    known_bytes = draft_.TokenBytes(tokens_.back()).size();
    tokens_.pop_back();
  } else {
    const uint32_t best = ArgMax(logits);
    pick = {TokenId{static_cast<int32_t>(best)}, std::exp(logits.values[best] - LogSumExp(logits))};
  }
  tokens_.push_back(pick->token);
  const std::string_view bytes = draft_.TokenBytes(pick->token).substr(known_bytes);
  if (bytes.empty() || draft_.IsControl(pick->token)) {
    guesses->is_final = true;
    return;
  }
  pieces_.push_back({guessed_bytes_.size(), pick->probability});
  guessed_bytes_ += bytes;
  guesses->is_final = pieces_.size() == kMaxGuessedTokens;
  Translate(guesses);
}

// The most probable token that begins with the bytes of the last one, if that is not the last one itself.
std::optional<DraftText::Pick> DraftText::LongerLastToken(const LogitsRow& before) {
  if (draft_.IsControl(tokens_.back()) || model_.IsControl(last_read_)) return std::nullopt;
  const std::string_view own = draft_.TokenBytes(tokens_.back());
  const float own_logit = before.values[static_cast<size_t>(Index(tokens_.back()))];
  // Each weight is a probability, divided by that of the last token.
  double all_weight = 1, best_weight = 1;
  std::optional<TokenId> best;
  for (size_t i = 0; i < before.values.size(); ++i) {
    if (!(before.values[i] > own_logit)) continue;
    const TokenId token{static_cast<int32_t>(i)};
    const std::string_view bytes = draft_.TokenBytes(token);
    const bool is_longer = bytes.size() > own.size() && bytes.starts_with(own);
    if (!is_longer || draft_.IsControl(token) || !ModelMayContinueWith(bytes.substr(own.size())))
      continue;
    const double weight = std::exp(double{before.values[i]} - double{own_logit});
    all_weight += weight;
    if (weight > best_weight) best = token;
    best_weight = std::max(best_weight, weight);
  }
  if (!best.has_value()) return std::nullopt;
  return Pick{*best, static_cast<float>(best_weight / all_weight)};
}

// A model that has chosen " the" does not go on with "n", because it has a token for " then".
bool DraftText::ModelMayContinueWith(std::string_view bytes) {
  scratch_bytes_.assign(model_.TokenBytes(last_read_)).append(bytes);
  scratch_tokens_.clear();
  model_.EncodeContinuation(scratch_bytes_, &scratch_tokens_);
  return !scratch_tokens_.empty() && scratch_tokens_.front() == last_read_;
}

// All guessed bytes are encoded anew, because the last piece of a word may have grown. A token is as
// probable as the draft's tokens that begin in it.
void DraftText::Translate(Guesses* guesses) {
  scratch_tokens_.clear();
  model_.EncodeContinuation(WholeCharacters(guessed_bytes_), &scratch_tokens_);
  size_t end = 0, piece = 0;
  const auto probability_up_to = [&](size_t bytes) {
    float probability = 1;
    for (; piece < pieces_.size() && pieces_[piece].begin < bytes; ++piece)
      probability *= pieces_[piece].probability;
    return probability;
  };
  guesses->count = 0;
  for (const TokenId token : scratch_tokens_) {
    // The unknown token stands for bytes that the model cannot write.
    if (guesses->count == kMaxDraftTokens || model_.IsControl(token)) {
      guesses->is_final = true;
      break;
    }
    end += model_.TokenBytes(token).size();
    guesses->tokens[guesses->count] = token;
    guesses->confidences[guesses->count++] = probability_up_to(end);
  }
  guesses->open_confidence = probability_up_to(guessed_bytes_.size());
}

}  // namespace kvasir
