// BlockCodec: the form in which KV blocks leave this process, the same for all stores.
//
// A sealed block is a header page and the block's bytes:
//
//   offset  bytes
//        0      8  magic "KVBLOCK\n"
//        8      4  version of this format, 1
//       12      4  KV group
//       16      1  type of the keys, and
//       17      1  of the values
//       18      2  0
//       20      4  tokens in a block
//       24      8  length of the block's bytes
//       32     32  name, as stores know it
//       64      4  0: checksum; 1: AES-256-GCM
//       68     12  nonce, random in each block; 0 without encryption
//       80     16  authentication tag, or XXH3-64 in the first eight bytes
//       96   4000  0
//
// Numbers are little endian. Checksum and tag cover the header before them and the block.
//
// With a key, blocks are encrypted, and stores know them under HMAC-SHA-256(key, name). Without the
// key, a reader of the store can neither read texts nor check whether a certain text is stored.
// Thread: immutable; any.
#ifndef KVASIR_STORE_BLOCK_CODEC_H_
#define KVASIR_STORE_BLOCK_CODEC_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/block_hash.h"
#include "kv/layout.h"

namespace kvasir {

class BlockCodec {
 public:
  static constexpr size_t kHeaderBytes = 4096;
  using Key = std::array<uint8_t, 32>;
  // Tells the sizes of blocks apart. On a server, it is the block's KV group. A storage node knows no
  // model, so there it is the block's length in bytes.
  using Kind = uint32_t;

  BlockCodec(const KvLayout& layout, const std::optional<Key>& key);

  // The codec of a storage node, which receives blocks of any model already sealed. Names stay as
  // they are, and Seal does nothing. Open checks everything except authentication tags, because a
  // node has no key.
  static BlockCodec ForNode();
  // For one value of a gateway, of kind 0. It encrypts with `key` itself.
  static BlockCodec ForValue(size_t sealed_bytes, const std::optional<Key>& key);

  // What a key file contains: 64 hexadecimal digits.
  static StatusOr<Key> ParseKey(std::string_view text);

  // What stores call a block or a root.
  BlockHash StoredName(const BlockHash& name, Kind kind) const;
  BlockHash StoredRoot(const BlockHash& root) const;
  // The names that a clear drops: StoredRoot, and the one from before a key was added.
  std::vector<BlockHash> ClearedRoots(const BlockHash& root) const;

  size_t block_bytes(Kind kind) const { return for_node_ ? kind : block_bytes_[kind]; }
  size_t sealed_bytes(Kind kind) const { return kHeaderBytes + block_bytes(kind); }
  // Only kHeaderBytes in a storage node, which does not know its largest block.
  size_t largest_sealed_bytes() const;

  // The length of the sealed block that begins with `header`; nullopt if that is no header.
  static std::optional<uint64_t> SealedBytesOf(std::span<const std::byte, kHeaderBytes> header);

  // Writes the header before the block's bytes, and encrypts the block in place if there is a key.
  // REQUIRES: `sealed` has sealed_bytes(kind) bytes.
  void Seal(const BlockHash& stored_name, Kind kind, std::span<std::byte> sealed) const;
  // Decrypts the block in place. False if `sealed` is not exactly the block of that name.
  [[nodiscard]] bool Open(const BlockHash& stored_name, Kind kind,
                          std::span<std::byte> sealed) const;

 private:
  struct Keys {
    Key names;
    Key blocks;
  };

  BlockCodec() = default;
  void WriteHeader(const BlockHash& stored_name, uint32_t group, std::span<std::byte> header) const;
  static bool OpenAtNode(const BlockHash& stored_name, uint32_t block_bytes,
                         std::span<const std::byte> sealed);

  bool for_node_ = false;  // The rest is then not used.
  KvTypes types_;
  uint32_t block_tokens_ = 0;
  uint32_t group_count_ = 0;
  std::array<size_t, kMaxKvGroups> block_bytes_{};
  std::optional<Keys> keys_;  // Derived from the user's key.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_BLOCK_CODEC_H_
