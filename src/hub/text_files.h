// The files of a hub folder that are about text, as GGUF keys: the tokenizer, its special tokens, the
// chat template and the recommended sampling. Thread: pure function.
#ifndef KVASIR_HUB_TEXT_FILES_H_
#define KVASIR_HUB_TEXT_FILES_H_

#include <cstdint>
#include <map>
#include <string_view>

#include "base/status.h"
#include "gguf/metadata.h"
#include "hub/family.h"
#include "hub/tokenizer_json.h"

namespace kvasir {

// A folder needs one of these, and the first that it has counts.
inline constexpr std::string_view kTokenizerFileNames[] = {"tokenizer.json", "tekken.json",
                                                           "tiktoken.model", "vocab.txt"};
// It may have any of these.
inline constexpr std::string_view kTextFileNames[] = {
    "tokenizer_config.json", "special_tokens_map.json", "generation_config.json",
    "chat_template.jinja", "chat_template.json", "decision.json",
    // All that follow mark decision models with a prompt or a head of their own.
    "decision_template.jinja", "decision_config.json", "judge_config.json",
    "joint_head_config.json", "lev_release.json", "schema_config.json", "head.pt"};

using TextFiles = std::map<std::string_view, std::string_view>;  // Contents by name.

// `token_count`: the rows of the model's embedding. REQUIRES: `files` has one tokenizer, or else
// `known` stands for one whose keys are written.
Status WriteTextKeys(const TextFiles& files, const FolderModel& model, uint64_t token_count,
                     GgufMetadata& keys, const FolderVocabulary* known = nullptr);

}  // namespace kvasir

#endif  // KVASIR_HUB_TEXT_FILES_H_
