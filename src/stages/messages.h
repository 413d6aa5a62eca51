// The messages between a server and a stage.
//
// The server sends Hello, Load and Allocate once each, and then any number of Step, Copy, Read and
// Write. A stage carries them out in that order. Instead of any answer it may send a Refusal, which
// ends the connection.
//
// A message is encoded as its index in Message and then its fields, with numbers in little-endian
// order. Rows and KV follow it as a payload. Any change needs a new kVersion.
// Thread: values and pure functions.
#ifndef KVASIR_STAGES_MESSAGES_H_
#define KVASIR_STAGES_MESSAGES_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "base/ids.h"
#include "kv/kv_view.h"
#include "model/layer_range.h"

namespace kvasir::stages {

inline constexpr uint32_t kVersion = 2;
inline constexpr uint32_t kMaxSequences = 1024;  // In one step.

// Either side sends it after a second without another message.
struct Alive {};

struct Refusal {
  std::string reason;
};

struct Hello {
  uint32_t context_tokens = 0;  // As in ReadModelConfig.
  uint8_t wants_speed = 0;
  std::string commit = {};  // That of the server's model, if it comes from a hub.
};
struct Offer {
  std::string outline_hash;
  uint64_t available_bytes = 0;
  double speed = 0;  // As in MeasureSpeed.
};

// It has no answer, so that all machines load at the same time.
struct Load {
  LayerRange layers;
};

// Every stage has the same numbers of blocks and states as the server's cache.
struct Allocate {
  std::string kv_types;
  std::vector<uint32_t> block_counts;  // By group.
  uint32_t state_count = 0;
  uint32_t sequence_ids = 0;  // The ids of sequences are below it.
  uint32_t max_rows = 0;      // These three are as in StepLimits.
  uint32_t max_sequences = 0;
  uint32_t max_logits_rows = 0;
};
struct Ready {
  std::string kv_root;  // It covers the weights, the settings, the layout and the numerics.
};

// A BatchImage without its values.
struct Image {
  uint32_t begin = 0;
  uint32_t rows = 0;
  uint32_t columns = 0;
};
// A BatchSequence with its KvView. A stage needs no token ids.
struct Sequence {
  uint32_t start = 0;
  uint32_t token_count = 0;
  uint32_t logits_begin = 0;
  std::vector<std::vector<BlockId>> blocks;  // By group.
  SequenceId id{};
  uint8_t newest_keys_complete = 0;
  uint32_t state_at = 0;
  BlockId state_from = kNoBlock;
  std::vector<BlockId> state_to;
  uint32_t state_inputs = 0;
  std::vector<Image> images = {};
};
// The payloads of these two are `in` and `out` of CpuModelRunner::RunLayers.
struct Step {
  std::vector<Sequence> sequences;
};
struct StepResult {
  uint64_t computed_us = 0;
};

struct Copy {
  std::vector<KvCopy> copies;
};

// A range of layers has one slice of each section of a block.
enum class Section : uint8_t { kKv, kIndexKeys };
inline constexpr Section kSections[] = {Section::kKv, Section::kIndexKeys};
struct SliceId {
  uint32_t group = 0;
  BlockId block{};  // In the group of states, a piece.
  Section section = Section::kKv;
};
// ReadResult and Write have the stage's slice as their payload.
struct Read {
  SliceId slice;
};
struct ReadResult {};
struct Write {
  SliceId slice;
};

using Message = std::variant<Alive, Refusal, Hello, Offer, Load, Allocate, Ready, Step, StepResult,
                             Copy, Read, ReadResult, Write>;

struct Packet {
  Message message;
  std::string payload = {};
};

std::string Encode(const Message& message);
// nullopt unless `bytes` are exactly one message. Its values are not checked.
std::optional<Message> Decode(std::string_view bytes);

// The rows in a payload.
inline std::span<float> FloatsOf(std::string& payload) {
  return {reinterpret_cast<float*>(payload.data()), payload.size() / sizeof(float)};
}

}  // namespace kvasir::stages

#endif  // KVASIR_STAGES_MESSAGES_H_
