// StageSession: what a stage does for one server. A stage is a process that computes a range of the
// server's layers: it loads their weights, keeps their KV, and carries out commands (messages.h).
//
// Every value of every message is checked before it reaches the runner. The weights and the KV end
// with the session, so no later server can find KV that it has not written.
//
// A session goes through four phases, and refuses the messages of any other:
//   1. kNew        Hello gives it the model's configuration.
//   2. kGreeted    Load gives it the weights of its layers.
//   3. kLoaded     Allocate gives it KV and a runner.
//   4. kServing    It takes Step, Copy, Read and Write until the server goes.
// Thread: one at a time.
#ifndef KVASIR_STAGES_SESSION_H_
#define KVASIR_STAGES_SESSION_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "stages/messages.h"
#include "stages/range_runner.h"

namespace kvasir {

// What the stage's process provides for computing layers. The references must outlive the session.
struct StageMachine {
  const GgufFile& file;
  // Reads the configuration of `file` for Hello::context_tokens.
  std::function<StatusOr<ModelConfig>(uint32_t context_tokens)> read_config;
  WeightsLoadOptions loading;  // The session sets its `layers`.
  WorkerTeam& team;
  uint64_t available_bytes = 0;  // The memory for weights, KV and steps together.
};

class StageSession {
 public:
  using Answer = StatusOr<std::optional<stages::Packet>>;

  explicit StageSession(StageMachine machine) : machine_(std::move(machine)) {}

  // Carries out one message. Returns its answer, or nullopt for a message that has none. After an
  // error, the session must end.
  Answer Handle(stages::Packet packet);

 private:
  enum class Phase : uint8_t { kNew, kGreeted, kLoaded, kServing };

  Answer Greet(const stages::Hello& hello);
  Answer Load(LayerRange layers);
  Answer Allocate(const stages::Allocate& sizes);
  // `rows` is the payload: the activations that enter the stage's layers.
  Answer Step(const stages::Step& step, std::string& rows);
  Answer Copy(const stages::Copy& copy);

  // Fails if the machine has less memory than `bytes`. The error names `purpose`.
  Status CheckRoom(uint64_t bytes, const char* purpose) const;
  bool IsValid(const stages::Sequence& sequence) const;
  bool HasValidState(const stages::Sequence& sequence) const;
  bool HasValidImages(const stages::Sequence& sequence) const;
  bool IsValid(const KvCopy& copy) const;
  // The bytes that this stage's layers have in a block; nullopt if there is no such block.
  std::optional<std::span<std::byte>> SliceOf(const stages::SliceId& id) const;

  const StageMachine machine_;
  Phase phase_ = Phase::kNew;
  std::optional<ModelConfig> config_;
  std::optional<Weights> weights_;
  KvLayout layout_;  // The whole model's.
  stages::Allocate sizes_;
  std::unique_ptr<RangeRunner> runner_;
  // A Batch needs token ids, but a stage neither gets nor reads them. These zeros stand in for
  // them.
  std::vector<TokenId> tokens_;
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_SESSION_H_
