#include "text/tokenizer/tokenizer.h"

#include <algorithm>
#include <mutex>
#include <optional>
#include <utility>

#include "base/check.h"
#include "gguf/tokenizer_repairs.h"
#include "text/tokenizer/bpe_encoder.h"
#include "text/tokenizer/normalizer.h"
#include "text/tokenizer/piece_encoder.h"
#include "text/tokenizer/special_tokens.h"
#include "text/tokenizer/spm_encoder.h"
#include "text/tokenizer/text_window.h"
#include "text/tokenizer/word_pattern.h"

namespace kvasir {

struct Tokenizer::Parts {
  Parts(const Vocabulary& words, const TokenizerFields& fields) : specials(words, fields) {}
  SpecialTokens specials;
  Normalizer normalizer;
  std::vector<std::string> normalized_spellings;
  std::optional<SpecialTokens> normalized_specials;  // Points into normalized_spellings.
  std::unique_ptr<RunEncoder> encoder;
  std::once_flag trie_begun;
  std::optional<TokenTrie> trie;
};

// Encodes one text. It sends the stretches between special tokens to the run encoder, with the
// model's space in front where it belongs and without the spaces that the model does not want.
class Tokenizer::Pass {
 public:
  using Runs = std::span<const TracedText::Run>;

  Pass(const Tokenizer& tokenizer, const StopCheck& stop, std::vector<TokenId>* out)
      : parts_(*tokenizer.parts_), vocabulary_(tokenizer.vocabulary_), scratch_(stop), out_(out) {}

  // Appends the tokens of `text`, which `runs` cover.
  Status Whole(std::string_view text, Runs runs) { return Encode({text, true, false}, runs); }

  void Continuation(std::string_view text) {
    const TracedText::Run all{text.size(), false};
    Split({text, false, false}, std::span(&all, 1), parts_.specials, [this](Stretch plain) {
      if (!plain.text.empty()) parts_.encoder->Encode(plain.text, &scratch_, out_);
      prefix_due_ = false;
    });
  }

  // Appends the certain tokens of a window (text_window.h).
  Status Window(std::string_view window, Runs runs, KeptEnd kept, size_t spare_bytes) {
    kept_ = kept;
    spare_bytes_ = spare_bytes;
    if (kept == KeptEnd::kEnd) prefix_due_ = false;
    return Encode({window, true, true}, runs);
  }

 private:
  struct Stretch {
    std::string_view text;
    bool ends;  // A control token or the end of the text follows.
    bool open;  // It touches the open edge of a window.
  };

  Status Encode(Stretch all, Runs runs) {
    KV_CHECK_LE(all.text.size(), kMaxTextBytes);
    out_->reserve(out_->size() + all.text.size() / 4);
    Split(all, runs, parts_.specials, [this](Stretch stretch) { Normalize(stretch); });
    if (scratch_.stopped()) return MakeStatus(StatusCode::kCancelled, "tokenizing was stopped");
    return OkStatus();
  }

  // Emits the special tokens of `all`, and gives `take` the stretches around them.
  template <typename Take>
  void Split(Stretch all, Runs runs, const SpecialTokens& specials, const Take& take) {
    const std::string_view text = all.text;
    size_t plain_begin = 0;
    size_t run = 0;  // The one that holds text[offset].
    for (size_t offset = 0; offset < text.size() && !scratch_.stopped();) {
      if (!specials.MayStart(text[offset])) {
        ++offset;
        continue;
      }
      while (runs[run].end <= offset) ++run;
      const SpecialTokens::Match match =
          specials.LongestMatch(text, offset, runs[run].trusted ? runs[run].end : offset);
      if (match.id < 0) {
        ++offset;
        continue;
      }
      const std::string_view plain = text.substr(plain_begin, offset - plain_begin);
      const bool open = all.open && kept_ == KeptEnd::kEnd && plain_begin == 0;
      take({match.lstrip ? WithoutTrailingSpace(plain) : plain, match.control, open});
      Special(match);
      offset += match.length;
      if (match.rstrip) offset += LeadingSpaceBytes(text.substr(offset));
      plain_begin = offset;
    }
    const bool open = all.open && (kept_ == KeptEnd::kStart || plain_begin == 0);
    if (!scratch_.stopped()) take({text.substr(plain_begin), all.ends, open});
  }

  void Normalize(Stretch stretch) {
    std::string_view& text = stretch.text;
    if (!parts_.normalizer.empty()) text = normalized_ = parts_.normalizer.Apply(text);
    if (stretch.open) text = WithoutOpenEdge(text, kept_);
    if (!parts_.normalized_specials.has_value()) return Text(stretch);
    const SpecialTokens& specials = *parts_.normalized_specials;
    if (stretch.open) {
      const size_t bytes = text.size() - std::min(text.size(), specials.max_bytes());
      text = WindowOf(text, bytes, kept_, specials);
    }
    const TracedText::Run all{text.size(), false};
    Split(stretch, std::span(&all, 1), specials, [this](Stretch plain) { Text(plain); });
  }

