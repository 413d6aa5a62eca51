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
#include "text/tokenizer/word_pattern.h"

namespace kvasir {
namespace {

// Sends stretches of plain text to the run encoder, with the model's space in front where it
// belongs and without the spaces that the model does not want.
class RunSink {
 public:
  RunSink(const Normalizer& normalizer, const RunEncoder& encoder, const Vocabulary& vocabulary,
          const StopCheck& stop, std::vector<TokenId>* out)
      : normalizer_(normalizer),
        encoder_(encoder),
        vocabulary_(vocabulary),
        scratch_(stop),
        out_(out) {}

  bool stopped() const { return scratch_.stopped(); }

  // `ends`: a control token or the end of the text follows.
  void Text(std::string_view run, bool ends) {
    if (!normalizer_.empty()) run = normalized_ = normalizer_.Apply(run);
    if (vocabulary_.by_merges() || vocabulary_.model() == TokenizerModel::kUnigram) {
      spaced_.clear();
      AppendWithSpaces(run, &spaced_);
      run = spaced_;
    }
    if (vocabulary_.remove_extra_whitespaces()) run = Squeezed(run, ends);
    if (run.empty()) return;
    stretch_begun_ = true;
    const SpacePrefix prefix = vocabulary_.space_prefix();
    const bool has_own =
        run[0] == ' ' && (prefix == SpacePrefix::kAlways || prefix == SpacePrefix::kFirst);
    if (std::exchange(prefix_due_, false) && !has_own) run = spaced_ = std::string(" ").append(run);
    encoder_.Encode(run, &scratch_, out_);
  }
  void Special(const SpecialTokens::Match& match) {
    const SpacePrefix prefix = vocabulary_.space_prefix();
    // For SentencePiece, a user-defined token is a part of the text around it.
    const bool is_text = !match.control && prefix == SpacePrefix::kAfterControl;
    if (is_text && prefix_due_) encoder_.Encode(" ", &scratch_, out_);
    out_->push_back(TokenId{match.id});
    prefix_due_ = !is_text && prefix != SpacePrefix::kNone && prefix != SpacePrefix::kFirst;
    stretch_begun_ = !match.control;
  }

 private:
  std::string_view Squeezed(std::string_view run, bool ends) {
    squeezed_.clear();
    for (const char c : run) {
      const bool is_first = squeezed_.empty() ? !stretch_begun_ : squeezed_.back() == ' ';
      if (c != ' ' || !is_first) squeezed_.push_back(c);
    }
    if (ends && !squeezed_.empty() && squeezed_.back() == ' ') squeezed_.pop_back();
    return squeezed_;
  }

  const Normalizer& normalizer_;
  const RunEncoder& encoder_;
  const Vocabulary& vocabulary_;
  bool prefix_due_ = vocabulary_.add_space_prefix();  // The next text begins a stretch.
  bool stretch_begun_ = false;
  std::string normalized_;
  std::string spaced_;
  std::string squeezed_;
  BpeMerge scratch_;
  std::vector<TokenId>* out_;
};

}  // namespace

struct Tokenizer::Parts {
  Parts(const Vocabulary& words, const TokenizerFields& fields) : specials(words, fields) {}
  SpecialTokens specials;
  Normalizer normalizer;
  std::unique_ptr<RunEncoder> encoder;
  std::once_flag trie_begun;
  std::optional<TokenTrie> trie;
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
  KV_RETURN_IF_ERROR(EncodeText(text, std::span(&all, 1), stop, &out));
  return out;
}

StatusOr<std::vector<TokenId>> Tokenizer::EncodePrompt(const TracedText& prompt, bool add_bos,
                                                       const StopCheck& stop) const {
  std::vector<TokenId> out;
  if (add_bos && adds_bos()) out.push_back(*bos());
  const size_t before = out.size();
  KV_RETURN_IF_ERROR(EncodeText(prompt.view(), prompt.runs(), stop, &out));
  const bool doubled = before > 0 && out.size() > before && out[before] == *bos();
  if (doubled) out.erase(out.begin());
  return out;
}

Status Tokenizer::EncodeText(std::string_view text, std::span<const TracedText::Run> runs,
                             const StopCheck& stop, std::vector<TokenId>* out) const {
  KV_CHECK_LE(text.size(), kMaxTextBytes);
  const SpecialTokens& specials = parts_->specials;
  RunSink sink(parts_->normalizer, *parts_->encoder, vocabulary_, stop, out);
  out->reserve(out->size() + text.size() / 4);
  size_t plain_begin = 0;
  size_t run = 0;  // The one that holds text[offset].
  for (size_t offset = 0; offset < text.size() && !sink.stopped();) {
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
    sink.Text(match.lstrip ? WithoutTrailingSpace(plain) : plain, match.control);
    sink.Special(match);
    offset += match.length;
    if (match.rstrip) offset += LeadingSpaceBytes(text.substr(offset));
    plain_begin = offset;
  }
  if (!sink.stopped()) sink.Text(text.substr(plain_begin), true);
  return sink.stopped() ? MakeStatus(StatusCode::kCancelled, "tokenizing was stopped") : OkStatus();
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
