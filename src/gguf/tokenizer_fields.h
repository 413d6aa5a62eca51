// TokenizerFields: what a GGUF file says about its tokenizer.
//
// The one description of these fields: ReadTokenizerFields fills and checks it, the tokenizer
// (text/tokenizer/tokenizer.h) is made from it. Files that hold a vocabulary and no weights work
// too. Strings are views into the file's bytes and valid as long as they are.
//
// Source: GGUF specification, "Tokenizer" (tokenizer.ggml.*).
#ifndef KVASIR_GGUF_TOKENIZER_FIELDS_H_
#define KVASIR_GGUF_TOKENIZER_FIELDS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"

namespace kvasir {

// Values of tokenizer.ggml.token_type.
enum class TokenKind : uint8_t {
  kNormal = 1,
  kUnknown = 2,
  kControl = 3,      // Never produced from text, unless the caller asks for it.
  kUserDefined = 4,  // Always recognised in text, as a whole, before anything else.
  kUnused = 5,
  kByte = 6,  // "<0x0A>": one byte of a character that has no token. SentencePiece only.
};

// The value of tokenizer.ggml.pre for expressions that have no name.
inline constexpr std::string_view kOwnPretokenizer = "kvasir-expressions";

inline constexpr std::string_view kVisibleSpace = "\xE2\x96\x81";  // U+2581.
inline constexpr uint32_t kMaxWordPieceCharacters = 100;           // A longer word is unknown.

struct TokenizerFields {
  std::string model;  // "gpt2" (byte-level BPE), "llama" (SentencePiece with scores), ...
  std::string pre;    // The pre-tokenizer: "smollm", "default", ...; empty: the file names none.
  std::vector<std::string_view> tokens;  // Not empty; the index is the token id.
  std::vector<float> scores;             // One per token, or empty.
  std::vector<TokenKind> kinds;          // One per token, or empty: all are normal.
  std::vector<std::string_view> merges;  // "left right", best first; may be empty.
  std::string_view charsmap;             // SentencePiece's table for the normalizer "charsmap".

  // Token ids, each below tokens.size().
  std::optional<uint32_t> bos, eos, eot, eom, unk, pad;

  // nullopt: the file does not say, and the default depends on the model.
  std::optional<bool> add_bos, add_eos, add_space_prefix, remove_extra_whitespaces;

  std::optional<std::string_view> chat_template;  // Jinja source.

  // tokenizer.kvasir.*: what a tokenizer.json can say and GGUF has no key for
  // (docs/dev/TEXT_DESIGN.md).
  std::vector<std::string_view> expressions;  // They cut the text, if `pre` is kOwnPretokenizer.
  bool nfc = false;
  bool by_merges = false;                 // The model "llama" follows its merges, not its scores.
  std::optional<bool> whole_words_first;  // Replaces the pre-tokenizer's own setting.
  std::string space_prefix;               // "every", "always" or "first"; see SpacePrefix.
  std::vector<uint32_t> end_ids;          // They end an answer, as eos does.
  std::vector<uint32_t> whole_ids;  // Normal tokens that are also recognised by their spelling.
  // Added tokens that are recognised after normalizing, and the text that each was added as.
  std::vector<uint32_t> normalized_ids;
  std::vector<std::string_view> normalized_texts;
  // Tokens that swallow the white space before them, and after them.
  std::vector<uint32_t> lstrip_ids, rstrip_ids;
  std::vector<std::string_view> normalizers;  // The names of a Normalizer's steps.
  std::vector<uint32_t> separating_ids;       // These two describe pairs of texts; see TextFrame.
  bool has_segments = false;
};

// What converters lose or get wrong is put right (tokenizer_repairs.h).
// kInvalidArgument when the file has no tokenizer, or one whose parts do not fit together (counts
// differ, an id is outside the vocabulary, a field is of the wrong type): names key and offset.
StatusOr<TokenizerFields> ReadTokenizerFields(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_GGUF_TOKENIZER_FIELDS_H_