  void Text(Stretch stretch) {
    std::string_view run = stretch.text;
    if (parts_.normalizer.separates_words()) run = words_ = Normalizer::SeparateWords(run);
    if (vocabulary_.by_merges() || vocabulary_.model() == TokenizerModel::kUnigram) {
      spaced_.clear();
      AppendWithSpaces(run, &spaced_);
      run = spaced_;
    }
    if (vocabulary_.remove_extra_whitespaces()) run = Squeezed(run, stretch.ends);
    if (run.empty()) return;
    stretch_begun_ = true;
    const SpacePrefix prefix = vocabulary_.space_prefix();
    const bool has_own =
        run[0] == ' ' && (prefix == SpacePrefix::kAlways || prefix == SpacePrefix::kFirst);
    if (std::exchange(prefix_due_, false) && !has_own) run = spaced_ = std::string(" ").append(run);
    if (stretch.open)
      return EncodeWindow(run, kept_, *parts_.encoder, spare_bytes_, &scratch_, out_);
    parts_.encoder->Encode(run, &scratch_, out_);
  }

  void Special(const SpecialTokens::Match& match) {
    const SpacePrefix prefix = vocabulary_.space_prefix();
    // For SentencePiece, a user-defined token is a part of the text around it.
    const bool is_text = !match.control && prefix == SpacePrefix::kAfterControl;
    if (is_text && prefix_due_) parts_.encoder->Encode(" ", &scratch_, out_);
    out_->push_back(TokenId{match.id});
    prefix_due_ = !is_text && prefix != SpacePrefix::kNone && prefix != SpacePrefix::kFirst;
    stretch_begun_ = !match.control;
  }

  std::string_view Squeezed(std::string_view run, bool ends) {
    squeezed_.clear();
    for (const char c : run) {
      const bool is_first = squeezed_.empty() ? !stretch_begun_ : squeezed_.back() == ' ';
      if (c != ' ' || !is_first) squeezed_.push_back(c);
    }
    if (ends && !squeezed_.empty() && squeezed_.back() == ' ') squeezed_.pop_back();
    return squeezed_;
  }

