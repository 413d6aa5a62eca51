#include "tests/golden/golden_model.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <map>
#include <nlohmann/json.hpp>

#include "base/check.h"
#include "kernels/attention/attention.h"

namespace kvasir {
namespace {

std::string ModelsDir() {
  if (const char* dir = std::getenv("KVASIR_MODELS_DIR")) return dir;
  const char* home = std::getenv("HOME");
  return std::string(home == nullptr ? "" : home) + "/.cache/kvasir/models";
}

GoldenPosition ParsePosition(uint32_t position, const nlohmann::json& logsumexp,
                             const nlohmann::json& ids, const nlohmann::json& logits) {
  return {position, logsumexp.get<double>(), ids.get<std::vector<uint32_t>>(),
          logits.get<std::vector<double>>()};
}

template <typename T>
T Require(StatusOr<T> value) {
  if (!value.ok()) {
    std::fprintf(stderr, "golden model: %s\n", std::string(MessageOf(value.status())).c_str());
    std::abort();
  }
  return std::move(value).value();
}

}  // namespace

std::optional<std::string> GoldenModelPath(const std::string& file_name) {
  const std::string path = ModelsDir() + "/" + file_name;
  if (std::filesystem::exists(path)) return path;
  const auto report = [&] {
    if (std::getenv("KVASIR_REQUIRE_MODELS") != nullptr) {
      FAIL() << path << " is missing; ./dev test fetches it";
    } else {
      GTEST_SKIP() << path << " is missing; ./dev test fetches it";
    }
  };
  report();
  return std::nullopt;
}

const GoldenModel& LoadGoldenModel(const std::string& path) {
  static std::map<std::string, std::unique_ptr<GoldenModel>> loaded;
  std::unique_ptr<GoldenModel>& slot = loaded[path];
  if (slot == nullptr) {
    MappedFile file = Require(MappedFile::Open(path));
    slot = std::make_unique<GoldenModel>(LoadFromBytes(file.bytes()));
    slot->file = std::move(file);
  }
  return *slot;
}

GoldenModel LoadFromBytes(std::span<const std::byte> bytes) {
  GgufFile gguf = Require(GgufFile::Parse(bytes));
  ModelConfig config = Require(ReadModelConfig(gguf));
  WorkerTeam team(WorkerTeam::UsableCores());
  Weights weights = Require(Weights::Load(gguf, config, team, {}));
  return {MappedFile(), std::move(gguf), std::move(config), std::move(weights)};
}

std::string FirstLayersOf(const std::string& path, uint32_t layer_count) {
  constexpr size_t kTensorCountOffset = 8;
  const MappedFile file = Require(MappedFile::Open(path));
  const GgufFile gguf = Require(GgufFile::Parse(file.bytes()));
  const std::string_view whole(reinterpret_cast<const char*>(file.bytes().data()),
                               file.bytes().size());
  std::string header(whole.substr(0, gguf.tensors().front().entry_offset));
  std::string data;
  uint64_t tensor_count = 0;
  for (const GgufTensor& tensor : gguf.tensors()) {
    const bool is_in_layer = tensor.name.starts_with("blk.");
    if (is_in_layer && std::stoul(std::string(tensor.name.substr(4))) >= layer_count) continue;
    // An entry has the name, the dimensions and the type, and then the offset of the data.
    header += whole.substr(tensor.entry_offset, 16 + tensor.name.size() + 8 * tensor.dim_count);
    const uint64_t offset = data.size();
    header.append(reinterpret_cast<const char*>(&offset), sizeof(offset));
    data += whole.substr(tensor.data_offset, tensor.bytes.size());
    data.append(-data.size() % gguf.alignment(), '\0');
    ++tensor_count;
  }
  const std::string architecture(Require(gguf.GetString("general.architecture")));
  const GgufEntry* const layers = gguf.FindEntry(architecture + ".block_count");
  KV_CHECK(layers != nullptr && layers->type == GgufType::kUint32);
  std::memcpy(&header[layers->bytes.data() - file.bytes().data()], &layer_count,
              sizeof(layer_count));
  std::memcpy(&header[kTensorCountOffset], &tensor_count, sizeof(tensor_count));
  header.append(-header.size() % gguf.alignment(), '\0');
  return header + data;
}

uint32_t PromptLengths::For(const ModelConfig& config) {
  constexpr uint32_t kLong = 280;
  constexpr uint32_t kShort = 90;  // Beyond every window, and more than a step of 64 rows.
  bool is_new = false;
  for (const Layer& layer : config.layers) {
    const Attention* const shape = layer.Find<Attention>();
    if (shape == nullptr) continue;
    is_new |= shapes_
                  .insert({shape->head_count, shape->kv_head_count, shape->head_dim, shape->window,
                           shape->cap != 0.0})
                  .second;
    is_new |= shape->rope.yarn.original_context >= kShort;
  }
  return is_new ? kLong : kShort;
}

std::vector<GoldenRow> LoadGoldenRows(const std::string& model_file_name) {
  const std::string name = model_file_name == kGemma3 ? "gemma3-270m-q4_k_m-logits.json"
                                                      : "smollm2-135m-instruct-q4_1-logits.json";
  std::ifstream stream(std::string(KVASIR_GOLDEN_DIR) + "/" + name);
  const nlohmann::json json = nlohmann::json::parse(stream);
  std::vector<GoldenRow> rows;
  for (const nlohmann::json& source : json["rows"]) {
    GoldenRow row;
    row.label = source["label"];
    row.text = source["text"];
    for (const int32_t id : source["tokens"]) row.tokens.push_back(TokenId{id});
    row.nll_sum = source["nll_sum"];
    for (const nlohmann::json& p : source["positions"]) {
      row.positions.push_back(ParsePosition(p["position"], p["logsumexp"], p["ids"], p["logits"]));
    }
    uint32_t position = 0;
    for (const nlohmann::json& p : source["every"]) {
      row.every.push_back(ParsePosition(position++, p[0], p[1], p[2]));
    }
    rows.push_back(std::move(row));
  }
  return rows;
}

std::unique_ptr<CpuModelRunner> MakeRunner(const ModelConfig& config, const Weights& weights,
                                           WorkerTeam& team, const RunnerOptions& options) {
  return Require(CpuModelRunner::Create(
      config, weights,
      PlainMemory(config, options.sequences, options.tokens, options.block_tokens, options.types),
      options.limits, team));
}

std::vector<float> StoredKv(const KvMemory& memory, const PlainKv& kv, uint32_t begin,
                            uint32_t end) {
  std::vector<float> out;
  const KvLayout& layout = memory.layout();
  const KvView view = kv.view(end);
  for (uint32_t g = 0; g < layout.group_count(); ++g) {
    const KvGroup& group = layout.groups[g];
    const uint32_t dim = group.head_dim;
    for (uint32_t layer = 0; layer < group.layers.size(); ++layer) {
      for (uint32_t head = 0; head < group.kv_heads; ++head) {
        for (uint32_t t = begin; t < end; ++t) {
          const std::byte* block = memory.block(g, view.blocks[g][t / layout.block_tokens]);
          const uint32_t unit = t % layout.block_tokens / kUnitTokens;
          const std::byte* k =
              block + layout.k_offset(g, layer, head) + unit * layout.k_unit_bytes(g);
          const std::byte* v =
              block + layout.v_offset(g, layer, head) + unit * layout.v_unit_bytes(g);
          const bool newest = layout.staged() && t / kUnitTokens == (end - 1) / kUnitTokens;
          if (newest) {
            k = memory.newest_keys(g, view.sequence) + layout.newest_keys_offset(g, layer, head);
          }
          const KvType k_type = newest ? KvType::kF16 : layout.types.k;
          for (uint32_t d = 0; d < dim; ++d) {
            out.push_back(StoredK(k_type, dim, k, t % kUnitTokens, d));
            if (group.latent) continue;
            out.push_back(StoredV(layout.types.v, dim, v, t % kUnitTokens, d));
          }
        }
      }
    }
  }
  return out;
}

void RunInChunks(ModelRunner& runner, const PlainKv& kv, const std::vector<TokenId>& tokens,
                 uint32_t chunk, uint32_t logits_from, const LogitsVisitor& visit,
                 uint32_t first_chunk) {
  for (uint32_t start = 0; start < tokens.size();) {
    const uint32_t count =
        std::min({start == 0 && first_chunk != 0 ? first_chunk : chunk, runner.limits().max_rows,
                  static_cast<uint32_t>(tokens.size()) - start});
    BatchSequence sequence;
    sequence.tokens = std::span<const TokenId>(tokens).subspan(start, count);
    sequence.start = start;
    sequence.logits_begin = logits_from <= start ? 0 : std::min(count, logits_from - start);
    sequence.kv = kv.view(start, start + count);
    Batch batch;
    batch.sequences.push_back(sequence);
    KV_CHECK_LE(batch.logits_row_count(), runner.limits().max_logits_rows);
    runner.Run(batch);
    for (uint32_t i = 0; i < batch.logits_row_count(); ++i) {
      visit(start + sequence.logits_begin + i, runner.logits(i));
    }
    start += count;
  }
}

}  // namespace kvasir
