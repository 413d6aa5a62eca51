// Prompt: all that the model reads before it answers. A value, which is moved from where it is made
// (engine/prompts/prompt_of_chat.h) into the scheduler. The cache sees it through a KvPrompt.
#ifndef KVASIR_REQUEST_PROMPT_H_
#define KVASIR_REQUEST_PROMPT_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "image/image.h"
#include "image/unit_shape.h"
#include "kv/block_hash.h"
#include "kv/prompt_places.h"

namespace kvasir {

// A unit of a picture: what the encoder reads at once. Its rows take the place of shape.rows() tokens.
struct PromptImage {
  uint32_t offset = 0;  // The index of its first token.
  UnitShape shape;
  BlockHash name;  // NameOfUnit.
  // Gives the resized pixels. It is called only if neither KV nor rows of the unit are kept anywhere,
  // and on a thread of its own, so it may decode the picture then. Null: there is no memory for that.
  std::function<std::shared_ptr<const Image>()> pixels;

  uint32_t end() const { return offset + shape.rows(); }
};

// The LoRA adapter of a prompt and its answer. It is fixed when the prompt is made (adapter.h), so
// generated tokens never invoke it.
struct PromptAdapter {
  uint32_t id = 0;  // Its place among the model's adapters.
  float scale = 1.0f;
  uint32_t start = 0;  // The tokens before this one are computed by the base alone.
  BlockHash name;      // Covers its weights, `scale` and `start`.
};

// The keys that share the beginning of a chat's prompt: a group, or all users of a named prompt.
struct PromptKeyGroup {
  BlockHash root;
  uint32_t shared_tokens = 0;    // The later ones, and the answer, are the sender's own.
  bool is_named_prompt = false;  // Then `shared_tokens` are whole blocks.
};

struct Prompt {
  std::vector<TokenId> tokens;
  PromptPlaces places = {};
  // In order, within `tokens` and without overlap. A placeholder token outside them is only text.
  std::vector<PromptImage> images = {};
  struct Text {
    uint32_t token_count = 0;
    uint32_t second_segment = UINT32_MAX;  // These two are as in EncoderText.
    uint32_t unpooled_tokens = 0;
  };
  // For a text encoder, `tokens` is a series of independent texts. A decoder that embeds has one.
  std::vector<Text> texts = {};
  std::optional<PromptAdapter> adapter = {};
  std::optional<PromptKeyGroup> key_group = {};
};

// The name of a unit's content. `encoder` is ImageSettings::digest. Decoders that disagree about a
// file give different names, and so a miss and never wrong KV.
BlockHash NameOfUnit(std::span<const std::byte, 32> encoder, const UnitShape& shape,
                     std::span<const uint8_t> pixels);

// The marks that change the prompt's KV: those of the images and the adapter.
std::vector<KvMark> MarksOf(const Prompt& prompt);

// What HashBlocks and KvPrompt need besides the tokens.
struct KvChain {
  BlockHash root;
  std::vector<KvMark> marks;
};
// `own_root` is the root of the sender's key and salt. A prompt with a group lies under the group's
// root instead, and `own_root` becomes the name of its member mark. Only the key gives that name.
KvChain ChainOf(const BlockHash& own_root, const Prompt& prompt);

}  // namespace kvasir

#endif  // KVASIR_REQUEST_PROMPT_H_
