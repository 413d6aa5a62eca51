#include "text/tokenizer/tokenizer.h"

#include <algorithm>
#include <array>
#include <mutex>
#include <optional>
#include <utility>

#include "base/check.h"
#include "text/tokenizer/bpe_encoder.h"
#include "text/tokenizer/special_tokens.h"
#include "text/tokenizer/spm_encoder.h"

namespace kvasir {
namespace {

// Names under which models mark the end of a turn or a text. They count only as control tokens:
// Gemma has "</s>", the HTML tag, among its ordinary tokens.
constexpr std::array<std::string_view, 13> kEndNames = {
    "</s>",       "<eos>",         "<end_of_turn>", "<|end_of_text|>", "<|endoftext|>",
    "<|im_end|>", "<|eot_id|>",    "<|eom_id|>",    "<|end|>",         "<|end_of_turn|>",
    "<|eot|>",    "<|endofturn|>", "<EOT>"};

// Sends stretches of plain text to the run encoder, with the model's space in front where it
// belongs and without the spaces that the model does not want.
class RunSink {
 public:
  RunSink(const RunEncoder& encoder, const Vocabulary& vocabulary, const StopCheck& stop,
          std::vector<TokenId>* out)
      : encoder_(encoder),
        space_prefix_(vocabulary.add_space_prefix()),
        squeezes_(vocabulary.remove_extra_whitespaces()),
        prefix_due_(space_prefix_),
        scratch_(stop),
        out_(out) {}

  bool stopped() const { return scratch_.stopped(); }

  // `ends`: a control token or the end of the text follows.
  void Text(std::string_view run, bool ends) {
    if (squeezes_) {
      Squeeze(run, ends);
      run = squeezed_;
    }
    if (run.empty()) return;
    stretch_begun_ = true;
    if (prefix_due_) {
      prefix_due_ = false;
      encoder_.Encode(std::string(" ").append(run), &scratch_, out_);
    } else {
      encoder_.Encode(run, &scratch_, out_);
    }
  }
  void UserDefined(int32_t id) {
    if (prefix_due_) encoder_.Encode(" ", &scratch_, out_);
    prefix_due_ = false;
    stretch_begun_ = true;
    out_->push_back(TokenId{id});
  }
  void Control(int32_t id) {
    out_->push_back(TokenId{id});
    prefix_due_ = space_prefix_;
    stretch_begun_ = false;
  }

 private:
  void Squeeze(std::string_view run, bool ends) {
    squeezed_.clear();
    for (const char c : run) {
      const bool is_first = squeezed_.empty() ? !stretch_begun_ : squeezed_.back() == ' ';
      if (c != ' ' || !is_first) squeezed_.push_back(c);
    }
    if (ends && !squeezed_.empty() && squeezed_.back() == ' ') squeezed_.pop_back();
  }

  const RunEncoder& encoder_;
  const bool space_prefix_;
  const bool squeezes_;
  bool prefix_due_;  // The next text begins a stretch.
  bool stretch_begun_ = false;
  std::string squeezed_;
  BpeMerge scratch_;
  std::vector<TokenId>* out_;
};

}  // namespace

class Tokenizer::Parts {
 public:
  explicit Parts(const Vocabulary& vocabulary) : specials(vocabulary) {}
  SpecialTokens specials;
  std::unique_ptr<RunEncoder> encoder;
  std::once_flag trie_begun;
  std::optional<TokenTrie> trie;
};

Tokenizer::Tokenizer(Vocabulary vocabulary)
    : vocabulary_(std::move(vocabulary)), parts_(std::make_unique<Parts>(vocabulary_)) {}

Tokenizer::~Tokenizer() = default;

StatusOr<std::unique_ptr<Tokenizer>> Tokenizer::Create(const TokenizerFields& fields) {
  KV_ASSIGN_OR_RETURN(Vocabulary vocabulary, Vocabulary::Create(fields));
  // The parts point into the vocabulary, which therefore has its final address first.
  std::unique_ptr<Tokenizer> tokenizer(new Tokenizer(std::move(vocabulary)));
  const Vocabulary& words = tokenizer->vocabulary_;
  if (words.model() == TokenizerModel::kByteLevelBpe) {
    KV_ASSIGN_OR_RETURN(std::unique_ptr<BpeEncoder> encoder, BpeEncoder::Create(words, fields));
    tokenizer->encodes_all_bytes_ = encoder->covers_all_bytes();
    tokenizer->parts_->encoder = std::move(encoder);
  } else {
    KV_ASSIGN_OR_RETURN(std::unique_ptr<SpmEncoder> encoder, SpmEncoder::Create(&words, fields));
    tokenizer->encodes_all_bytes_ =
        encoder->covers_all_bytes() && !words.remove_extra_whitespaces();
    tokenizer->parts_->encoder = std::move(encoder);
  }
  tokenizer->FindEndOfGeneration();
  return tokenizer;
}

void Tokenizer::FindEndOfGeneration() {
  std::vector<TokenId>& ends = end_of_generation_;
  if (eos()) ends.push_back(*eos());
  if (eot()) ends.push_back(*eot());
  if (vocabulary_.eom()) ends.push_back(*vocabulary_.eom());
  for (const std::string_view name : kEndNames) {
    const std::optional<TokenId> id = Find(name);
    if (id && IsControl(*id)) ends.push_back(*id);
  }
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
  RunSink sink(*parts_->encoder, vocabulary_, stop, out);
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
    sink.Text(text.substr(plain_begin, offset - plain_begin), match.control);
    match.control ? sink.Control(match.id) : sink.UserDefined(match.id);
    offset += match.length;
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
      stretch_starts = true;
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
