#include "store/node_server.h"

#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/eventfd.h>

#include <algorithm>
#include <array>
#include <ctime>
#include <utility>

#include "base/byte_size.h"
#include "base/check.h"

namespace kvasir {
namespace {

// Bytes on their way to one engine: what its connection moves in 20 ms, between these limits. Less
// would slow down a fast network. More would hold up the next request on a slow one.
constexpr size_t kMinSendingBytes = size_t{1} << 20, kMaxSendingBytes = size_t{16} << 20;
constexpr TimeUs kSendingTime = 20'000;
constexpr TimeUs kSpeedTime = 1'000'000;  // Over which the speed is measured.
constexpr uint32_t kMinSending = 2;       // Blocks, if they are large.
constexpr size_t kStartedLoadings = 4;    // Loads of one engine that have buffers. Its others wait.
constexpr size_t kMaxLoadings = 1024;     // Loads that one engine may ask for at a time.
constexpr size_t kMaxBlocksOfLoad = 256;  // A run, in all KV groups.
constexpr size_t kMaxReceiving = 16;      // Blocks that one engine may send at a time.
constexpr size_t kMaxReplies = size_t{16} << 20;  // Bytes of replies that one engine leaves unread.
constexpr TimeUs kFindOnDisk = 500'000;           // Then the reply lists only blocks in memory.
constexpr TimeUs kLoadFromDisk = 1'500'000;
constexpr TimeUs kStuck = 10'000'000;  // Engines without progress for so long are disconnected.
constexpr TimeUs kServerTurn = 1'000'000;
constexpr TimeUs kDiskTurn = 200;    // While the disk is at work; its replies wake no thread.
constexpr size_t kWritingShare = 8;  // Up to 1 / kWritingShare of the memory waits for the disk.

TimeUs NodeNow() { return SteadyClock().Now(); }

}  // namespace

StatusOr<std::unique_ptr<NodeServer>> NodeServer::Open(const Options& options,
                                                       std::unique_ptr<BlockStore> disk) {
  StatusOr<BlockMemory> memory = BlockMemory::Create(options.memory_bytes);
  if (!memory.ok()) return WithPrefix(memory.status(), "--memory");
  StatusOr<std::unique_ptr<NodeWire>> wire =
      NodeWire::Listen(options.listen, options.max_connections);
  if (!wire.ok()) return WithPrefix(wire.status(), "--listen");
  return std::unique_ptr<NodeServer>(
      new NodeServer(options, *std::move(wire), *std::move(memory), std::move(disk)));
}

NodeServer::NodeServer(const Options& options, std::unique_ptr<NodeWire> wire, BlockMemory memory,
                       std::unique_ptr<BlockStore> disk)
    : wake_(eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)),
      wire_(std::move(wire)),
      port_(wire_->port()),
      disk_(std::move(disk)),
      writing_bytes_(std::make_shared<std::atomic<size_t>>(0)),
      table_(std::move(memory), options.evict_by_uses) {
  KV_CHECK(wake_.get() >= 0);
  Publish();
  thread_ = std::thread([this] { Run(); });
}

NodeServer::~NodeServer() {
  stopping_.store(true);
  eventfd_write(wake_.get(), 1);
  thread_.join();
}

NodeNumbers NodeServer::numbers() const {
  NodeNumbers numbers;
  {
    MutexLock lock(mutex_);
    numbers = numbers_;
  }
  if (disk_ != nullptr) numbers.disk = disk_->numbers();
  return numbers;
}

std::string NodeServer::problem() const { return disk_ == nullptr ? "" : disk_->problem(); }

void NodeServer::Run() {
  sigset_t all;
  sigfillset(&all);
  pthread_sigmask(SIG_BLOCK, &all, nullptr);
  std::vector<NodeWire::Event> events;
  while (!stopping_.load()) {
    now_ = NodeNow();
    events.clear();
    wire_->Poll(&events);
    for (NodeWire::Event& event : events) TakeEvent(std::move(event));
    TakeDiskReplies();
    for (auto& [peer, client] : clients_) SendBlocks(peer, &client);
    WriteToDisk();
    ExpelTheStuck();
    Publish();
    WaitForEvents();
  }
  events.clear();
  wire_->End(&events);
}

void NodeServer::WaitForEvents() {
  if (!wire_->Rest()) return;
  const bool for_disk = !disk_findings_.empty() || !disk_loadings_.empty() || !unwritten_.empty();
  const TimeUs wait = for_disk ? kDiskTurn : kServerTurn;
  const timespec time = {wait / 1'000'000, wait % 1'000'000 * 1000};
  std::array<pollfd, 2> events = {pollfd{wake_.get(), POLLIN, 0},
                                  pollfd{wire_->descriptor(), POLLIN, 0}};
  ppoll(events.data(), events.size(), &time, nullptr);
}

