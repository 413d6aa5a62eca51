// For tests that run stages as threads: a connection in memory, and tiny models that can be cut.
#ifndef KVASIR_STAGES_STAGES_FOR_TEST_H_
#define KVASIR_STAGES_STAGES_FOR_TEST_H_

#include <array>
#include <atomic>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "cluster/stage_stream.h"
#include "gguf/tiny_model_for_test.h"
#include "model/hybrid_for_test.h"
#include "stages/serve.h"

namespace kvasir {

// One end of a connection between a server and a stage. It reads what the other end has written.
class MemoryStream final : public StageStream {
 public:
  static std::pair<std::unique_ptr<MemoryStream>, std::unique_ptr<MemoryStream>> MakePair() {
    const auto shared = std::make_shared<Shared>();
    return {std::unique_ptr<MemoryStream>(new MemoryStream(shared, 0)),
            std::unique_ptr<MemoryStream>(new MemoryStream(shared, 1))};
  }

  bool Read(StageFrame* frame) override {
    MutexLock lock(shared_->mutex);
    std::deque<StageFrame>& frames = shared_->frames[side_];
    const auto has_next = [&] {
      return !frames.empty() && frames.front().payload.size() <= max_payload_bytes;
    };
    while (!has_next() && !shared_->has_ended) shared_->changed.Wait(shared_->mutex);
    if (shared_->has_ended) return false;
    *frame = std::move(frames.front());
    frames.pop_front();
    return true;
  }
  bool Write(StageFrame frame) override {
    MutexLock lock(shared_->mutex);
    shared_->frames[1 - side_].push_back(std::move(frame));
    shared_->changed.NotifyAll();
    return !shared_->has_ended;
  }
  void Cancel() override {
    MutexLock lock(shared_->mutex);
    shared_->has_ended = true;
    shared_->changed.NotifyAll();
  }

  // Imitates a peer that hangs: Read blocks at a frame with a larger payload, until Cancel.
  std::atomic<size_t> max_payload_bytes{SIZE_MAX};

 private:
  struct Shared {
    Mutex mutex;
    CondVar changed;
    std::array<std::deque<StageFrame>, 2> frames;  // By the side that reads them.
    bool has_ended = false;
  };
  MemoryStream(std::shared_ptr<Shared> shared, size_t side)
      : shared_(std::move(shared)), side_(side) {}

  const std::shared_ptr<Shared> shared_;
  const size_t side_;  // 0 or 1.
};

// A model's file and configuration, with each KV type that it can have.
struct StagedModel {
  std::string name;
  std::shared_ptr<const std::string> bytes;
  GgufFile file;
  ModelConfig config;
  std::vector<KvLayout> layouts = {};

  StageMachine MachineWith(WorkerTeam& team) const {
    return {file, [this](uint32_t /*context_tokens*/) { return config; }, {}, team, 64 << 20};
  }
};

// A dense model, one with sliding windows and post-norms, three hybrids of attention and a
// recurrent layer, and a mixture of experts.
inline std::vector<StagedModel> StagedModels() {
  std::vector<StagedModel> models;
  const auto add = [&](const std::string& name, const std::string& text,
                       const std::optional<ModelConfig>& config) {
    const auto bytes = std::make_shared<const std::string>(text);
    const GgufFile file = *GgufFile::Parse(BytesOf(*bytes));
    models.push_back({name, bytes, file, config.has_value() ? *config : *ReadModelConfig(file)});
    for (const char* type : {"f16", "r8", "int8", "int4", "k=int8,v=int4"}) {
      const KvLayout layout = KvLayoutFor(models.back().config, 16, *ParseKvTypes(type));
      if (layout.Validate().ok()) models.back().layouts.push_back(layout);
    }
  };
  add("llama", TinyModel("llama", {.layers = 3, .heads = 2, .kv_heads = 1, .head_dim = 64}), {});
  add("gemma3",
      TinyModel("gemma3", {.layers = 7, .heads = 2, .kv_heads = 1, .head_dim = 32, .window = 24}),
      {});
  const std::vector<Operation> kinds = SmallRecurrentKinds();
  for (const Operation& kind :
       {kinds[0], kinds[2], kinds[4], Operation(Experts{.routing = {5, 2}, .width = 64})}) {
    const RandomHybrid hybrid(kind);
    add(std::string(Part{"", kind}.kind()), hybrid.bytes(), hybrid.config());
  }
  return models;
}

}  // namespace kvasir

#endif  // KVASIR_STAGES_STAGES_FOR_TEST_H_
