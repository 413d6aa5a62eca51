#include "store/node/node_blocks.h"

#include <algorithm>
#include <array>
#include <utility>

#include "base/replaceable.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

// These are shorter than the silence after which a server gives a node up.
constexpr TimeUs kFindOnDisk = 1'500'000;  // Then the reply lists only blocks in memory.
constexpr TimeUs kLoadFromDisk = 1'500'000;
constexpr TimeUs kAwaitDiskUs = 3'000'000;
constexpr size_t kWritingShare = 8;  // Up to 1 / kWritingShare of the memory waits for the disk.
constexpr TimeUs kServesUs = 1'000'000;  // After a load.
// Each node dates a clear itself, so one clear has several times: usually, and at most, so far apart.
constexpr TimeUs kUsualJitterUs = 100'000, kMaxJitterUs = 5'000'000;
constexpr uint64_t kSpareShare = 64;  // Not offered to other nodes, since several may send at once.

// What BlockCodec::ForNode() calls the group of a block.
uint32_t NodeGroupOf(size_t sealed_bytes) {
  return static_cast<uint32_t>(sealed_bytes - BlockCodec::kHeaderBytes);
}

// kNever if the file cannot be read.
TimeUs WriteTimeOfFile(const DiskFiles& files, const NodeKey& key) {
  std::array<std::byte, BlockLabel::kOffset + sizeof(BlockLabel)> start{};
  return files.ReadStart({key.name, key.root}, start) ? BlockLabel::Read(start).written_at : kNever;
}

}  // namespace

bool IsSoundBlock(const BlockHash& name, std::span<std::byte> sealed) {
  return sealed.size() > BlockCodec::kHeaderBytes &&
         BlockCodec::ForNode().Open(name, NodeGroupOf(sealed.size()), sealed);
}

NodeBlocks::NodeBlocks(NodeTable table, std::unique_ptr<DiskStore> disk, bool in_cluster,
                       TimeUs disk_patience_us)
    : table_(std::move(table)),
      disk_(std::move(disk)),
      disk_calls_(std::make_shared<DiskCalls>(disk_patience_us)),
      writing_bytes_(std::make_shared<std::atomic<size_t>>(0)),
      in_cluster_(in_cluster),
      started_at_(UnixTimeUs()),
      tombstones_(disk_ != nullptr ? disk_->files().directory() : "", disk_calls_) {}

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
    if (IsWithheld({root, names[i]})) names[i] = {};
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

bool NodeBlocks::Contains(const NodeKey& key) const {
  return !IsWithheld(key) && (table_.Contains(key.name) || IsOnDisk(key));
}

// Until the directory has been read, only the file can tell.
bool NodeBlocks::IsOnDisk(const NodeKey& key) const {
  if (disk_ == nullptr) return false;
  const auto contains = [disk = disk_.get(), key] { return disk->Contains(key.root, key.name); };
  return disk_->was_read() ? contains() : disk_calls_->Ask(contains).value_or(false);
}

void NodeBlocks::Use(const NodeKey& key, TimeUs now) {
  table_.Use(key.name, now);
  if (disk_ != nullptr) disk_->Find({.root = key.root, .names = {key.name}});
}

NodeBlocks::Polled<NodeBlocks::Header> NodeBlocks::HeaderOf(const NodeKey& key, TimeUs now) {
  const Replaceable<std::optional<Header>> on_disk;
  if (table_.Contains(key.name) || !IsOnDisk(key)) {
    on_disk.Set(Header());
  } else {
    disk_->Ask([&files = disk_->files(), key, on_disk] {
      std::array<std::byte, BlockCodec::kHeaderBytes> page{};
      files.ReadStart({key.name, key.root}, page);
      on_disk.Set(Header{BlockCodec::SealedBytesOf(page).value_or(0), BlockLabel::Read(page)});
    });
  }
  return [this, key, on_disk, until = now + kAwaitDiskUs](TimeUs later) -> std::optional<Header> {
    if (on_disk.version() == 0 && later < until) return std::nullopt;
    Header header = on_disk.get().value_or(Header());
    // Memory comes last, because a value may have been replaced meanwhile.
    const size_t bytes = table_.SizeOf(key.name).value_or(0);
    if (const auto held = table_.Get(key.name, bytes))
      header = {bytes, BlockLabel::Read(held->bytes())};
    if (header.label.written_at < standing_.withholds_before ||
        header.label.HasExpired(UnixTimeUs()))
      header.bytes = 0;
    // The file of an earlier value stays while its folder is read-only.
    if (header.label.is_value() && header.label.written_at <= ErasedAt(key)) header.bytes = 0;
    return header;
  };
}