void NodeServer::Publish() {
  totals_.connections = clients_.size();
  totals_.blocks = table_.blocks();
  totals_.bytes = table_.bytes();
  totals_.limit_bytes = table_.limit_bytes();
  totals_.evicted_blocks = table_.evicted_blocks();
  MutexLock lock(mutex_);
  numbers_ = totals_;
}

// --- engines ----------------------------------------------------------------------------------------

void NodeServer::TakeEvent(NodeWire::Event event) {
  using Type = NodeWire::Event::Type;
  if (event.type == Type::kOpened) clients_[event.peer].moved_at = now_;
  const auto found = clients_.find(event.peer);
  if (found == clients_.end()) return;  // It was expelled, or has left.
  Client& client = found->second;
  bool good = true;
  if (event.type == Type::kLost) {
    clients_.erase(found);
  } else if (event.type == Type::kMessage) {
    std::optional<NodeMessage> message = NodeMessage::Parse(event.text);
    good = message.has_value() && TakeMessage(event.peer, &client, *std::move(message));
  } else if (event.type == Type::kReceived) {
    client.moved_at = now_;
    EndOffer(std::move(event), &client);
  } else if (event.type == Type::kSent) {
    EndBlock(event, &client);
  }
  if (!good) Expel(event.peer);
}

// False: the engine breaks a rule.
bool NodeServer::TakeMessage(uint64_t peer, Client* client, NodeMessage message) {
  if (wire_->unsent_bytes(peer) > kMaxReplies) return false;
  if (message.kind == NodeMessage::Kind::kHello) {
    client->greeted = message.number == NodeMessage::kVersion;
    Reply(peer, NodeMessage::Kind::kHello, 0, NodeMessage::kVersion);
    return true;  // An engine of another version reads the reply, and leaves.
  }
  if (!client->greeted) return false;
  if (message.kind == NodeMessage::Kind::kFind) {
    Find(peer, message);
    return true;
  }
  if (message.kind == NodeMessage::Kind::kDropRoot) {
    DropRoot(message.root);
    return true;
  }
  if (message.is_offer()) return TakeOffer(peer, client, std::move(message));
  if (message.kind != NodeMessage::Kind::kLoad || message.blocks.size() > kMaxBlocksOfLoad ||
      client->loadings.size() >= kMaxLoadings) {
    return false;
  }
  Loading& loading = client->loadings.emplace_back();
  loading.deadline = now_ + TimeUs{message.number} * 1000;
  loading.end = message.blocks.size();
  loading.request = std::move(message);
  return true;
}

void NodeServer::Reply(uint64_t peer, NodeMessage::Kind kind, uint64_t id, size_t number) {
  NodeMessage reply;
  reply.kind = kind;
  reply.id = id;
  reply.number = static_cast<uint32_t>(number);
  wire_->Send(peer, reply.Encode());
}

void NodeServer::Expel(uint64_t peer) {
  ++totals_.closed_connections;
  wire_->Close(peer);
  clients_.erase(peer);
}

void NodeServer::ExpelTheStuck() {
  std::vector<uint64_t> stuck;
  for (const auto& [peer, client] : clients_) {
    const bool at_rest = client.greeted && client.sending == 0 && client.receiving.empty();
    if (!at_rest && now_ - client.moved_at > kStuck) stuck.push_back(peer);
  }
  for (const uint64_t peer : stuck) Expel(peer);
}

void NodeServer::Find(uint64_t peer, const NodeMessage& request) {
  NodeMessage reply;
  reply.kind = NodeMessage::Kind::kFound;
  reply.id = request.id;
  if (disk_ != nullptr && request.blocks.empty()) {
    for (const UnconfirmedDrop& drop : disk_->UnconfirmedDrops(request.root)) {
      if (!drop.reason.empty()) reply.number = 1;
    }
  }
  StoreFind find;
  find.root = request.root;
  bool all_here = true;
  for (size_t i = 0; i < request.blocks.size(); ++i) {
    const BlockHash& name = request.blocks[i].name;
    const bool here = table_.Use(name, now_ - static_cast<TimeUs>(i));
    reply.held.push_back(here ? '\1' : '\0');
    all_here &= here;
    find.names.push_back(name);
  }
  const bool ask_disk = disk_ != nullptr && !all_here && request.id != 0;
  if (ask_disk) {
    find.ticket = next_ticket_++;
    disk_findings_[find.ticket] = {peer, std::move(reply), now_ + kFindOnDisk};
  } else if (request.id != 0) {
    wire_->Send(peer, reply.Encode());
  }
  if (disk_ != nullptr) disk_->Find(std::move(find));  // Without a ticket, only marks the uses.
}

