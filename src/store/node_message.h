// NodeMessage: what engines and storage nodes (store/node_server.h) say to each other.
//
//   offset  bytes
//        0      4  kind
//        4      4  number
//        8      8  id: a reply has that of its request
//       16     32  root
//       48    ...  blocks (name, 4 bytes of length), or one byte for each name of a kFind
//
// Blocks are sent beside the messages (store/node_wire.h). The block of a kOffer is sent under the
// message's id, and block i of a kLoad under id + i.
//
// Numbers are little endian. Names and roots are those of the codec (store/block_codec.h), so that
// a node never learns which blocks belong to which text, and a block's group is part of its name.
// Thread: any.
#ifndef KVASIR_STORE_NODE_MESSAGE_H_
#define KVASIR_STORE_NODE_MESSAGE_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "kv/block_hash.h"

namespace kvasir {

inline constexpr uint16_t kNodePort = 7400;

struct NodeMessage {
  enum class Kind : uint32_t {
    kHello = 1,  // The first message of both sides. `number` is the version.
    kFind,       // Which of the blocks are held? They count as used. Without an id, no reply.
    kLoad,       // Send these blocks, in this order, within `number` milliseconds.
    kOffer,      // I have this block. It was last used `number` milliseconds ago.
    kDropRoot,   // Forget all blocks of the root.
    kFound,      // Reply to kFind: `held`. `number` is 1 if the disk has failed to drop the root.
    kWanted,     // Send the block of a kOffer.
    kEnd,        // Only the first `number` blocks of a kLoad are sent.
    kStored,     // Last reply to kOffer. `number` is 1 if the block is held now, else 0.
    kRepair,     // A kOffer of a block that another node had and this one lacked.
    kReplace,    // A kOffer of a block that came damaged from this node.
  };
  struct Block {
    BlockHash name;
    uint32_t bytes = 0;  // Sealed.
    friend bool operator==(const Block&, const Block&) = default;
  };

  static constexpr uint32_t kVersion = 3;
  static constexpr size_t kMaxBlocks = 65536;
  // The longest sealed block. Those of the largest models have 10 MiB.
  static constexpr size_t kMaxBlockBytes = size_t{64} << 20;

  bool is_offer() const {
    return kind == Kind::kOffer || kind == Kind::kRepair || kind == Kind::kReplace;
  }

  Kind kind = Kind::kHello;
  uint32_t number = 0;
  uint64_t id = 0;
  BlockHash root;
  std::vector<Block> blocks;
  std::string held;  // '\1' for each block that is held, '\0' for the others.

  std::string Encode() const;
  // Returns nullopt if `text` is not a valid message.
  static std::optional<NodeMessage> Parse(std::string_view text);

  friend bool operator==(const NodeMessage&, const NodeMessage&) = default;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_MESSAGE_H_
