// Embeddings: hidden states of the model, pooled into one vector for each text.
//
// Thread: pure functions; a writer, one at a time.
// Source: OpenAI API reference, "Create embeddings".
#ifndef KVASIR_PROTOCOL_OPENAI_EMBEDDING_REPLY_H_
#define KVASIR_PROTOCOL_OPENAI_EMBEDDING_REPLY_H_

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "protocol/reply_writer.h"

namespace kvasir {

struct EmbeddingForm {
  uint32_t dimensions = 0;  // Keep so many numbers of each vector; 0: all.
  bool base64 = false;      // The bytes of float32 numbers, least significant first.
  bool normalizes = true;   // Otherwise each vector has the length that the model gives it.
  bool is_list = false;     // TEI's form: the request has "inputs", and the reply only the vectors.
  bool has_parts = false;   // As in ReplyWriter. REQUIRES: is_list.

  const char* field() const { return is_list ? "inputs" : "input"; }
};

// How the model scales its pooled vectors.
struct OwnLengths {
  bool are_one = false;
  std::vector<double> factors = {};  // Otherwise by these, one for each input; empty: not at all.
};

// The vector in the direction of `pooled` with `dimensions` numbers (0: all) and the length 1.
std::vector<float> NormalizedEmbedding(std::span<const double> pooled, uint32_t dimensions);

// The whole reply.
std::string FormatEmbeddings(const std::string& model, const EmbeddingForm& form,
                             const std::vector<std::vector<double>>& pooled,
                             const UsageCounts& usage);

class EmbeddingsWriter : public ReplyWriter {
 public:
  // `width` is the number of values in a hidden state.
  EmbeddingsWriter(std::string model, const EmbeddingForm& form, OwnLengths lengths,
                   size_t input_count, size_t width);

  void AddVector(size_t prompt, std::vector<double>&& vector) override;
  void Explain(const Explanation& explanation) override { explanation_ = explanation; }
  std::string Finish(const UsageCounts& usage) override;
  bool has_parts() const override { return form_.has_parts; }
  std::string TakePart() override;
  size_t bytes() const override;

 private:
  const std::string model_;
  const EmbeddingForm form_;
  const OwnLengths lengths_;
  const size_t width_;
  std::vector<std::vector<double>> vectors_;  // By input. Empty: not added yet, or taken.
  size_t added_count_ = 0;
  size_t taken_count_ = 0;
  std::optional<Explanation> explanation_;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_OPENAI_EMBEDDING_REPLY_H_
