// RunEncoder: encodes a stretch of text that has no control or user-defined tokens in it. Each
// model of tokenizers has its implementation: BpeEncoder, SpmEncoder and PieceEncoder.
//
// Thread: implementations are immutable after creation; the scratch belongs to one call at a time.
#ifndef KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_
#define KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_

#include <string_view>
#include <vector>

#include "base/ids.h"
#include "text/tokenizer/bpe_merge.h"

namespace kvasir {

class RunEncoder {
 public:
  virtual ~RunEncoder() = default;

  // Appends the tokens of `run` to `*out`; any bytes are accepted. The result depends on `run`
  // only, but is incomplete if scratch->stopped() is true afterwards.
  virtual void Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_