void NodeServer::DropRoot(const BlockHash& root) {
  table_.EraseRoot(root);
  for (auto& [peer, client] : clients_) {
    for (auto& [id, receiving] : client.receiving)
      receiving.dropped |= receiving.offer.root == root;
  }
  for (auto& [ticket, loading] : disk_loadings_) loading.dropped |= loading.root == root;
  std::erase_if(unwritten_, [&](const NodeMessage& offer) { return offer.root == root; });
  if (disk_ != nullptr) disk_->DropRoot(root);
}

// --- blocks that come -------------------------------------------------------------------------------

// False: the engine breaks a rule.
bool NodeServer::TakeOffer(uint64_t peer, Client* client, NodeMessage offer) {
  const uint64_t id = offer.id;
  const auto [name, bytes] = offer.blocks[0];
  if (bytes <= BlockCodec::kHeaderBytes || client->receiving.contains(id)) return false;
  if (offer.kind != NodeMessage::Kind::kReplace && table_.Contains(name)) {
    Reply(peer, NodeMessage::Kind::kStored, id, 1);
    return true;
  }
  std::optional<BlockBuffer> buffer;
  if (client->receiving.size() < kMaxReceiving) buffer = table_.Allocate(bytes);
  if (!buffer.has_value()) {
    ++totals_.refused_blocks;
    Reply(peer, NodeMessage::Kind::kStored, id, 0);
    return true;
  }
  if (client->receiving.empty() && client->sending == 0) client->moved_at = now_;
  client->receiving[id].offer = std::move(offer);
  wire_->Expect(peer, id, *std::move(buffer), bytes);
  Reply(peer, NodeMessage::Kind::kWanted, id, 0);
  return true;
}

void NodeServer::EndOffer(NodeWire::Event event, Client* client) {
  const auto receiving = client->receiving.find(event.block);
  const auto [offer, dropped] = std::move(receiving->second);
  client->receiving.erase(receiving);
  const BlockHash& name = offer.blocks[0].name;
  const std::span<std::byte> sealed = event.buffer->bytes().first(event.bytes);
  const auto block_bytes = static_cast<uint32_t>(event.bytes - BlockCodec::kHeaderBytes);
  const bool good = event.good && !dropped && codec_.Open(name, block_bytes, sealed);
  if (good) {
    if (disk_ != nullptr) unwritten_.push_back(offer);
    const TimeUs stamp = now_ - TimeUs{offer.number} * 1000;
    table_.Insert({name, offer.root, event.bytes, stamp, 1}, *std::move(event.buffer));
    ++totals_.stored_blocks;
    totals_.repaired_blocks += offer.kind == NodeMessage::Kind::kRepair ? 1 : 0;
    totals_.stored_bytes += event.bytes;
  } else {
    ++totals_.refused_blocks;
  }
  Reply(event.peer, NodeMessage::Kind::kStored, offer.id, good ? 1 : 0);
}

// Passes the new blocks on to the disk, without a copy, as fast as it writes them.
void NodeServer::WriteToDisk() {
  while (!unwritten_.empty() && *writing_bytes_ < table_.limit_bytes() / kWritingShare) {
    const NodeMessage offer = std::move(unwritten_.front());
    unwritten_.pop_front();
    const auto [name, bytes] = offer.blocks[0];
    const std::optional<BlockBuffer> buffer = table_.Get(name, bytes);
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
    const auto group = static_cast<uint32_t>(bytes - BlockCodec::kHeaderBytes);
    const TimeUs used_at = now_ - TimeUs{offer.number} * 1000;
    disk_->Offer({offer.root, name, name, 0, group, used_at, BlockBuffer(buffer->bytes(), owner),
                  /*repair=*/false, offer.kind == NodeMessage::Kind::kReplace});
  }
}

// --- blocks that go ---------------------------------------------------------------------------------

// Takes hold of the blocks in memory, and asks the disk for the others.
void NodeServer::StartLoading(uint64_t peer, Loading* loading) {
  loading->started = true;
  const std::vector<NodeMessage::Block>& wanted = loading->request.blocks;
  loading->blocks.resize(wanted.size());
  StoreLoad from_disk;
  DiskLoading disk_loading = {peer, loading->request.root, {}};
  for (size_t i = 0; i < loading->end; ++i) {
    loading->blocks[i] = table_.Get(wanted[i].name, wanted[i].bytes);
    if (loading->blocks[i].has_value()) continue;
    std::optional<BlockBuffer> buffer;
    if (disk_ != nullptr && wanted[i].bytes > BlockCodec::kHeaderBytes) {
      buffer = table_.Allocate(wanted[i].bytes);
    }
    if (!buffer.has_value()) {
      loading->end = i;
      break;
    }
    const uint32_t group = wanted[i].bytes - static_cast<uint32_t>(BlockCodec::kHeaderBytes);
    from_disk.blocks.push_back({wanted[i].name, group, *std::move(buffer)});
    disk_loading.indices.push_back(i);
  }
  if (from_disk.blocks.empty()) return;
  // After a longer silence, the engine assumes that the node has failed.
  loading->deadline = std::min(loading->deadline, now_ + kLoadFromDisk);
  from_disk.ticket = loading->disk_ticket = next_ticket_++;
  from_disk.root = loading->request.root;
  from_disk.run = wanted[0].name;
  from_disk.deadline = loading->deadline;
  disk_loadings_.emplace(from_disk.ticket, std::move(disk_loading));
  disk_->Load(std::move(from_disk));
}

