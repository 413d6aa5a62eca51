// BlockLabel: what a node of a cluster notes in a block's header, so that it travels with each copy.
//
// It lies at offset 96 (store/block_codec.h), which no checksum covers and no server reads.
// Thread: a value.
#ifndef KVASIR_STORE_NODE_BLOCK_LABEL_H_
#define KVASIR_STORE_NODE_BLOCK_LABEL_H_

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>

#include "base/clock.h"

namespace kvasir {

struct BlockLabel {
  static constexpr size_t kOffset = 96;

  uint64_t run = 0;       // The first eight bytes of its run's stored name; 0: unknown.
  TimeUs written_at = 0;  // The Unix time at which a server stored it; 0: before every tombstone.
  // A gateway labels its values itself, and only they have these two.
  TimeUs expires_at = 0;  // Unix time, or kNever.
  uint64_t copies = 0;    // 0: as many as the map says.

  bool is_value() const { return expires_at != 0; }
  bool HasExpired(TimeUs now) const { return is_value() && expires_at <= now; }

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
