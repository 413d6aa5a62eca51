// The messages between a server and a stage, which is a process that computes some of its layers.
//
// The server sends Hello, Load and Allocate once each, and then any number of Step, Copy, Read and
// Write. A stage carries them out in that order. It answers Hello with Offer, Allocate with Ready,
// Step with StepResult, and Read with ReadResult. Instead of any answer it may send a Refusal,
// which ends the connection.
//
// A message is encoded as its index in Message and then its fields, with numbers in little-endian
// order. Activations and KV follow it as a payload. Any change needs a new kVersion.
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

// A heartbeat. Either side sends it after a second without another message.
struct Alive {};

struct Refusal {
  std::string reason;
};

struct Hello {
  uint32_t context_tokens = 0;  // As in ReadModelConfig; 0 means the file's own context length.
  uint8_t wants_speed = 0;      // 1 if the stage should measure its speed, else 0.
  std::string commit = {};  // The revision of the server's model; empty if it is not from a hub.
};
// What a stage has, so that the server can choose its layers.
struct Offer {
  std::string outline_hash;      // OutlineHashOf the stage's model, which must equal the server's.
  uint64_t available_bytes = 0;  // The memory that the stage may use.
  double speed = 0;              // The result of MeasureSpeed, or 1 if the server did not want it.
};

// Makes the stage load the weights of these layers. It has no answer, so that all machines load at
// the same time.
struct Load {
  LayerRange layers;
};

// Makes the stage allocate its KV and working memory. Every stage has as many KV blocks and
// recurrent states as the server's cache, so their numbers mean the same everywhere.
struct Allocate {
  std::string kv_types;                // As ParseKvTypes reads them.
  std::vector<uint32_t> block_counts;  // By KV group: the layers that share a block table.
  uint32_t state_count = 0;            // Slots for recurrent states; 0 if the model has none.
  uint32_t sequence_ids = 0;           // The ids of sequences are below it.
  uint32_t max_rows = 0;               // These three are as in StepLimits.
  uint32_t max_sequences = 0;
  uint32_t max_logits_rows = 0;
};
struct Ready {
  // A hash of the weights, the settings, the KV layout and the numerics (KvRootOf). If it equals
  // the server's, both compute the same KV.
  std::string kv_root;
};

// A BatchImage without its values.
struct Image {
  uint32_t begin = 0;
  uint32_t rows = 0;
  uint32_t columns = 0;
};
// One sequence of a step. The fields are those of BatchSequence (model/batch.h), and of its KvView
// and StateView (kv/kv_view.h). A stage needs no token ids.
struct Sequence {
  uint32_t start = 0;
  uint32_t token_count = 0;
  uint32_t logits_begin = 0;
  std::vector<std::vector<BlockId>> blocks;  // The block table of each KV group.
  SequenceId id{};
  uint8_t newest_keys_complete = 0;
  uint32_t state_at = 0;
  BlockId state_from = kNoBlock;
  std::vector<BlockId> state_to;
  uint32_t state_inputs = 0;
  std::vector<Image> images = {};
};
// One forward pass. Its payload has the activations that enter the stage's layers, and the payload
// of its result has those that leave them (`in` and `out` of CpuModelRunner::RunLayers).
struct Step {
  std::vector<Sequence> sequences;
};
struct StepResult {
  uint64_t computed_us = 0;  // The time that the stage's layers took.
};

// Makes the stage copy within its own KV memory. It has no answer.
struct Copy {
  std::vector<KvCopy> copies;
};

// A KV block has the KV of all layers, and then their index keys if attention is sparse. The layers
// of one stage have a contiguous slice of each of these sections.
enum class Section : uint8_t { kKv, kIndexKeys };
inline constexpr Section kSections[] = {Section::kKv, Section::kIndexKeys};
// Names a stage's slice of one section of one block.
struct SliceId {
  uint32_t group = 0;  // A KV group, or KvLayout::state_group().
  // Recurrent states are read and written in pieces of a block's size. In their group, this number
  // is slot * KvLayout::state_pieces() + piece.
  BlockId block{};
  Section section = Section::kKv;
};
// Read asks for a slice, and Write overwrites one. ReadResult and Write have the slice's bytes as
// their payload.
struct Read {
  SliceId slice;
};
struct ReadResult {};
struct Write {
  SliceId slice;
};

using Message = std::variant<Alive, Refusal, Hello, Offer, Load, Allocate, Ready, Step, StepResult,
                             Copy, Read, ReadResult, Write>;

// A message with its payload, which is empty except in Step, StepResult, ReadResult and Write.
struct Packet {
  Message message;
  std::string payload = {};
};

// The bytes of a message, without a payload.
std::string Encode(const Message& message);
// nullopt unless `bytes` are exactly one message. Its values are not checked.
std::optional<Message> Decode(std::string_view bytes);

// The activations in the payload of a Step or a StepResult.
inline std::span<float> FloatsOf(std::string& payload) {
  return {reinterpret_cast<float*>(payload.data()), payload.size() / sizeof(float)};
}

}  // namespace kvasir::stages

#endif  // KVASIR_STAGES_MESSAGES_H_
