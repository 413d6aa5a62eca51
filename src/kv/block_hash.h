// BlockHash: the name of a KV block's content: SHA-256 of its tokens, chained from its parent.
//
// The chain starts at a root that covers everything that changes bytes (KvFormat) and the tenant's
// salt. So equal names mean equal bytes in every process and on every machine, and tenants never
// find each other's blocks. One name stands for "these tokens after that prefix" in all groups; a
// store that keeps the groups apart uses GroupHash.
//
// Encoding: a hash is over a sequence of fields, each [u8 tag][u32 little-endian length][payload];
// integers are little endian, floats their IEEE bits. docs/dev/KV_DESIGN.md lists the tags.
// Thread: pure functions; no allocation except where a vector or string is returned.
#ifndef KVASIR_KV_BLOCK_HASH_H_
#define KVASIR_KV_BLOCK_HASH_H_

#include <array>
#include <compare>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "kv/layout.h"

namespace kvasir {

struct BlockHash {
  std::array<uint8_t, 32> bytes{};

  friend bool operator==(const BlockHash&, const BlockHash&) = default;
  friend auto operator<=>(const BlockHash&, const BlockHash&) = default;
};

// The hash function of tables whose keys are names. Any eight bytes of a SHA-256 are a hash.
struct HashOfName {
  uint64_t operator()(const BlockHash& name) const {
    uint64_t word = 0;
    std::memcpy(&word, name.bytes.data(), sizeof(word));
    return word;
  }
};

// 64 lower-case hexadecimal digits.
std::string ToHex(const BlockHash& hash);
// The inverse, which takes upper case, too; nullopt for anything else.
std::optional<BlockHash> BlockHashFromHex(std::string_view text);

// The rotary embedding of one group's layers.
struct KvRope {
  double base = 10000.0;
  uint32_t dimensions = 0;  // Rotated channels of a head.
  bool neox = false;        // Pairs (i, i + dimensions / 2) instead of (2i, 2i + 1).
  std::string scaling;      // Empty, or a canonical text of method and factors.
};

// Everything that changes the bytes of a block, except its tokens.
struct KvFormat {
  std::array<uint8_t, 32> model_digest{};  // SHA-256 of the model's tensor data.
  KvLayout layout;
  std::vector<KvRope> rope;        // [group_count]
  uint32_t quantizer_version = 2;  // How K and V become the stored type.
  uint32_t numerics_version = 3;   // Raised when any kernel's rounding changes.
  std::string tenant_salt;         // Separates tenants; any bytes.
};

// The name of the empty prefix. REQUIRES: format.layout is valid, one rope per group.
BlockHash RootHash(const KvFormat& format);

// A root that nothing else has, for a request whose blocks others must not find. `number` is unique
// in the process; blocks under such a root never leave it.
BlockHash PrivateRoot(const BlockHash& root, uint64_t number);

// The place in a prompt from which equal tokens no longer mean shared KV. From an image, a tile or an
// adapter on, the KV has other bytes. From a member's mark on, it belongs to one of the keys that
// share a root. The block with that place has the mark in its hash, and later blocks inherit it.
struct KvMark {
  enum class Kind : uint8_t { kImage, kAdapter, kMember };

  uint32_t offset = 0;  // In tokens.
  BlockHash name;
  Kind kind = Kind::kImage;
  // For a member's mark: the root is a named prompt's, which the member's clear spares. So the blocks
  // from here on count as the member's own root, `name`. It is not part of the hash.
  bool follows_named_prompt = false;
};

// The marks in the tokens [begin, begin + count). REQUIRES: `marks` are in order.
std::span<const KvMark> MarksWithin(std::span<const KvMark> marks, size_t begin, size_t count);
// How many of these tokens come before the first of those marks.
size_t TokensBeforeMark(std::span<const KvMark> marks, size_t begin, size_t count);
// The mark of the kind kMember, of which a prompt has at most one; null if it has none.
const KvMark* FindMemberMark(std::span<const KvMark> marks);

// The name of `tokens` after `parent`; `marks` lie within them. A partial block has a name of its
// own. REQUIRES: tokens is not empty.
BlockHash ChildHash(const BlockHash& parent, std::span<const TokenId> tokens,
                    std::span<const KvMark> marks = {});

// The name of one group's block.
BlockHash GroupHash(const BlockHash& block, uint32_t group);

// The name of a piece of the state at the end of a block. Piece 0 has the block's own name.
BlockHash StatePieceHash(const BlockHash& block, uint32_t piece);

// The name of a piece of a value that is kept under `root` (engine/stores/stored_values.h).
BlockHash ValuePieceHash(const BlockHash& root, const BlockHash& name, uint32_t piece);

// The names of all full blocks of `tokens`, in order: tokens.size() / block_tokens of them.
std::vector<BlockHash> HashBlocks(const BlockHash& root, std::span<const TokenId> tokens,
                                  uint32_t block_tokens, std::span<const KvMark> marks = {});

// SHA-256 of raw bytes, for model_digest.
BlockHash DigestOf(std::span<const std::byte> bytes);
inline BlockHash DigestOfText(std::string_view text) {
  return DigestOf(std::as_bytes(std::span(text)));
}

}  // namespace kvasir

#endif  // KVASIR_KV_BLOCK_HASH_H_
