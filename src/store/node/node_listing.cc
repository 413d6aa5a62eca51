#include "store/node/node_listing.h"

#include <fnmatch.h>

#include <algorithm>
#include <array>
#include <cstdlib>

#include "base/strings.h"
#include "store/redis/resp.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxScanCount = 10'000;
// A cursor is the first bytes of the next name. With seven, it is positive for every client.
constexpr size_t kCursorBytes = 7;

uint64_t CursorOf(const BlockHash& name) {
  uint64_t cursor = 0;
  for (size_t i = 0; i < kCursorBytes; ++i) cursor = cursor << 8 | name.bytes[i];
  return cursor;
}

// Reads one header for each ownerless root, because a gateway's values do not count.
bool HasOwnerlessKvFiles(const DiskFiles& files, const RootOwners& owners,
                         const std::vector<BlockHash>& roots) {
  return std::ranges::any_of(roots, [&](const BlockHash& root) {
    std::array<std::byte, BlockLabel::kOffset + sizeof(BlockLabel)> start{};
    const auto read = [&](const BlockHash& name) { return files.ReadStart({name, root}, start); };
    return IsOwnerless(owners.OwnersOf(root).size()) && files.AnyBlock(root, read) &&
           !BlockLabel::Read(start).is_value();
  });
}

}  // namespace

uint64_t NodeBlockCount(const NodeBlocks& blocks) {
  return std::max(blocks.table().blocks(),
                  blocks.disk() == nullptr ? 0 : blocks.disk()->numbers().blocks);
}

std::shared_ptr<const OwnerlessSearch> SearchOwnerlessKv(NodeBlocks& blocks) {
  using Result = OwnerlessSearch::Result;
  std::vector<BlockHash> in_memory;
  for (const BlockHash& root : blocks.table().Roots()) {
    if (!IsOwnerless(blocks.owners().OwnersOf(root).size())) continue;
    blocks.table().AnyBlock(root, [&](const BlockHash&, const BlockLabel& first) {
      if (!first.is_value()) in_memory.push_back(root);
      return true;
    });
  }
  const auto search = std::make_shared<OwnerlessSearch>("");
  DiskStore* const disk = blocks.disk();
  if (disk == nullptr) {
    search->result.store(in_memory.empty() ? Result::kNone : Result::kSome);
    return search;
  }
  const auto finds_some = [disk, in_memory](const std::vector<BlockHash>& on_disk) {
    return HasOwnerlessKvFiles(disk->files(), *disk->owners(), on_disk) ||
           !disk->files().OwnerlessAmong(in_memory).empty();
  };
  disk->Search({search, finds_some});
  return search;
}

std::string NodeSummary(const NodeBlocks& blocks) {
  const NodeNumbers now = blocks.numbers();
  const StoreNumbers disk = blocks.disk() == nullptr ? StoreNumbers() : blocks.disk()->numbers();
  std::string text = "# Server\r\nserver_name:kvasir\r\n\r\n# Clients\r\n";
  const auto add = [&](std::string_view name, uint64_t value) {
    text += fmt::format("{}:{}\r\n", name, value);
  };
  add("connected_clients", now.connections);
  for (const auto& [transport, count] : now.transports) add(transport + "_clients", count);
  text += "\r\n# Memory\r\n";
  add("memory_blocks", now.blocks);
  add("used_memory", now.bytes);
  add("maxmemory", now.limit_bytes);
  text += "\r\n# Disk\r\n";
  add("disk_blocks", disk.blocks);
  add("disk_bytes", disk.bytes);
  add("disk_limit_bytes", disk.limit_bytes);
  text += "\r\n# Stats\r\n";
  add("keyspace_hits", now.sent_blocks);
  add("keyspace_misses", now.missing_blocks);
  add("evicted_keys", now.evicted_blocks);
  add("stored_blocks", now.stored_blocks);
  add("refused_blocks", now.refused_blocks);
  add("missed_copies", now.missed_copies);
  add("refused_logins", now.refused_logins);
  return text + fmt::format("\r\n# Keyspace\r\ndb0:keys={},expires=0\r\n", NodeBlockCount(blocks));
}

std::string ScanNode(const NodeTable& table, const std::vector<std::string>& words) {
  const std::optional<uint64_t> given = ParseNumber<uint64_t>(words[1]);
  if (!given.has_value()) return "-ERR invalid cursor\r\n";
  uint64_t cursor = *given;
  std::string pattern = "*";
  uint64_t count = 100;
  for (size_t i = 2; i + 1 < words.size(); i += 2) {
    if (EqualsIgnoreCase(words[i], "MATCH")) pattern = words[i + 1];
    if (EqualsIgnoreCase(words[i], "COUNT")) {
      count =
          std::clamp<uint64_t>(std::strtoull(words[i + 1].c_str(), nullptr, 10), 1, kMaxScanCount);
    }
  }
  BlockHash from;
  for (size_t i = kCursorBytes; i-- > 0; cursor >>= 8) from.bytes[i] = static_cast<uint8_t>(cursor);
  std::vector<DiskIndex::Entry> entries = table.List(from, count + 1);
  uint64_t next = 0;
  if (entries.size() > count) {
    next = std::max(CursorOf(entries.back().name), CursorOf(from) + 1);
    entries.pop_back();
  }
  std::vector<std::string> keys;
  for (const DiskIndex::Entry& entry : entries) {
    const std::string key = NodeKey{entry.root, entry.name}.Text();
    if (fnmatch(pattern.c_str(), key.c_str(), 0) == 0) keys.push_back(key);
  }
  return "*2\r\n" + EncodeRespString(std::to_string(next)) + EncodeRespCommand(keys);
}

}  // namespace kvasir
