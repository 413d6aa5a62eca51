#include "store/node/node_blocks.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

// Both are shorter than the silence after which a server gives a node up.
constexpr TimeUs kFindOnDisk = 1'500'000;  // Then the reply lists only blocks in memory.
constexpr TimeUs kLoadFromDisk = 1'500'000;
constexpr size_t kWritingShare = 8;  // Up to 1 / kWritingShare of the memory waits for the disk.

// What BlockCodec::ForNode() calls the group of a block.
uint32_t NodeGroupOf(size_t sealed_bytes) {
  return static_cast<uint32_t>(sealed_bytes - BlockCodec::kHeaderBytes);
}

}  // namespace

NodeBlocks::NodeBlocks(NodeTable table, std::unique_ptr<DiskStore> disk)
    : table_(std::move(table)),
      disk_(std::move(disk)),
      writing_bytes_(std::make_shared<std::atomic<size_t>>(0)) {}

NodeNumbers NodeBlocks::numbers() const {
  NodeNumbers numbers = totals_;
  numbers.blocks = table_.blocks();
  numbers.bytes = table_.bytes();
  numbers.limit_bytes = table_.limit_bytes();
  numbers.evicted_blocks = table_.evicted_blocks();
  return numbers;
}

std::shared_ptr<const NodeBlocks::Finding> NodeBlocks::Find(const BlockHash& root,
                                                            std::vector<BlockHash> names,
                                                            TimeUs now) {
  const auto finding = std::make_shared<Finding>();
  for (size_t i = 0; i < names.size(); ++i) {
    finding->held.push_back(table_.Use(names[i], now - static_cast<TimeUs>(i)) ? '1' : '0');
  }
  if (disk_ == nullptr) return finding;
  StoreFind find;  // Without a ticket, it only marks the uses.
  find.root = root;
  find.names = std::move(names);
  if (finding->held.find('0') != std::string::npos) {
    find.ticket = next_ticket_++;
    finding->wait_to = now + kFindOnDisk;
    findings_[find.ticket] = finding;
  }
  disk_->Find(std::move(find));
  return finding;
}

std::optional<size_t> NodeBlocks::SizeOf(const NodeKey& key) const {
  const std::optional<size_t> bytes = table_.SizeOf(key.name);
  return bytes.has_value() || disk_ == nullptr ? bytes : disk_->SealedBytes(key.root, key.name);
}

std::shared_ptr<const NodeBlocks::Transfer> NodeBlocks::Get(const NodeKey& key, size_t bytes,
                                                            TimeUs now) {
  const auto transfer = std::make_shared<Transfer>(Transfer{key, bytes});
  transfer->buffer = table_.Get(key.name, bytes);
  if (transfer->buffer.has_value() || disk_ == nullptr || bytes <= BlockCodec::kHeaderBytes) {
    return transfer;
  }
  std::optional<BlockBuffer> buffer = table_.Allocate(bytes);
  if (!buffer.has_value()) return transfer;
  StoreLoad load;
  load.ticket = next_ticket_++;
  load.root = key.root;
  load.run = key.name;
  load.blocks.push_back({key.name, NodeGroupOf(bytes), *std::move(buffer)});
  load.deadline = transfer->wait_to = now + kLoadFromDisk;
  readings_[load.ticket] = transfer;
  Follow(transfer);
  disk_->Load(std::move(load));
  return transfer;
}

void NodeBlocks::Follow(const std::shared_ptr<Transfer>& transfer) {
  std::erase_if(arriving_, [](const auto& each) { return each.expired(); });
  arriving_.push_back(transfer);
}

std::shared_ptr<NodeBlocks::Transfer> NodeBlocks::BeginSet(const NodeKey& key, size_t bytes) {
  auto transfer = std::make_shared<Transfer>(Transfer{key, bytes});
  if (table_.SizeOf(key.name) != bytes) transfer->buffer = table_.Allocate(bytes);
  Follow(transfer);
  return transfer;
}

NodeBlocks::Stored NodeBlocks::EndSet(const Transfer& transfer, TimeUs used_at, bool repair) {
  const auto& [root, name] = transfer.key;
  if (!transfer.buffer.has_value() && table_.SizeOf(name) == transfer.bytes) return Stored::kYes;
  const bool wanted = transfer.buffer.has_value() && !transfer.dropped;
  if (!wanted || transfer.bytes <= BlockCodec::kHeaderBytes ||
      !codec_.Open(name, NodeGroupOf(transfer.bytes),
                   transfer.buffer->bytes().first(transfer.bytes))) {
    ++totals_.refused_blocks;
    return wanted ? Stored::kDamaged : Stored::kNo;
  }
  const DiskIndex::Entry entry = {name, root, transfer.bytes, used_at, 1};
  table_.Insert(entry, transfer.buffer->Share());
  if (disk_ != nullptr) unwritten_.push_back(entry);
  ++totals_.stored_blocks;
  totals_.repaired_blocks += repair ? 1 : 0;
  totals_.stored_bytes += transfer.bytes;
  WriteToDisk();
  return Stored::kYes;
}

