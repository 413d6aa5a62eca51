// RoutePrompt: the text of a request's prompt as names of its chunks, by which the router compares prompts.
//
// A chunk is a fixed number of bytes. Its name is a hash of its text and of the name of the chunk
// before it, so that two prompts share exactly the names of the chunks before their first difference.
// The text contains the strings of the request in the order in which chat templates put them, and
// not its JSON, so that the next turn of a conversation begins with all chunks of the turn before.
// An image counts as 4,000 bytes that depend on its hash.
// Thread: pure functions.
#ifndef KVASIR_ROUTE_PROMPT_H_
#define KVASIR_ROUTE_PROMPT_H_

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"

namespace kvasir {

inline constexpr uint32_t kRouteChunkBytes = 256;

struct RoutePrompt {
  std::vector<uint64_t>
      chunks;         // Names, from the start of the prompt. A partial last chunk has none.
  uint64_t size = 0;  // Bytes of text, or tokens in a simulation.
  uint32_t chunk_size = kRouteChunkBytes;  // In the same unit as `size`.
  // A hash of the prompt's beginning, the same in all turns of a conversation. The beginning of a
  // chat ends with the user's first message; that of other prompts is the first kilobyte.
  uint64_t conversation = 0;
  bool is_flex = false;  // A shared store gets its KV only when a second request uses that.
};

// Names the chunks of `text`. Equal texts with different `root`s share no name.
RoutePrompt NameChunks(std::string_view text, uint64_t root, uint32_t chunk_bytes);

// What the router needs to know of a request.
struct RouteRequest {
  bool stream = false;        // The answer comes piece by piece.
  bool is_next_turn = false;  // The chat has an earlier answer.
  RoutePrompt prompt;
  TimeUs timeout_us = kNever;
  uint64_t max_tokens = UINT32_MAX;
  uint64_t answer_count = 1;
};

// Reads the body of a request to an API like OpenAI's, Anthropic's or Ollama's. If it is not
// JSON, or has too many values to be read quickly (base/json_shape.h), the prompt is empty.
// Requests with different `client`s, such as API keys, share no cached KV. `kv_owner` is as in
// ModelState; if it is set, it takes the place of the request's model. Clients with the same `group`
// share the chunks of a chat's leading system messages and tools.
RouteRequest ReadRouteRequest(std::string_view body, std::string_view client,
                              bool streams_by_default = false, const std::string& kv_owner = "",
                              uint32_t chunk_bytes = kRouteChunkBytes,
                              std::string_view key_group = "");

// Whether a server may have to fetch an image for this body.
bool MayLinkImage(std::string_view body);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_PROMPT_H_
