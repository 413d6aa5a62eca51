// The residual streams of the reference forward pass, with the parts that read them
// (model/layers/stream_mixer.h and ngram_table.h): in double, for a whole text at once. Thread: one.
#ifndef KVASIR_MODEL_REFERENCE_STREAMS_H_
#define KVASIR_MODEL_REFERENCE_STREAMS_H_

#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "model/layers/ngram_table.h"
#include "model/layers/stream_mixer.h"
#include "model/reference/recurrent.h"

namespace kvasir {

class ReferenceStreams {
 public:
  // The tensors of a part, by role.
  struct Operands {
    std::function<ReferenceRows(const ReferenceRows&, uint32_t role)> times;
    std::function<std::vector<float>(uint32_t role, uint32_t row)> row;
  };

  ReferenceStreams(const ReferenceRows& embeddings, uint32_t count, double norm_eps);

  // Returns x, and sets the weights for Join.
  ReferenceRows Mix(const StreamMixer& mixer, const Operands& operands);
  void Join(const ReferenceRows& results);
  void Add(const NgramTable& table, std::span<const TokenId> tokens, const Operands& operands);

 private:
  ReferenceRows Normed(ReferenceRows rows, std::span<const float> weight) const;

  size_t width_;
  double norm_eps_;
  ReferenceRows streams_;  // [tokens][count * d_model]
  ReferenceRows weights_;  // [tokens][count]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_REFERENCE_STREAMS_H_