void NodeBlocks::Erase(const NodeKey& key) {
  table_.Erase(key.name);
  if (disk_ != nullptr) disk_->Erase(key.root, key.name);
}

void NodeBlocks::Own(const BlockHash& owner, const BlockHash& root) {
  const bool is_new = owners_->OwnerOf(root) != owner;
  if (const auto forgotten = owners_->Add(root, owner, /*tenant=*/0)) EraseFromMemory(*forgotten);
  if (is_new && disk_ != nullptr) disk_->NoteOwner(root);
}

void NodeBlocks::EraseFromMemory(const BlockHash& root) {
  table_.EraseRoot(root);
  for (const std::weak_ptr<Transfer>& each : arriving_) {
    if (const auto transfer = each.lock()) transfer->dropped |= transfer->key.root == root;
  }
  std::erase_if(unwritten_, [&](const DiskIndex::Entry& entry) { return entry.root == root; });
}

bool NodeBlocks::DropRoot(const BlockHash& root) {
  EraseFromMemory(root);
  for (const BlockHash& owned : owners_->RootsOf(root)) {
    EraseFromMemory(owned);
    if (disk_ != nullptr) disk_->DropRoot(owned);  // It may be writing the root's first block.
  }
  if (disk_ == nullptr) return true;
  for (const BlockHash& owned : disk_->RootsOf(root)) {
    if (!owners_->OwnerOf(owned).has_value()) EraseFromMemory(owned);
  }
  disk_->DropRoot(root);
  const std::vector<UnconfirmedDrop> drops = disk_->UnconfirmedDrops(root);
  return std::all_of(drops.begin(), drops.end(),
                     [](const UnconfirmedDrop& drop) { return drop.reason.empty(); });
}

bool NodeBlocks::Turn(TimeUs now) {
  WriteToDisk();
  if (findings_.empty() && readings_.empty()) return false;
  StoreReplies replies;
  disk_->Poll(&replies);
  for (const StoreReplies::Found& found : replies.found) {
    const auto finding = findings_.extract(found.ticket);
    if (finding.empty()) continue;
    for (size_t i = 0; i < found.groups.size(); ++i) {
      if (found.groups[i] != 0) finding.mapped()->held[i] = '1';
    }
    finding.mapped()->wait_to = 0;
  }
  std::erase_if(findings_, [now](const auto& each) { return now >= each.second->wait_to; });
  for (StoreLoad& load : replies.loaded) TakeFromDisk(std::move(load), now);
  return !replies.found.empty() || !replies.loaded.empty();
}

// Adds a block that was read from the disk to those in memory.
void NodeBlocks::TakeFromDisk(StoreLoad load, TimeUs now) {
  const std::shared_ptr<Transfer> transfer = readings_.extract(load.ticket).mapped();
  transfer->wait_to = 0;
  if (load.loaded == 0 || transfer->dropped) return;
  transfer->buffer = std::move(load.blocks[0].buffer);
  table_.Insert({transfer->key.name, transfer->key.root, transfer->bytes, now, 1},
                transfer->buffer->Share());
}

// Passes the new blocks on to the disk, without a copy, as fast as it writes them.
void NodeBlocks::WriteToDisk() {
  while (!unwritten_.empty() && *writing_bytes_ < table_.limit_bytes() / kWritingShare) {
    const DiskIndex::Entry entry = unwritten_.front();
    unwritten_.pop_front();
    const std::optional<BlockBuffer> buffer = table_.Get(entry.name, entry.bytes);
    if (!buffer.has_value()) {
      ++totals_.not_written_blocks;
      continue;
    }
    *writing_bytes_ += buffer->bytes().size();
    // Owns a share of the memory, and counts its bytes until the disk has written them.
    const auto owner = std::shared_ptr<const BlockBuffer>(
        new BlockBuffer(buffer->Share()), [writing = writing_bytes_](const BlockBuffer* written) {
          *writing -= written->bytes().size();
          delete written;
        });
    disk_->Offer({entry.root, entry.name, entry.name, 0, NodeGroupOf(entry.bytes), entry.stamp,
                  BlockBuffer(buffer->bytes(), owner)});
  }
}

}  // namespace kvasir
