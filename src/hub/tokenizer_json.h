// Translates a tokenizer.json into the tokenizer keys of a GGUF file (gguf/tokenizer_fields.h).
//
// It knows WordPiece, Unigram, byte-level BPE with expressions that word_pattern.h compiles, and BPE
// over characters with U+2581 for spaces. Any step that Kvasir would apply differently than the
// `tokenizers` package is refused. Thread: pure function.
#ifndef KVASIR_HUB_TOKENIZER_JSON_H_
#define KVASIR_HUB_TOKENIZER_JSON_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/metadata.h"
#include "hub/config.h"

namespace kvasir {

// What the folder's other files need to know.
struct FolderVocabulary {
  std::vector<std::string> tokens;  // By id.
  bool has_template = false;        // The post-processor says which tokens surround a text.
  std::optional<uint32_t> bos;      // The token that it puts in front.
  std::vector<int32_t> appended;    // Those that it puts after the text; -1 for an unknown one.
  bool is_for_encoder = false;  // The keys of its TextFrame are written, and it needs no others.
  bool frames_pairs = false;
};

// Writes exactly `token_count` tokens, the rows of the embedding: unused ones fill the gaps, and
// added tokens without a row are left out. `settings`, the tokenizer_config.json, may add more.
// Messages begin with `name`.
StatusOr<FolderVocabulary> WriteTokenizerKeys(std::string_view json, uint64_t token_count,
                                              std::string_view architecture, GgufMetadata& keys,
                                              const HubConfig* settings = nullptr,
                                              std::string_view name = "tokenizer.json");

}  // namespace kvasir

#endif  // KVASIR_HUB_TOKENIZER_JSON_H_
