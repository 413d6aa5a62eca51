// The two real models and their golden data, for tests that run the whole forward pass.
//
// Models are looked for in KVASIR_MODELS_DIR (default ~/.cache/kvasir/models). A missing one skips
// the test, or fails it when KVASIR_REQUIRE_MODELS is set, as `./dev test` does.
#ifndef KVASIR_TESTS_GOLDEN_GOLDEN_MODEL_H_
#define KVASIR_TESTS_GOLDEN_GOLDEN_MODEL_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/worker_team.h"
#include "gguf/file.h"
#include "io/mapped_file.h"
#include "model/config/model_config.h"
#include "model/cpu/runner.h"
#include "model/plain_kv_for_test.h"
#include "model/weights.h"

namespace kvasir {

inline constexpr const char* kSmolLm2 = "SmolLM2-135M-Instruct.Q4_1.gguf";
inline constexpr const char* kGemma3 = "gemma-3-270m-q4_k_m.gguf";

// The model's path, or nullopt after having skipped or failed the running test.
std::optional<std::string> GoldenModelPath(const std::string& file_name);

struct GoldenModel {
  MappedFile file;
  GgufFile gguf;
  ModelConfig config;
  Weights weights;
};

// Loads a model; aborts the test program when the file is there but does not load. Loaded once and
// kept.
const GoldenModel& LoadGoldenModel(const std::string& path);

// The same for a model in memory. REQUIRES: `bytes` outlive the result.
GoldenModel LoadFromBytes(std::span<const std::byte> bytes);

// The file at `path` with only its first layers. It keeps the real shapes, formats and vocabulary,
// but its text makes no sense.
std::string FirstLayersOf(const std::string& path, uint32_t layer_count);

// Chooses the length of a gate's prompt for each of many tiny models. Only attention changes its way
// beyond 256 tokens, so only the first model with each shape of attention needs to go there.
class PromptLengths {
 public:
  uint32_t For(const ModelConfig& config);

 private:
  std::set<std::vector<uint32_t>> shapes_;
};

struct GoldenPosition {
  uint32_t position;
  double logsumexp;
  std::vector<uint32_t> ids;
  std::vector<double> logits;
};

struct GoldenRow {
  std::string label;
  std::string text;
  std::vector<TokenId> tokens;
  double nll_sum;
  std::vector<GoldenPosition> positions;  // 256 largest logits at some positions.
  std::vector<GoldenPosition> every;      // 32 largest logits at each position.
};

std::vector<GoldenRow> LoadGoldenRows(const std::string& model_file_name);

// A runner of this model with memory for `sequences` of at most `tokens` tokens (PlainKv).
struct RunnerOptions {
  uint32_t sequences = 1;
  uint32_t tokens = 2048;
  uint32_t block_tokens = 16;
  KvTypes types;
  StepLimits limits;
};
std::unique_ptr<CpuModelRunner> MakeRunner(const ModelConfig& config, const Weights& weights,
                                           WorkerTeam& team, const RunnerOptions& options);

// The stored KV of tokens [begin, end) in an order that does not depend on the block size: per group,
// layer, head and token, K then V. REQUIRES: `end` tokens were computed in `kv`.
std::vector<float> StoredKv(const KvMemory& memory, const PlainKv& kv, uint32_t begin,
                            uint32_t end);

// Runs `tokens` from position 0 in steps of `chunk` and shows the logits of every position in
// [logits_from, tokens.size()) to `visit`. The first step has `first_chunk` tokens unless that is 0.
using LogitsVisitor = std::function<void(uint32_t position, std::span<const float> logits)>;
void RunInChunks(ModelRunner& runner, const PlainKv& kv, const std::vector<TokenId>& tokens,
                 uint32_t chunk, uint32_t logits_from, const LogitsVisitor& visit,
                 uint32_t first_chunk = 0);

}  // namespace kvasir

#endif  // KVASIR_TESTS_GOLDEN_GOLDEN_MODEL_H_
