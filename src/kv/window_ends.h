// WindowEnds: the places in a sequence at which later prompts are likely to leave or continue it.
//
// A hit needs the window blocks before its end. If a window group cannot keep all its blocks, it
// keeps those before these places longest. A window's worth is the number of tokens that are
// computed again without it, for each of its blocks. The window of the system prompt saves the
// system prompt; a later one saves only what follows the system prompt.
//
// Prompts often differ only in a question at their end, and nothing says where that begins. So one
// more window of blocks before that of the prompt's end is kept, as long as no end needs the room.
// So is every eighth window of a long text, which bounds the cost of an edit.
// Thread: a value.
// Source: Pan et al. 2024 (Marconi, arXiv:2411.19379) choose such places for recurrent states.
#ifndef KVASIR_KV_WINDOW_ENDS_H_
#define KVASIR_KV_WINDOW_ENDS_H_

#include <cstdint>

#include "kv/layout.h"
#include "kv/prompt_places.h"

namespace kvasir {

// All are numbers of tokens from the start of the sequence; 0: there is no such place.
struct WindowEnds {
  static constexpr uint32_t kSavedEndTokens = 1024;  // Most questions are shorter.

  PromptPlaces places;
  uint32_t fork = 0;  // Where the prompt left a branch in the cache or in a store.
  uint32_t prompt = 0;
  uint32_t answer = 0;

  // The worth of the sequence's block `index` in a group; 0 for an ordinary block.
  uint32_t WorthOf(const KvLayout& layout, uint32_t group, uint32_t index) const;
  // Whether the chat's next turn, or another chat, is expected to need the block.
  bool Protects(const KvLayout& layout, uint32_t group, uint32_t index) const;
  // Whether stores get the block. These are the blocks with a worth, and those of all hits that end
  // in the answer or at most kSavedEndTokens before it.
  bool Saves(const KvLayout& layout, uint32_t group, uint32_t index) const;
};

}  // namespace kvasir

#endif  // KVASIR_KV_WINDOW_ENDS_H_