std::shared_ptr<const NodeBlocks::Transfer> NodeBlocks::Get(const NodeKey& key, size_t bytes,
                                                            TimeUs now) {
  const auto transfer = std::make_shared<Transfer>(Transfer{key, bytes});
  serves_until_ = now + kServesUs;
  if (IsWithheld(key)) return transfer;
  transfer->buffer = table_.Get(key.name, bytes);
  if (transfer->buffer.has_value() || disk_ == nullptr || bytes <= BlockCodec::kHeaderBytes) {
    return transfer;
  }
  // A gateway asks again for a value that takes longer to read than one reply may wait.
  for (const auto& [ticket, reading] : readings_) {
    if (reading->key == key && reading->bytes == bytes && !reading->dropped) return reading;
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
  NoteArriving(transfer);
  disk_->Load(std::move(load));
  return transfer;
}

void NodeBlocks::NoteArriving(const std::shared_ptr<Transfer>& transfer) {
  std::erase_if(arriving_, [](const auto& each) { return each.expired(); });
  arriving_.push_back(transfer);
}

std::shared_ptr<NodeBlocks::Transfer> NodeBlocks::BeginSet(const NodeKey& key, size_t bytes,
                                                           bool replaces) {
  auto transfer = std::make_shared<Transfer>(Transfer{key, bytes, replaces});
  if (replaces || table_.SizeOf(key.name) != bytes) transfer->buffer = table_.Allocate(bytes);
  NoteArriving(transfer);
  return transfer;
}

NodeBlocks::Stored NodeBlocks::EndSet(const Transfer& transfer, TimeUs used_at,
                                      const Origin& origin) {
  const auto& [root, name] = transfer.key;
  if (!transfer.buffer.has_value() && !transfer.replaces && table_.SizeOf(name) == transfer.bytes)
    return Stored::kYes;
  const bool wanted = transfer.buffer.has_value() && !transfer.dropped;
  if (!wanted || !IsSoundBlock(name, transfer.buffer->bytes().first(transfer.bytes))) {
    ++totals_.refused_blocks;
    return wanted ? Stored::kDamaged : Stored::kNo;
  }
  const std::span<std::byte> header = transfer.buffer->bytes();
  if (BlockLabel::Read(header).is_value()) {
    if (!Put(transfer.key, *transfer.buffer, used_at)) return Stored::kDiskFails;
    totals_.repaired_blocks += origin.moved ? 1 : 0;
    return Stored::kYes;
  }
  if (transfer.replaces && !Confirm(Erase(transfer.key))) return Stored::kDiskFails;
  const TimeUs erased_at = ErasedAt(transfer.key);
  if (origin.moved) {
    if (BlockLabel::Read(header).written_at <= erased_at) return Stored::kNo;
  } else if (in_cluster_) {
    BlockLabel{origin.run, std::max(UnixTimeUs(), erased_at + 1)}.Write(header);
  }
  const DiskIndex::Entry entry = {name, root, transfer.bytes, used_at, 1};
  table_.Insert(entry, transfer.buffer->Share());
  // A moved block is old, and would be evicted while it waits. StockOf holds its sender back.
  if (disk_ != nullptr && origin.moved) OfferToDisk(entry);
  if (disk_ != nullptr && !origin.moved) unwritten_.push_back(entry);
  ++totals_.stored_blocks;
  totals_.repaired_blocks += origin.repair || origin.moved ? 1 : 0;
  totals_.stored_bytes += transfer.bytes;
  WriteToDisk();
  return Stored::kYes;
}

bool NodeBlocks::Put(const NodeKey& key, const BlockBuffer& sealed, TimeUs used_at) {
  const auto header = sealed.bytes().first<BlockCodec::kHeaderBytes>();
  const TimeUs stamp = BlockLabel::Read(header).written_at;
  last_write_.reset();
  if (stamp <= ErasedAt(key)) return Confirm();
  const Status erasure = Erase(key);
  // Even a new key needs it: an absent node may have an earlier value, which outlives this one.
  tombstones_.Add({key, stamp - 1});
  if (!Confirm(erasure)) return false;
  const size_t bytes = BlockCodec::SealedBytesOf(header).value_or(0);
  const DiskIndex::Entry entry = {key.name, key.root, bytes, used_at, 1};
  table_.Insert(entry, sealed.Share());
  ++totals_.stored_blocks;
  totals_.stored_bytes += bytes;
  // A disk that hangs must neither pin all memory nor delay every writer.
  if (!overdue_write_.expired()) {
    unwritten_.push_back(entry);
  } else if (disk_ != nullptr) {
    OfferToDisk(entry);
  }
  return true;
}

// Ends a change. True if its `erasure` has succeeded and all tombstones are saved.
bool NodeBlocks::Confirm(Status erasure) {
  erasure.Update(tombstones_.Save());
  totals_.refused_changes += erasure.ok() ? 0U : 1U;
  totals_.change_problem = MessageOf(erasure);
  return erasure.ok();
}

NodeBlocks::Polled<bool> NodeBlocks::AwaitWrite(TimeUs now) {
  return [this, write = last_write_, until = now + kAwaitDiskUs](TimeUs later) {
    if (later >= until) overdue_write_ = write;
    return write.expired() || later >= until ? std::optional(true) : std::nullopt;
  };
}

Status NodeBlocks::Erase(const NodeKey& key) {
  table_.Erase(key.name);
  if (disk_ == nullptr) return OkStatus();
  // A load or a write that is under way would bring the block back.
  for (const auto& [ticket, transfer] : readings_) transfer->dropped |= transfer->key == key;
  const std::optional<bool> is_gone = disk_calls_->Ask([disk = disk_.get(), key] {
    disk->CancelWrites(key.name);
    disk->Erase(key.root, key.name);
    return disk->files().IsGone({key.name, key.root});
  });
  if (!is_gone.has_value()) return Internal("the disk of {} does not answer", disk_->address());
  if (*is_gone) return OkStatus();
  return Internal("cannot delete files in {}", disk_->files().FolderOf(key.root));
}

void NodeBlocks::Own(const BlockHash& owner, const BlockHash& root) {
  const bool is_new = std::ranges::count(owners_->OwnersOf(root), owner) == 0;
  if (const auto forgotten = owners_->Add(root, owner, /*tenant=*/0)) EraseFromMemory({*forgotten});
  if (is_new && disk_ != nullptr)
    disk_calls_->Ask([disk = disk_.get(), root] { return disk->NoteOwners(root); });
}

// Empty if the disk hangs.
std::vector<BlockHash> NodeBlocks::NotedRootsOf(const BlockHash& owner) const {
  const auto list = [disk = disk_.get(), owner] { return disk->RootsOf(owner); };
  return disk_calls_->Ask(list).value_or(std::vector<BlockHash>());
}

// False if the disk hangs or has refused.
bool NodeBlocks::DropFromDisk(const BlockHash& root) {
  const auto drop = [disk = disk_.get(), &calls = *disk_calls_, root] {
    disk->DropRootNow(root, /*on_step=*/[&calls] { calls.NoteProgress(); });
    const auto has_failed = [](const UnconfirmedDrop& each) { return !each.reason.empty(); };
    return std::ranges::none_of(disk->UnconfirmedDrops(root), has_failed);
  };
  return disk_calls_->Ask(drop).value_or(false);
}

std::set<BlockHash> NodeBlocks::WithOwnedRoots(const BlockHash& root) const {
  std::set<BlockHash> roots = {root};
  const auto add = std::inserter(roots, roots.end());
  std::ranges::copy(owners_->RootsOf(root), add);
  if (disk_ != nullptr) std::ranges::copy(NotedRootsOf(root), add);
  return roots;
}

void NodeBlocks::EraseFromMemory(const std::set<BlockHash>& roots) {
  for (const BlockHash& root : roots) table_.EraseRoot(root);
  for (const std::weak_ptr<Transfer>& each : arriving_) {
    if (const auto transfer = each.lock()) transfer->dropped |= roots.contains(transfer->key.root);
  }
  std::erase_if(unwritten_,
                [&](const DiskIndex::Entry& entry) { return roots.contains(entry.root); });
}

bool NodeBlocks::DropRoot(const BlockHash& root) {
  EraseFromMemory(WithOwnedRoots(root));
  if (disk_ == nullptr) return true;
  // The disk may lack a note, as while it writes a root's first block. Emptied roots need no drop.
  const bool index_lags = *writing_bytes_ > 0 || !disk_->was_read();
  bool dropped = true;
  for (const BlockHash& owned : owners_->RootsOf(root)) {
    if (index_lags || disk_->index().HasRoot(owned)) dropped &= DropFromDisk(owned);
  }
  return DropFromDisk(root) && dropped;
}

bool NodeBlocks::Delete(const NodeKey& key) {
  const Status erasure = Erase(key);
  if (in_cluster_ && key.name != BlockHash()) tombstones_.Add({key, UnixTimeUs()});
  return Confirm(erasure);
}

// Other nodes may have moved later blocks here before a server repeats its clear.
bool NodeBlocks::PrecedesStart(TimeUs age_us) const {
  return in_cluster_ && age_us > kUsualJitterUs && UnixTimeUs() - age_us < started_at_;
}

bool NodeBlocks::ClearSlice(const BlockHash& owner, TimeUs age_us) {
  constexpr size_t kRootsInSlice = 128;
  if (disk_ == nullptr || PrecedesStart(age_us)) return false;
  std::set<BlockHash> slice;
  for (const BlockHash& root : NotedRootsOf(owner)) {
    if (slice.size() < kRootsInSlice && disk_->index().HasRoot(root)) slice.insert(root);
  }
  if (slice.size() < kRootsInSlice) return false;
  EraseFromMemory(slice);
  for (const BlockHash& root : slice) DropFromDisk(root);  // Clear reports what has failed.
  return true;
}

bool NodeBlocks::Clear(const BlockHash& root, TimeUs age_us) {
  if (!in_cluster_) return DropRoot(root);
  const TimeUs at = UnixTimeUs() - age_us;
  if (PrecedesStart(age_us)) return RepeatClear(root, age_us);
  if (!DropRoot(root)) return false;
  tombstones_.Add({{root, {}}, at});
  return Confirm();
}

bool NodeBlocks::RepeatClear(const BlockHash& root, TimeUs age_us) {
  const Tombstone clear = {{root, {}}, UnixTimeUs() - age_us};
  return clear.at <= tombstones_.TimeOf(clear.key) + kUsualJitterUs ? Confirm() : Bury(clear);
}

// The blocks go first, so that a crash in between leaves none under a known tombstone.
bool NodeBlocks::Bury(const Tombstone& tombstone) {
  const NodeKey& key = tombstone.key;
  if (tombstone.at <= tombstones_.TimeOf(key)) return Confirm();
  Status erasure;
  if (key.name == BlockHash()) {
    if (!in_cluster_) return true;
    if (!EraseCleared(tombstone)) return false;
  } else if (WrittenAt(key) <= tombstone.at) {
    erasure = Erase(key);
  }
  tombstones_.Add(tombstone);
  return Confirm(erasure);
}

// A node that has missed a clear drops whole roots, which is much faster than reading all labels.
bool NodeBlocks::EraseCleared(const Tombstone& clear) {
  const bool was_missed = clear.at > tombstones_.TimeOf(clear.key) + kMaxJitterUs;
  bool dropped = true;
  for (const BlockHash& root : WithOwnedRoots(clear.key.root)) {
    std::vector<BlockHash> covered;
    table_.AnyBlock(root, [&](const BlockHash& name, const BlockLabel& label) {
      if (label.written_at <= clear.at) covered.push_back(name);
      return was_missed && !covered.empty();  // True ends the search.
    });
    if (disk_ != nullptr) dropped &= AddCoveredFiles(root, clear.at, was_missed, &covered);
    if (was_missed && !covered.empty()) {
      dropped &= DropRoot(root);
    } else {
      for (const BlockHash& name : covered) dropped &= Erase({root, name}).ok();
    }
  }
  return dropped;
}

// Adds the root's files that were written until `at`, or only the first if it `needs_one`. False if
// the disk hangs or is unmounted.
bool NodeBlocks::AddCoveredFiles(const BlockHash& root, TimeUs at, bool needs_one,
                                 std::vector<BlockHash>* covered) const {
  const auto names = std::make_shared<std::vector<BlockHash>>();
  const auto list = [&files = disk_->files(), &calls = *disk_calls_, root, at, needs_one, names] {
    files.AnyBlock(root, [&](const BlockHash& name) {
      calls.NoteProgress();
      if (WriteTimeOfFile(files, {root, name}) <= at) names->push_back(name);
      return needs_one && !names->empty();
    });
    return !files.disk().IsUnmounted();
  };
  if (!disk_calls_->Ask(list).value_or(false)) return false;
  covered->insert(covered->end(), names->begin(), names->end());
  return true;
}

// kNever if there is no such block. One that may be on an absent disk counts as older than all.
TimeUs NodeBlocks::WrittenAt(const NodeKey& key) const {
  std::optional<TimeUs> on_disk = kNever;
  if (disk_ != nullptr) {
    const auto read = [&files = disk_->files(), key]() -> std::optional<TimeUs> {
      const TimeUs at = WriteTimeOfFile(files, key);
      if (at == kNever && files.disk().IsUnmounted()) return std::nullopt;
      return at;
    };
    on_disk = disk_calls_->Ask(read).value_or(std::nullopt);
  }
  if (on_disk.has_value() && *on_disk != kNever) return *on_disk;
  const auto buffer = table_.Get(key.name, table_.SizeOf(key.name).value_or(0));
  return buffer.has_value() ? BlockLabel::Read(buffer->bytes()).written_at : on_disk.value_or(0);
}

TimeUs NodeBlocks::ErasedAt(const NodeKey& key) const {
  TimeUs at = std::max(tombstones_.TimeOf(key), tombstones_.TimeOf({key.root, {}}));
  for (const BlockHash& owner : owners_->OwnersOf(key.root)) {
    at = std::max(at, tombstones_.TimeOf({owner, {}}));
  }
  return at;
}

// A file that could not be deleted outlasts its tombstone, and must not pass for a copy of the later value.
bool NodeBlocks::HasLiveFile(const BlockHash& name) const {
  if (disk_ == nullptr) return false;
  const std::optional<BlockHash> root = disk_->index().RootOf(name);
  if (!root.has_value()) return false;
  const TimeUs erased_at = tombstones_.TimeOf({*root, name});
  return erased_at < 0 || WrittenAt({*root, name}) > erased_at;
}

std::optional<NodeBlocks::Stock> NodeBlocks::StockOf(uint64_t epoch,
                                                     const std::vector<BlockHash>& names,
                                                     TimeUs now) const {
  const size_t writing_bytes = *writing_bytes_;
  if (epoch != epoch_ || (disk_ != nullptr && !disk_->was_read()) ||
      writing_bytes >= table_.limit_bytes() / kWritingShare) {
    return std::nullopt;
  }
  Stock stock;
  for (const BlockHash& name : names) {
    const char in_memory = writing_bytes > 0 || !unwritten_.empty() ? 'w' : '1';
    stock.held.push_back(table_.Contains(name) ? in_memory : '0');
    if (HasLiveFile(name)) stock.held.back() = '1';
  }
  uint64_t limit = table_.limit_bytes();
  uint64_t used = limit - table_.free_bytes();
  TimeUs victim_used_at = table_.victim_stamp();
  if (disk_ != nullptr && disk_->problem().empty()) {
    const StoreNumbers disk = disk_->numbers();
    limit = disk.limit_bytes;
    used = disk.bytes + writing_bytes;
    victim_used_at = disk_->SteadyTimeOf(disk_->index().victim_stamp());
  }
  stock.free_bytes = static_cast<int64_t>(limit - std::min(limit, used + limit / kSpareShare));
  stock.victim_age_us = used == 0 ? 0 : now - victim_used_at;
  stock.serves = serves(now);
  return stock;
}

bool NodeBlocks::Turn(TimeUs now) {
  table_.FreeErased();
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
    OfferToDisk(unwritten_.front());
    unwritten_.pop_front();
  }
}

void NodeBlocks::OfferToDisk(const DiskIndex::Entry& entry) {
  const std::optional<BlockBuffer> buffer = table_.Get(entry.name, entry.bytes);
  if (!buffer.has_value()) {
    ++totals_.not_written_blocks;
    return;
  }
  *writing_bytes_ += buffer->bytes().size();
  // Owns a share of the memory, and counts its bytes until the disk has written them.
  const auto owner = std::shared_ptr<const BlockBuffer>(
      new BlockBuffer(buffer->Share()), [writing = writing_bytes_](const BlockBuffer* written) {
        *writing -= written->bytes().size();
        delete written;
      });
  last_write_ = owner;
  disk_->Offer({entry.root, entry.name, entry.name, 0, NodeGroupOf(entry.bytes), entry.stamp,
                BlockBuffer(buffer->bytes(), owner)});
}

}  // namespace kvasir
