// What published GGUF files leave unsaid about their tokenizers, or say wrongly.
//
// GGUF has keys for only three end tokens and none for tokens that swallow white space, and
// converters guess the types of tokens. So these are known by their spelling. Thread: pure function.
#ifndef KVASIR_GGUF_TOKENIZER_REPAIRS_H_
#define KVASIR_GGUF_TOKENIZER_REPAIRS_H_

#include <string_view>

#include "gguf/file.h"
#include "gguf/tokenizer_fields.h"

namespace kvasir {

// Names under which models mark the end of a turn or a text. "</s>" is not listed, because Gemma
// and Qwen have it as the HTML tag.
// clang-format off
inline constexpr std::string_view kEndNames[] = {
    "<eos>", "<end_of_turn>", "<turn|>", "<|tool_response>", "<|end_of_text|>", "<|endoftext|>",
    "<|im_end|>", "<|eot_id|>", "<|eom_id|>", "<|end|>", "<|end_of_turn|>", "<|eot|>",
    "<|endofturn|>", "<EOT>", "[EOT]", "[EOS]", "[e~[", "<|return|>", "<|call|>", "<|calls|>",
    "<|flush|>", "<end_of_utterance>", "<｜end▁of▁sentence｜>"};
// clang-format on

// REQUIRES: `fields` were read from `file`, and checked.
void RepairTokenizerFields(const GgufFile& file, TokenizerFields& fields);

}  // namespace kvasir

#endif  // KVASIR_GGUF_TOKENIZER_REPAIRS_H_