void NodeServer::SendBlocks(uint64_t peer, Client* client) {
  for (size_t i = 0; i < client->loadings.size() && i < kStartedLoadings;) {
    Loading& loading = client->loadings[i];
    if (now_ >= loading.deadline) loading.end = loading.next;
    if (!loading.started) StartLoading(peer, &loading);
    while (loading.next < loading.end && loading.blocks[loading.next].has_value() &&
           (client->sending < kMinSending || client->sending_bytes < client->sending_limit)) {
      const size_t bytes = loading.request.blocks[loading.next].bytes;
      if (client->sending == 0 && client->receiving.empty()) client->moved_at = now_;
      if (client->sending == 0 || now_ - client->busy_since > kSpeedTime) {
        client->busy_since = now_;
        client->busy_bytes = 0;
      }
      ++client->sending;
      client->sending_bytes += bytes;
      wire_->SendBlock(peer, loading.request.id + loading.next,
                       *std::exchange(loading.blocks[loading.next], {}), bytes);
      ++loading.next;
    }
    if (loading.next < loading.end) {
      ++i;
      continue;
    }
    totals_.missing_blocks += loading.request.blocks.size() - loading.end;
    Reply(peer, NodeMessage::Kind::kEnd, loading.request.id, loading.end);
    client->loadings.erase(client->loadings.begin() + static_cast<ptrdiff_t>(i));
  }
}

void NodeServer::EndBlock(const NodeWire::Event& event, Client* client) {
  client->moved_at = now_;
  --client->sending;
  client->sending_bytes -= event.bytes;
  client->busy_bytes += event.bytes;
  const auto busy_us = static_cast<size_t>(std::max<TimeUs>(1, now_ - client->busy_since));
  client->sending_limit =
      std::clamp(client->busy_bytes * kSendingTime / busy_us, kMinSendingBytes, kMaxSendingBytes);
  if (!event.good) return;
  ++totals_.sent_blocks;
  totals_.sent_bytes += event.bytes;
}

void NodeServer::TakeDiskReplies() {
  if (disk_findings_.empty() && disk_loadings_.empty()) return;
  StoreReplies replies;
  disk_->Poll(&replies);
  for (const StoreReplies::Found& found : replies.found) {
    const auto finding = disk_findings_.find(found.ticket);
    if (finding == disk_findings_.end()) continue;
    std::string& held = finding->second.reply.held;
    for (size_t i = 0; i < found.groups.size(); ++i) {
      if (found.groups[i] != 0) held[i] = '\1';
    }
    finding->second.deadline = now_;
  }
  std::erase_if(disk_findings_, [this](const auto& each) {
    const DiskFinding& finding = each.second;
    if (now_ < finding.deadline) return false;
    wire_->Send(finding.peer, finding.reply.Encode());
    return true;
  });
  for (StoreLoad& load : replies.loaded) TakeFromDisk(std::move(load));
}

// Adds blocks that were read from the disk to those in memory.
void NodeServer::TakeFromDisk(StoreLoad load) {
  const auto found = disk_loadings_.find(load.ticket);
  const DiskLoading disk_loading = std::move(found->second);
  disk_loadings_.erase(found);
  Loading* loading = nullptr;  // nullptr: the engine has left, or its time is over.
  if (const auto client = clients_.find(disk_loading.peer); client != clients_.end()) {
    for (Loading& each : client->second.loadings) {
      if (each.disk_ticket == load.ticket) loading = &each;
    }
  }
  for (size_t i = 0; i < load.loaded; ++i) {
    StoreLoad::Block& block = load.blocks[i];
    if (loading != nullptr) loading->blocks[disk_loading.indices[i]] = block.buffer.Share();
    if (disk_loading.dropped) continue;
    const TimeUs stamp = now_ - static_cast<TimeUs>(disk_loading.indices[i]);
    table_.Insert({block.name, load.root, codec_.sealed_bytes(block.group), stamp, 1},
                  std::move(block.buffer));
  }
  if (loading != nullptr && load.loaded < load.blocks.size()) {
    loading->end = std::min(loading->end, disk_loading.indices[load.loaded]);
  }
}

}  // namespace kvasir
