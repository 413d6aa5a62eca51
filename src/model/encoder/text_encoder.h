// TextEncoder: computes embeddings or logits for batches of texts.
//
// The tokens of a batch are the rows of one matrix, without padding. Each layer has two phases: its
// queries, keys and values, and then all the rest. Within a phase rows do not depend on each other.
// So a result has the same bits in any batch, on any number of workers and on every instruction set.
// Thread: the const methods from any thread; Start and all jobs on the thread that runs the team.
#ifndef KVASIR_MODEL_ENCODER_TEXT_ENCODER_H_
#define KVASIR_MODEL_ENCODER_TEXT_ENCODER_H_

#include <memory>
#include <span>
#include <vector>

#include "base/ids.h"
#include "model/encoder/step_runner.h"
#include "model/encoder/text_settings.h"

namespace kvasir {

class TextEncoder;

struct EncoderText {
  std::span<const TokenId> tokens;       // With the special tokens.
  uint32_t second_segment = UINT32_MAX;  // The index at which the document of a pair begins.
  Pooling pooling = Pooling::kMean;      // A classifier has its own.
  uint32_t unpooled_tokens = 0;          // Pooling begins behind so many, which are fewer than all.
};

// A batch in progress. Jobs may advance in any order, and may be dropped at any time.
class TextJob {
 public:
  // Computes half a layer for at most batch_tokens() tokens. Returns whether the job is complete.
  bool Advance();
  // The logits of a text, or its embedding, which is not normalized. It may hold NaN.
  // REQUIRES: the job is complete.
  std::span<const float> result(size_t text) const { return results_[text]; }

 private:
  friend class TextEncoder;
  struct Text {
    uint32_t first_row, size, second_segment, unpooled_tokens;
    Pooling pooling;
  };

  size_t LayOut(const TextEncoderSettings& settings, uint32_t rows, uint32_t text_count);
  void Compute(StepRunner& runner, uint32_t first, uint32_t count) const;
  void Embed(const StepRunner& runner, uint32_t row) const;
  void Project(StepRunner& runner, const EncoderLayer& layer, uint32_t first, uint32_t count) const;
  void Attend(bool is_windowed, uint32_t head, uint32_t row, const EncoderRows& out) const;
  void Pool(uint32_t index) const;

  const TextEncoder* encoder_ = nullptr;
  std::vector<Text> texts_;
  std::vector<TokenId> tokens_;    // By row.
  std::vector<uint32_t> text_of_;  // By row.
  HugeBuffer memory_;
  EncoderRows x_, turns_;         // A row for each token. turns_ has RoPE's [base][cosines, sines].
  EncoderRows pooled_, results_;  // A row for each text.
  float *q_ = nullptr, *k_ = nullptr, *v_ = nullptr;  // [head][row][head_dim]
  size_t phase_ = 0;                                  // The head follows the phases of the layers.
  size_t first_pooled_phase_ = 0;  // From this phase on, an item is a text instead of a token.
  uint32_t item_ = 0;
};

class TextEncoder {
 public:
  // `team` must outlive the encoder; `file` need not. REQUIRES: IsTextEncoder(file).
  static StatusOr<std::unique_ptr<TextEncoder>> Load(const GgufFile& file,
                                                     const WeightsLoadOptions& options,
                                                     WorkerTeam& team);
  // The memory for the weights, the workers' buffers and two of the largest jobs.
  static StatusOr<size_t> BytesFor(const GgufFile& file, int worker_count);

  const TextEncoderSettings& settings() const { return settings_; }
  const Digest& digest() const { return weights_.digest(); }
  // A job with so many tokens keeps all workers busy. Only a single text should have more.
  uint32_t batch_tokens() const;

  // Copies the tokens. kResourceExhausted if the system refuses the job's memory.
  // REQUIRES: there is a text; each has 1 to max_tokens tokens, all below vocab_size.
  StatusOr<std::unique_ptr<TextJob>> Start(std::span<const EncoderText> texts);

 private:
  friend class TextJob;
  TextEncoder(TextEncoderSettings settings, EncoderWeights weights, WorkerTeam& team);

  const TextEncoderSettings settings_;
  const EncoderWeights weights_;
  WorkerTeam& team_;
  HugeBuffer scratch_;
  std::vector<StepBuffers> buffers_;              // By worker.
  std::vector<std::vector<double>> frequencies_;  // By base of RoPE.
  // These are added to scores. The middle entry is that of a key at the position of the query.
  std::vector<std::vector<float>> biases_;  // By head.
  std::vector<float> window_mask_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_ENCODER_TEXT_ENCODER_H_
