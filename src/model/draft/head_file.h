// DraftHeadFile: the tensors of a draft head, presented as a small model of their own.
//
//   MTP layer   x = (norm(embedding), norm(hidden)) Win, then one layer like the model's last, with KV
//               of its own. Its hidden state, and the model's output matrix, give the logits.
//   assistant   x = (embedding, hidden) Win, then layers that read the model's KV. It has an output
//               matrix, and Wout turns its hidden state into one of the model's width.
//
// The embedding is the model's. `hidden` is the model's hidden state before the token, or the head's
// own for further guesses. Of several MTP layers, only the first is used.
// It refers to the file, which must outlive it. Thread: immutable.
// Source: DeepSeek-V3 technical report, arXiv:2412.19437, section 2.2.
#ifndef KVASIR_MODEL_DRAFT_HEAD_FILE_H_
#define KVASIR_MODEL_DRAFT_HEAD_FILE_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "base/worker_team.h"
#include "gguf/file.h"
#include "model/config/model_config.h"
#include "model/draft/row_projection.h"
#include "model/weights.h"

namespace kvasir {

struct DraftHeadWeights {
  Weights layers;  // Its digest covers all tensors of the head.
  RowProjection in;
  std::optional<RowProjection> out;                // Only an assistant has it.
  std::vector<float> embedding_norm, hidden_norm;  // Empty for an assistant.
};

class DraftHeadFile {
 public:
  // Whether the file has a head, and whether it has no model beside it.
  static bool IsIn(const GgufFile& file);
  static bool IsAloneIn(const GgufFile& file);

  // kInvalidArgument or kUnimplemented if the head does not fit `model`. REQUIRES: IsIn(file).
  static StatusOr<DraftHeadFile> Read(const GgufFile& file, const ModelConfig& model);

  const ModelConfig& config() const { return config_; }
  bool keeps_kv() const { return config_.layers.front().Kept().has_value(); }
  uint64_t weight_bytes() const;

  // With `quantizes`, matrices of floats become Q8_0. Of `loading`, only prepare, finish and release
  // are used. kResourceExhausted without memory.
  StatusOr<DraftHeadWeights> Load(WorkerTeam& team, uint32_t max_rows, bool quantizes,
                                  const WeightsLoadOptions& loading) const;

 private:
  Status TakeMtpLayer(const GgufFile& file, uint32_t layer, const ModelConfig& model);
  Status TakeAssistant(const GgufFile& file, const ModelConfig& model);
  Status CheckShape(std::string_view name, uint64_t rows, uint64_t cols) const;
  std::vector<GgufTensor> RenamedTensors() const;

  ModelConfig config_;
  std::map<std::string, GgufTensor, std::less<>> tensors_;  // By the names that config_ uses.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_HEAD_FILE_H_
