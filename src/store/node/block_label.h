// BlockLabel: what a storage node of a cluster writes into a block's header, so that it travels
// with each copy. It tells other nodes where the block belongs, and whether a later erasure covers
// it.
//
// A block is either KV from an inference server, or a *value* that a Redis client has stored
// through a gateway (src/gateway). The label lies in a part of the header (store/block_codec.h)
// that no checksum covers and no inference server reads.
// Thread: a plain struct.
#ifndef KVASIR_STORE_NODE_BLOCK_LABEL_H_
#define KVASIR_STORE_NODE_BLOCK_LABEL_H_

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>

#include "base/clock.h"

namespace kvasir {

struct BlockLabel {
  static constexpr size_t kOffset = 96;  // Where the label lies in the header.

  // A *run* is 16 consecutive blocks that are kept on the same nodes. This is the first eight bytes
  // of the hash that chooses those nodes; 0: unknown.
  uint64_t run = 0;
  // The Unix time at which the block was stored. 0: unknown, so it counts as older than every
  // erasure.
  TimeUs written_at = 0;
  // A gateway labels its values itself. KV has 0 in these two fields.
  TimeUs expires_at = 0;  // Unix time, or kNever.
  uint64_t copies = 0;    // How many nodes should keep it; 0: the cluster's usual number.

  bool is_value() const { return expires_at != 0; }
  bool HasExpired(TimeUs now) const { return is_value() && expires_at <= now; }

  // Both take the block's header from its first byte.
  // REQUIRES: it has at least kOffset + sizeof(BlockLabel) bytes.
  static BlockLabel Read(std::span<const std::byte> header) {
    BlockLabel label;
    std::memcpy(static_cast<void*>(&label), &header[kOffset], sizeof(label));
    return label;
  }
  void Write(std::span<std::byte> header) const {
    std::memcpy(&header[kOffset], this, sizeof(*this));
  }
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_BLOCK_LABEL_H_