  const Parts& parts_;
  const Vocabulary& vocabulary_;
  KeptEnd kept_ = KeptEnd::kStart;
  size_t spare_bytes_ = 0;
  bool prefix_due_ = vocabulary_.add_space_prefix();  // The next text begins a stretch.
  bool stretch_begun_ = false;
  std::string normalized_;
  std::string words_;
  std::string spaced_;
  std::string squeezed_;
  BpeMerge scratch_;
  std::vector<TokenId>* out_;
};

Tokenizer::Tokenizer(Vocabulary vocabulary, const TokenizerFields& fields)
    : vocabulary_(std::move(vocabulary)), parts_(std::make_unique<Parts>(vocabulary_, fields)) {
  if (adds_bos()) frame_.opening = {*bos()};
  if (adds_eos()) frame_.closing = {*eos()};
  for (const uint32_t id : fields.separating_ids) frame_.separating.push_back(TokenId(id));
  frame_.has_segments = fields.has_segments;
}

Tokenizer::~Tokenizer() = default;

StatusOr<std::unique_ptr<Tokenizer>> Tokenizer::Create(const TokenizerFields& fields) {
  KV_ASSIGN_OR_RETURN(Vocabulary vocabulary, Vocabulary::Create(fields));
  // The parts point into the vocabulary, which therefore has its final address first.
  std::unique_ptr<Tokenizer> tokenizer(new Tokenizer(std::move(vocabulary), fields));
  const Vocabulary& words = tokenizer->vocabulary_;
  Parts& parts = *tokenizer->parts_;
  if (words.model() == TokenizerModel::kByteLevelBpe) {
    KV_ASSIGN_OR_RETURN(parts.encoder, BpeEncoder::Create(words, fields));
  } else if (words.model() == TokenizerModel::kSentencePieceBpe) {
    KV_ASSIGN_OR_RETURN(parts.encoder, SpmEncoder::Create(&words, fields));
  } else {
    KV_ASSIGN_OR_RETURN(parts.encoder, PieceEncoder::Create(words, fields));
  }
  KV_ASSIGN_OR_RETURN(parts.normalizer, Normalizer::Create(fields));
  for (const std::string_view text : fields.normalized_texts) {
    parts.normalized_spellings.push_back(parts.normalizer.Apply(text));
  }
  if (!fields.normalized_ids.empty())
    parts.normalized_specials.emplace(parts.normalized_spellings, fields);
  tokenizer->FindEndOfGeneration(fields);
  return tokenizer;
}

void Tokenizer::FindEndOfGeneration(const TokenizerFields& fields) {
  std::vector<TokenId>& ends = end_of_generation_;
  if (eos()) ends.push_back(*eos());
  if (eot()) ends.push_back(*eot());
  if (vocabulary_.eom()) ends.push_back(*vocabulary_.eom());
  for (const uint32_t id : fields.end_ids) ends.push_back(TokenId{static_cast<int32_t>(id)});
  // For gpt-oss and Solar, "<|end|>" ends one message, and the answer follows the thoughts in another.
  const bool has_channels = (Find("<|channel|>").has_value() && Find("<|return|>").has_value()) ||
                            (Find("<|calls|>").has_value() && Find("<|flush|>").has_value());
  for (const std::string_view name : kEndNames) {
    if (has_channels && name == "<|end|>") continue;
    const std::optional<TokenId> id = Find(name);
    if (id && IsControl(*id)) ends.push_back(*id);
  }
  if (const std::optional<TokenId> id = Find("</s>"); id && IsControl(*id)) ends.push_back(*id);
  std::sort(ends.begin(), ends.end());
  ends.erase(std::unique(ends.begin(), ends.end()), ends.end());
}

std::vector<TokenId> Tokenizer::Encode(std::string_view text, EncodeOptions options) const {
  return *Encode(text, options, StopCheck());
}

std::vector<TokenId> Tokenizer::EncodePrompt(const TracedText& prompt, bool add_bos) const {
  return *EncodePrompt(prompt, add_bos, StopCheck());
}

StatusOr<std::vector<TokenId>> Tokenizer::Encode(std::string_view text, EncodeOptions options,
                                                 const StopCheck& stop) const {
  std::vector<TokenId> out;
  if (options.add_bos && adds_bos()) out.push_back(*bos());
  const TracedText::Run all{text.size(), options.parse_special};
  KV_RETURN_IF_ERROR(Pass(*this, stop, &out).Whole(text, std::span(&all, 1)));
  return out;
}

StatusOr<std::vector<TokenId>> Tokenizer::EncodePrompt(const TracedText& prompt, bool add_bos,
                                                       const StopCheck& stop) const {
  std::vector<TokenId> out;
  if (add_bos && adds_bos()) out.push_back(*bos());
  const size_t before = out.size();
  KV_RETURN_IF_ERROR(Pass(*this, stop, &out).Whole(prompt.view(), prompt.runs()));
  const bool doubled = before > 0 && out.size() > before && out[before] == *bos();
  if (doubled) out.erase(out.begin());
  return out;
}

StatusOr<std::vector<TokenId>> Tokenizer::EncodeUpTo(std::string_view text, bool parse_special,
                                                     TokenLimit limit,
                                                     const StopCheck& stop) const {
  std::vector<TokenId> out;
  const TracedText::Run all{text.size(), parse_special};
  const Pass::Runs runs(&all, 1);
  // A token of prose has about four bytes. Windows that fail cost less than the whole text together.
  size_t bytes = 1024 + 6 * std::min(limit.max_tokens, text.size());
  for (; out.size() < limit.max_tokens && bytes <= text.size() / 3; bytes *= 4) {
    out.clear();
    const std::string_view window = WindowOf(text, bytes, limit.kept, parts_->specials);
    KV_RETURN_IF_ERROR(Pass(*this, stop, &out).Window(window, runs, limit.kept, text.size() / 3));
  }
  if (out.size() < limit.max_tokens) {
    out.clear();
    KV_RETURN_IF_ERROR(Pass(*this, stop, &out).Whole(text, runs));
  }
  const auto count = static_cast<ptrdiff_t>(std::min(out.size(), limit.max_tokens));
  const auto first = limit.kept == KeptEnd::kStart ? out.begin() : out.end() - count;
  return std::vector<TokenId>(first, first + count);
}

void Tokenizer::EncodeContinuation(std::string_view text, std::vector<TokenId>* out) const {
  const StopCheck never;
  Pass(*this, never, out).Continuation(text);
}

std::string Tokenizer::Decode(std::span<const TokenId> tokens, DecodeOptions options) const {
  std::string out;
  bool stretch_starts = true;
  for (const TokenId id : tokens) {
    std::string_view bytes = TokenBytes(id);
    if (IsControl(id)) {
      if (options.special) out.append(bytes);
      stretch_starts = stretch_starts || vocabulary_.space_prefix() != SpacePrefix::kFirst;
      continue;
    }
    if (stretch_starts && adds_space_prefix() && !bytes.empty() && bytes[0] == ' ') {
      bytes.remove_prefix(1);
    }
    stretch_starts = false;
    out.append(bytes);
  }
  return out;
}

const TokenTrie& Tokenizer::trie() const {
  std::call_once(parts_->trie_begun, [this] { parts_->trie.emplace(*this); });
  return *parts_->trie;
}

std::string_view Tokenizer::TokenBytes(TokenId id) const {
  return vocabulary_.IsValid(id) ? vocabulary_.bytes(id) : std::string_view();
}

bool Tokenizer::IsControl(TokenId id) const {
  if (!vocabulary_.IsValid(id)) return false;
  const TokenKind kind = vocabulary_.kind(id);
  return kind == TokenKind::kControl || kind == TokenKind::kUnknown;
}

bool Tokenizer::IsEndOfGeneration(TokenId id) const {
  return std::binary_search(end_of_generation_.begin(), end_of_generation_.end(), id);
}

}  // namespace kvasir
