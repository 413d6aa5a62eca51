#include "store/redis/redis_store.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/unix_time.h"
#include "store/node/node_protocol.h"
#include "store/redis/rdma.h"

namespace kvasir {
namespace {

constexpr TimeUs kOfferLimit = 1'000'000;  // What cannot be sent so soon is dropped.
// TCP delivers nothing later than twice the lifetime of a segment, which Linux takes as 30 seconds.
constexpr TimeUs kLateCommandUs = 60'000'000;
// A full server still stores a block now and then. It counts as working after this many in a row.
constexpr uint32_t kStoredWhenWell = 32;
constexpr size_t kMaxRedisNodes = 1000;
constexpr int kMaxRedirections = 3;
constexpr size_t kRedisSlots = 16384;
constexpr TimeUs kMaxNodeLoadMs = 60'000;
constexpr TimeUs kMapPause = 500'000;

// Managed servers evict only keys that expire (volatile-lru).
constexpr const char* kExpirySeconds = "2592000";
constexpr std::string_view kKeyPrefix = "kvasir:{";
constexpr size_t kShortNameDigits = 16;
constexpr std::string_view kOwnsMark = ":owns-";
// A block's key has its root here, and a note its owner.
constexpr size_t kMiddleAt = kKeyPrefix.size() + kShortNameDigits + 2;
constexpr size_t kNameAt = kMiddleAt + kShortNameDigits + 1;
constexpr size_t kRedisSweepsInBatch = 256;
// After so many, a node drops the rest at once, so that new roots cannot prolong a clear forever.
constexpr uint32_t kMaxDropSlices = 1024;

// The slot of a key whose hash tag is `tag`: CRC-16/XMODEM.
size_t RedisSlot(std::string_view tag) {
  uint32_t crc = 0;
  for (const char c : tag) {
    crc ^= static_cast<uint32_t>(static_cast<uint8_t>(c)) << 8;
    for (int bit = 0; bit < 8; ++bit) crc = (crc & 0x8000) != 0 ? crc << 1 ^ 0x1021 : crc << 1;
  }
  return crc % kRedisSlots;
}

// Nodes are told ages, so that the clocks of servers do not matter.
std::string AgeWord(TimeUs at) { return std::to_string(std::max<TimeUs>(0, UnixTimeUs() - at)); }

RedisCommand PlainCommand(const std::vector<std::string>& arguments) {
  RedisCommand command;
  command.text = EncodeRespCommand(arguments);
  command.done = [](const RespReply& reply) {};
  return command;
}

}  // namespace

StatusOr<std::unique_ptr<RedisStore>> RedisStore::Open(const RemoteStoreOptions& options,
                                                       const BlockCodec& codec) {
  StatusOr<Url> url = ParseStoreUrl(options.url);
  if (!url.ok()) return WithPrefix(url.status(), "--kv-remote");
  std::unique_ptr<RedisStore> store(new RedisStore(options, codec, *url));
  KV_RETURN_IF_ERROR(store->WaitUntilTried());
  return store;
}

RedisStore::RedisStore(const RemoteStoreOptions& options, const BlockCodec& codec, const Url& url)
    : ThreadedStore(options, codec, kLateCommandUs),
      url_(url),
      access_(options.access),
      is_node_(IsStorageNode(url)),
      owners_(kRedisSlots),
      is_cluster_(IsRedisCluster(url)),
      map_known_(!IsRedisCluster(url)),
      map_old_(IsRedisCluster(url)) {
  for (const ServerAddress& server : url.servers) {
    Node* node = NodeAt(server);
    if (IsRedisCluster(url)) continue;
    node->is_master = true;
    std::fill(owners_.begin(), owners_.end(), node);
  }
  if (!is_node_) SetSweepsInBatch(kRedisSweepsInBatch);
  Start();
}

RedisStore::Condition RedisStore::Turn(TimeUs now) {
  for (size_t i = loadings_.size(); i-- > 0;) {
    const std::shared_ptr<Loading> loading = loadings_[i];
    if (now >= loading->load.deadline) ReturnLoad(loading);
  }
  for (auto& [address, node] : nodes_) node.connection.Work(now, &ended_);
  // RedisCommand::done may send another command, which may fail at once.
  while (!ended_.empty()) {
    for (RedisConnection::Ended& ended : std::exchange(ended_, {})) EndCommand(std::move(ended));
  }
  ReadMap(now);
  if (is_cluster_) ReportSlowMasters(now);
  if (scan_.sweeps.empty() && !waiting_sweeps_.empty()) BeginScan();
  for (auto& [address, node] : nodes_) {
    if (!node.connection.ready()) continue;
    if (is_node_) TendNode(&node);
    totals_.transport = node.connection.transport();
    if (!node.connection.may_expire() && !std::exchange(told_of_no_expiry_, true)) {
      Log(
          fmt::format("the user of {} may not run EXPIRE, so blocks get no expiry, and only the "
                      "policies allkeys-lru and allkeys-lfu evict them",
                      url_.text));
    }
  }
  return condition();
}

void RedisStore::ReportSlowMasters(TimeUs now) {
  paces_.FindSlow(now);
  std::map<std::string, bool> was_slow = std::exchange(totals_.is_master_slow, {});
  for (const auto& [address, node] : nodes_) {
    if (!node.is_master) continue;
    const std::string name = address.Text();
    const bool is_slow = totals_.is_master_slow[name] = paces_.is_slow(node.id);
    if (is_slow == was_slow[name]) continue;
    Log(fmt::format("the Redis master {} {}", name,
                    is_slow ? "is much slower than the others; check its network and load"
                            : "keeps up with the others again"));
  }
}

void RedisStore::EndPauses() {
  for (auto& [address, node] : nodes_) node.connection.EndPause();
}

// Logs how blocks travel to a storage node, and tells it of the copies that were not made.
void RedisStore::TendNode(Node* node) {
  const RedisConnection& connection = node->connection;
  if (connection.transport() != totals_.transport) {
    std::string how = connection.transport() == "tls" ? "TCP with TLS" : "TCP";
    if (connection.transport() == "rdma") how = "RDMA (" + access_.rdma->devices() + ")";
    if (!connection.rdma_problem().empty()) how += ", not over RDMA: " + connection.rdma_problem();
    Log(fmt::format("blocks of {} travel over {}", url_.text, how));
  }
  TellClearsOfOthers();
  if (const uint64_t count = missed_copies_.exchange(0); count > 0) {
    Send(node, PlainCommand({"KV.MISSED", std::to_string(count)}), /*urgent=*/false);
  }
}

// The node for which a clear waits may have handed its blocks to this one, and left for good.
void RedisStore::TellClearsOfOthers() {
  if (!owners_[0]->connection.takes_commands() || std::exchange(told_clears_of_others_, true))
    return;
  for (const auto& [root, at] : drops().clears_of_other_stores()) {
    RedisCommand command = PlainCommand({"KV.CLEARED", ToHex(root), AgeWord(at)});
    command.done = [this](const RespReply& reply) {
      told_clears_of_others_ &= !reply.text.empty();
    };
    Send(owners_[0], std::move(command), /*urgent=*/true);
  }
}

TimeUs RedisStore::AddEvents(TimeUs now, std::vector<pollfd>* events) {
  TimeUs until = ended_.empty() ? kNever : now;
  for (auto& [address, node] : nodes_) {
    until = std::min(until, node.connection.AddEvents(now, events));
  }
  for (const auto& loading : loadings_) until = std::min(until, loading->load.deadline);
  if (map_old_ && map_next_at_ > now) until = std::min(until, map_next_at_);
  return until;
}

RedisStore::Condition RedisStore::condition() const {
  std::string problem = map_problem_;
  bool ready = false, trying = false, refused = !map_known_ && !map_problem_.empty();
  for (const auto& [address, node] : nodes_) {
    if (map_known_ && !node.is_master) continue;
    ready |= node.connection.ready();
    trying |= !node.connection.ready() && node.connection.problem().empty();
    if (problem.empty()) problem = node.connection.problem();
    refused |= node.connection.refused();
    for (const std::string* refusal :
         {&node.refusal, &node.find_refusal, &node.load_refusal, &node.renewal_refusal}) {
      if (problem.empty()) problem = *refusal;
    }
    // A single loss is part of an outage, which ends when the server answers again.
    if (problem.empty() && node.connection.lost_writes_count() >= node.lost_writes_count + 2) {
      problem = fmt::format("{} stores no blocks: each connection that carries one is lost",
                            address.Text());
    }
  }
  if (problem.empty() && !map_known_) problem = url_.text + " has not said where its slots are";
  const auto is_idle = [](const auto& each) { return each.second.connection.idle(); };
  return {.problem = std::move(problem),
          .usable = map_known_ && ready,
          .tried = !trying && (map_known_ || !ready || !map_problem_.empty()),
          .refused = refused,
          .idle = ended_.empty() && std::all_of(nodes_.begin(), nodes_.end(), is_idle)};
}

// --- requests ---------------------------------------------------------------------------------------

// There is no time limit: the caller has its own, and a late answer still shows it that the server
// works.
void RedisStore::Take(const StoreFind& find, TimeUs now) {
  const auto finding = std::make_shared<Finding>();
  finding->found = {find.ticket, std::vector<uint8_t>(find.names.size())};
  finding->group_count = find.group_count;
  finding->root = find.root;
  finding->member = find.member;
  if (is_node_) {
    TellClearsOfOthers();
    FindInNode(find, finding);
  } else {
    FindInRedis(find, finding);
  }
  EndQuestion(finding.get());
}

// All questions go out together, so a script would save no round trip.
void RedisStore::FindInRedis(const StoreFind& find, const std::shared_ptr<Finding>& finding) {
  for (size_t run = 0; run < find.names.size(); run += kRunBlocks) {
    const std::string key_start = KeyStart(find.root, find.names[run]);
    const size_t end = std::min(find.names.size(), run + kRunBlocks) * find.group_count;
    for (size_t i = std::max<size_t>(run, find.first) * find.group_count; i < end; ++i) {
      const auto group = static_cast<uint32_t>(i % find.group_count);
      const std::string key =
          key_start + ToHex(codec_.StoredName(find.names[i / find.group_count], group));
      const Node* const node = OwnerOf(key);
      AskForKey(key, i, /*renew=*/node != nullptr && node->connection.may_expire(), finding);
    }
  }
}

// EXPIRE and TOUCH both say whether a key exists, and mark it as used. A server that takes no writes
// now, such as a replica, still answers TOUCH.
void RedisStore::AskForKey(const std::string& key, size_t index, bool renew,
                           const std::shared_ptr<Finding>& finding,
                           const std::string& renewal_error) {
  RedisCommand command =
      renew ? PlainCommand({"EXPIRE", key, kExpirySeconds}) : PlainCommand({"TOUCH", key});
  command.done = [this, key, index, renew, finding, renewal_error](const RespReply& reply) {
    if (renew && reply.type == RespReply::Type::kError && !reply.text.empty()) {
      AskForKey(key, index, /*renew=*/false, finding,
                "a Redis server does not renew blocks: " + reply.text);
    } else {
      Node* const node = OwnerOf(key);
      NoteRead(&Node::find_refusal, node, reply);
      if (node != nullptr && reply.number == 1) node->renewal_refusal = renewal_error;
      finding->found.failed |= reply.type != RespReply::Type::kNumber;
      if (reply.number == 1) finding->NoteHeld(index);
    }
    EndQuestion(finding.get());
  };
  ++finding->awaited;
  Send(OwnerOf(key), std::move(command), /*urgent=*/finding->found.ticket != 0);
}

void RedisStore::FindInNode(const StoreFind& find, const std::shared_ptr<Finding>& finding) {
  const size_t all = find.names.size() * find.group_count;
  for (size_t first = size_t{find.first} * find.group_count; first < all;
       first += kMaxNodeFindNames) {
    const size_t count = std::min(all - first, kMaxNodeFindNames);
    std::vector<std::string> words = {"KV.FIND", ToHex(codec_.StoredRoot(find.root)), ""};
    for (size_t i = first; i < first + count; ++i) {
      const BlockHash name = codec_.StoredName(find.names[i / find.group_count],
                                               static_cast<uint32_t>(i % find.group_count));
      if (words.back().size() == RespReader::kMaxWordBytes) words.emplace_back();
      words.back().append(name.bytes.begin(), name.bytes.end());
    }
    RedisCommand command = PlainCommand(words);
    command.done = [this, finding, first, count](const RespReply& reply) {
      const bool good = reply.type == RespReply::Type::kText && reply.text.size() == count;
      finding->found.failed |= !good;
      for (size_t i = 0; good && i < count; ++i) {
        if (reply.text[i] == '1') finding->NoteHeld(first + i);
      }
      EndQuestion(finding.get());
    };
    ++finding->awaited;
    Send(owners_[0], std::move(command), /*urgent=*/find.ticket != 0);
  }
}

void RedisStore::EndQuestion(Finding* finding) {
  if (--finding->awaited > 0) return;
  std::vector<uint8_t>& groups = finding->found.groups;
  while (!groups.empty() && groups.back() == 0) groups.pop_back();
  if (!groups.empty()) NoteOwners(finding->root, finding->member);
  if (finding->found.ticket != 0) new_replies_.found.push_back(std::move(finding->found));
}

// An error stays the store's problem until the same kind of command succeeds on that server.
void RedisStore::NoteRead(std::string Node::*refusal, Node* node, const RespReply& reply) {
  if (node == nullptr) return;
  if (reply.type != RespReply::Type::kError) {
    (node->*refusal).clear();
  } else if (reply.text.starts_with("NOPERM") || reply.text.starts_with("ERR")) {
    node->*refusal = "a Redis server does not let blocks be read: " + reply.text;
  }
}

void RedisStore::Take(StoreLoad load, TimeUs now) {
  const auto loading = std::make_shared<Loading>();
  loading->load = std::move(load);
  loadings_.push_back(loading);
  const std::vector<StoreLoad::Block>& blocks = loading->load.blocks;
  if (blocks.empty() || now >= loading->load.deadline) return ReturnLoad(loading);
  for (const StoreLoad::Block& block : blocks) {
    loading->places.push_back(block.buffer.bytes().first(codec_.sealed_bytes(block.group)));
  }
  loading->here.resize(blocks.size());
  loading->awaited = blocks.size();
  const std::string key_start = KeyStart(loading->load.root, loading->load.run);
  if (const Node* const master = is_cluster_ ? OwnerOf(key_start) : nullptr) {
    uint64_t bytes = 0;
    for (const std::span<std::byte> place : loading->places) bytes += place.size();
    loading->master = master->id;
    loading->pace.ticket = ++load_count_;
    paces_.Begin(master->id, loading->pace.ticket, bytes, now);
  }
  for (uint32_t i = 0; i < blocks.size(); ++i) {
    const std::string key = key_start + ToHex(codec_.StoredName(blocks[i].name, blocks[i].group));
    const TimeUs ms = std::min((loading->load.deadline - now) / 1000 + 1, kMaxNodeLoadMs);
    RedisCommand command =
        is_node_ ? PlainCommand({"KV.GET", key, std::to_string(loading->places[i].size()),
                                 std::to_string(ms)})
                 : PlainCommand({"GET", key});
    command.place = {loading, &loading->places[i]};
    command.done = [this, loading, i, key](const RespReply& reply) {
      EndGet(loading, i, key, reply);
    };
    Send(OwnerOf(key), std::move(command), /*urgent=*/true);
  }
}

void RedisStore::TakeRecall(uint64_t ticket) {
  for (size_t i = loadings_.size(); i-- > 0;) {
    const std::shared_ptr<Loading> loading = loadings_[i];
    if (loading->load.ticket == ticket) ReturnLoad(loading);
  }
}

// Replies come in any order while a cluster is moving the slot. Blocks after a missing one are checked
// too, so that one load removes all damaged blocks of its run.
void RedisStore::EndGet(const std::shared_ptr<Loading>& loading, uint32_t index,
                        const std::string& key, const RespReply& reply) {
  NoteRead(&Node::load_refusal, OwnerOf(key), reply);
  if (loading->returned) return;
  StoreLoad& load = loading->load;
  const StoreLoad::Block& block = load.blocks[index];
  loading->here[index] =
      reply.type == RespReply::Type::kPlaced &&
      codec_.Open(codec_.StoredName(block.name, block.group), block.group, loading->places[index]);
  const bool is_there = reply.type == RespReply::Type::kError
                            ? reply.text.starts_with("WRONGTYPE")
                            : reply.type != RespReply::Type::kNothing;
  if (is_there && !loading->here[index]) {
    ++totals_.damaged_blocks;
    Send(OwnerOf(key), PlainCommand({"UNLINK", key}), /*urgent=*/true);
  }
  for (; load.loaded < load.blocks.size() && loading->here[load.loaded]; ++load.loaded) {
    ++totals_.loaded_blocks;
    totals_.loaded_bytes += loading->places[load.loaded].size();
    loading->pace.loaded_bytes += loading->places[load.loaded].size();
  }
  if (--loading->awaited == 0) ReturnLoad(loading);
}

void RedisStore::ReturnLoad(const std::shared_ptr<Loading>& loading) {
  loading->returned = true;
  std::erase(loadings_, loading);
  if (loading->master != 0) {
    loading->pace.was_cut = loading->awaited > 0;
    loading->pace.at = SteadyClock().Now();
    paces_.End(loading->master, loading->pace);
  }
  // The rest of what was asked for may still arrive, and must not change the buffers any more.
  std::fill(loading->places.begin(), loading->places.end(), std::span<std::byte>());
  totals_.missing_blocks += loading->load.blocks.size() - loading->load.loaded;
  new_replies_.loaded.push_back(std::move(loading->load));
}

void RedisStore::Take(StoreOffer offer, TimeUs now) {
  const BlockHash stored = codec_.StoredName(offer.name, offer.group);
  const std::string key = KeyStart(offer.root, offer.run) + ToHex(stored);
  Node* node = OwnerOf(key);
  if (node == nullptr || !node->connection.takes_commands()) {
    ++totals_.dropped_blocks;
    return;
  }
  NoteOwners(offer.root, offer.member);
  const auto kept = std::make_shared<StoreOffer>(std::move(offer));
  const std::span<const std::byte> sealed = kept->Sealed(codec_);
  RedisCommand command;
  std::vector<std::string> words = {"SET", key};
  if (is_node_) {
    // Later blocks of a prefix count as used a little earlier, so that they are evicted first.
    const TimeUs age_ms = std::max<TimeUs>(0, now - kept->used_at) / 1000 + kept->index;
    uint64_t run = 0;
    std::memcpy(&run, codec_.StoredRoot(kept->run).bytes.data(), sizeof(run));
    words = {"KV.SET", key, std::to_string(std::min<TimeUs>(age_ms, UINT32_MAX)),
             fmt::format("{}:{}", kept->repair ? "REPAIR" : "NEW", run)};
  }
  const bool expires = !is_node_ && node->connection.may_expire();
  command.text = EncodeRespCommand(words, /*following=*/expires ? 3 : 1);
  if (expires) command.after_value = EncodeRespString("EX") + EncodeRespString(kExpirySeconds);
  command.value_owner = kept;
  command.value = sealed;
  command.send_by = now + kOfferLimit;
  const LateWrites::Write write = BeginWrite(kept->root, key);
  command.on_lost = [this, write] { NoteLostWrite(write); };
  command.done = [this, kept, write, bytes = sealed.size()](const RespReply& reply) {
    if (reply.type == RespReply::Type::kText) kept->NoteSaved();
    EndWrite(write);
    EndSet(write.key, bytes, reply);
  };
  Send(node, std::move(command), /*urgent=*/false);
}

void RedisStore::EndSet(const std::string& key, size_t bytes, const RespReply& reply) {
  Node* node = OwnerOf(key);
  if (reply.type == RespReply::Type::kText) {
    ++totals_.stored_blocks;
    totals_.written_bytes += bytes;
    if (node == nullptr) return;
    if (++node->stored_since_refusal >= kStoredWhenWell) node->refusal.clear();
    node->renewal_refusal.clear();
    node->lost_writes_count = node->connection.lost_writes_count();
    return;
  }
  ++totals_.dropped_blocks;
  if (node == nullptr || reply.text.empty()) return;  // Also a node without free memory.
  // A full server must store many blocks before it counts as working. After other errors one is enough.
  const bool full = reply.text.starts_with("OOM");
  node->stored_since_refusal = full ? 0 : kStoredWhenWell - 1;
  node->refusal =
      fmt::format("a {} stores no blocks: {}{}", is_node_ ? "storage node" : "Redis server",
                  reply.text, full ? " Set its maxmemory-policy to allkeys-lru" : "");
}

void RedisStore::Take(const StoreErase& erase, TimeUs now) {
  for (const BlockHash& name : erase.names) {
    const std::string key = KeyStart(erase.root, erase.run) + ToHex(codec_.StoredName(name, 0));
    Send(OwnerOf(key), PlainCommand({"UNLINK", key}), /*urgent=*/true);
  }
}

void RedisStore::NoteOwners(const BlockHash& root, const std::optional<BlockHash>& member) {
  for (const BlockHash& owner : owners().OwnersOf(root, member)) {
    NoteOwner(ToHex(codec_.StoredRoot(root)), ToHex(codec_.StoredRoot(owner)));
  }
}

// Urgent, so that the note arrives before its blocks.
void RedisStore::NoteOwner(const std::string& root, const std::string& owner) {
  if (is_node_) return Send(owners_[0], PlainCommand({"KV.OWN", owner, root}), /*urgent=*/true);
  const std::string key = fmt::format("{}{}}}:{}{}{}", kKeyPrefix, root.substr(0, kShortNameDigits),
                                      owner.substr(0, kShortNameDigits), kOwnsMark, root);
  std::vector<std::string> words = {"SET", key, "1"};
  Node* const node = OwnerOf(key);
  if (node != nullptr && node->connection.may_expire()) {
    words.insert(words.end(), {"EX", kExpirySeconds});
  }
  Send(node, PlainCommand(words), /*urgent=*/true);
}

// --- servers ----------------------------------------------------------------------------------------

// What the keys of a run have in common: all but the block's own name.
std::string RedisStore::KeyStart(const BlockHash& root, const BlockHash& run) const {
  if (is_node_) return ToHex(codec_.StoredRoot(root)) + ":";
  return fmt::format("{}{}}}:{}:", kKeyPrefix,
                     ToHex(codec_.StoredName(run, 0)).substr(0, kShortNameDigits),
                     ToHex(codec_.StoredRoot(root)).substr(0, kShortNameDigits));
}

RedisStore::Node* RedisStore::OwnerOf(std::string_view key) const {
  return owners_[RedisSlot(key.substr(kKeyPrefix.size(), kShortNameDigits))];
}

// The node at an address, which is new if the address is. nullptr: there are too many.
RedisStore::Node* RedisStore::NodeAt(const ServerAddress& address) {
  if (nodes_.size() >= kMaxRedisNodes && nodes_.count(address) == 0) return nullptr;
  Node& node = nodes_.try_emplace(address, url_, address, access_).first->second;
  if (node.id == 0) paces_.Add(node.id = ++last_node_id_);
  return &node;
}

void RedisStore::Send(Node* node, RedisCommand command, bool urgent) {
  if (node != nullptr && node->connection.takes_commands()) {
    return node->connection.Send(std::move(command), urgent);
  }
  ended_.push_back(RedisConnection::WithoutReply(std::move(command)));
}

// Hands over a reply, or sends the command to the server that the reply names:
// "MOVED SLOT HOST:PORT" for good, "ASK SLOT HOST:PORT" for this time. Without a host, or with
// "?", it is that of the server that has replied.
void RedisStore::EndCommand(RedisConnection::Ended ended) {
  const std::string_view text = ended.reply.text;
  const bool moved = text.starts_with("MOVED "), ask = text.starts_with("ASK ");
  if (ended.reply.type == RespReply::Type::kError && (moved || ask) && !is_node_) {
    is_cluster_ = true;
    map_old_ |= moved;
    const auto address = RedirectionOf(text, ended.host);
    Node* node = address.has_value() ? NodeAt(*address) : nullptr;
    if (node != nullptr && node->connection.takes_commands() &&
        ended.command.redirections < kMaxRedirections) {
      ++ended.command.redirections;
      if (ask) Send(node, PlainCommand({"ASKING"}), /*urgent=*/true);
      return Send(node, std::move(ended.command), /*urgent=*/true);
    }
    ended.reply.text.clear();  // The server is not to blame.
  }
  map_old_ |= is_cluster_ && ended.reply.text.starts_with("CLUSTERDOWN");
  ended.command.done(ended.reply);
}

// Asks the next server for the map of the cluster if it may have changed.
void RedisStore::ReadMap(TimeUs now) {
  for (const auto& [address, node] : nodes_) {
    map_old_ |= is_cluster_ && node.is_master && !node.connection.ready();
  }
  if (!map_old_ || map_asked_ || now < map_next_at_) return;
  auto next = nodes_.upper_bound(map_source_);
  for (size_t i = 0; i < nodes_.size(); ++i, ++next) {
    if (next == nodes_.end()) next = nodes_.begin();
    if (!next->second.connection.ready()) continue;
    map_source_ = next->first;
    map_asked_ = true;
    map_next_at_ = now + kMapPause;
    RedisCommand command = PlainCommand({"CLUSTER", "SLOTS"});
    command.done = [this, from = map_source_](const RespReply& reply) { AdoptMap(from, reply); };
    return Send(&next->second, std::move(command), /*urgent=*/true);
  }
}

// The map is a list of [first slot, last slot, [host, port, ...] of the master, replicas...].
void RedisStore::AdoptMap(const ServerAddress& from, const RespReply& reply) {
  map_asked_ = false;
  if (reply.type != RespReply::Type::kArray) {
    if (map_known_ || reply.text.empty() || reply.text.starts_with("LOADING")) return;
    map_problem_ = fmt::format("{} is not in a cluster ({}); write redis://HOST:PORT", from.Text(),
                               reply.text);
    return;
  }
  std::fill(owners_.begin(), owners_.end(), nullptr);
  for (auto& [address, node] : nodes_) node.is_master = false;
  for (const RespReply& range : reply.elements) {
    const std::optional<ServerAddress> master = MasterOfSlots(range, from.host);
    if (!master.has_value()) continue;
    const int64_t first = range.elements[0].number, last = range.elements[1].number;
    if (first < 0 || first > last || last >= static_cast<int64_t>(kRedisSlots)) continue;
    Node* node = NodeAt(*master);
    if (node == nullptr) continue;
    node->is_master = true;
    std::fill(owners_.begin() + first, owners_.begin() + last + 1, node);
  }
  std::erase_if(nodes_, [this](const auto& each) {
    const auto& [address, node] = each;
    const auto& seeds = url_.servers;
    const bool is_unused = !node.is_master && node.connection.idle() &&
                           paces_.in_flight_count(node.id) == 0 &&
                           std::find(seeds.begin(), seeds.end(), address) == seeds.end();
    if (is_unused) paces_.Remove(node.id);
    return is_unused;
  });
  is_sharded_ =
      std::ranges::count_if(nodes_, [](const auto& each) { return each.second.is_master; }) > 1;
  map_known_ = true;
  map_old_ = std::find(owners_.begin(), owners_.end(), nullptr) != owners_.end();
  map_problem_.clear();
  if (map_old_) {
    map_problem_ = fmt::format(
        "the Redis cluster has slots without a server; see redis-cli --cluster check {}",
        from.Text());
  }
}

// --- dropping a root ------------------------------------------------------------------------------

void RedisStore::BeginDrop(const Drop& drop) {
  if (drop.keys.empty()) return EndDrop(drop, /*confirmed=*/true);  // Another process has swept.
  if (!map_known_) return EndDrop(drop, /*confirmed=*/false);
  const auto sweep = std::make_shared<Sweep>(Sweep{drop});
  if (!drop.is_whole()) {
    UnlinkLateWrites(sweep);
  } else if (is_node_) {
    return DropInNode(sweep, kMaxDropSlices);
  } else {
    ++sweep->awaited;
    waiting_sweeps_.emplace(ToHex(drop.root).substr(0, kShortNameDigits), sweep);
  }
  if (sweep->awaited == 0) EndDrop(drop, /*confirmed=*/false);
}

// Other commands pass between the slices, also on this connection.
void RedisStore::DropInNode(const std::shared_ptr<Sweep>& sweep, uint32_t slices_left) {
  std::vector<std::string> words = {"KV.DROP", ToHex(sweep->drop.root), AgeWord(sweep->drop.at)};
  if (slices_left > 0) words.emplace_back("SLICE");
  SendForSweep(sweep, url_.server(), words, [this, sweep, slices_left](const RespReply& reply) {
    const bool goes_on = reply.type == RespReply::Type::kNothing && slices_left > 0;
    if (goes_on) DropInNode(sweep, slices_left - 1);
    return goes_on || reply.type == RespReply::Type::kText;
  });
}

// A storage node keeps a tombstone for each key, which also covers the copies that it has passed on.
void RedisStore::UnlinkLateWrites(const std::shared_ptr<Sweep>& sweep) {
  for (const std::string& key : sweep->drop.keys) {
    // The key may come from a damaged mark.
    const Node* const owner = key.size() > kKeyPrefix.size() ? OwnerOf(key) : owners_[0];
    sweep->failed |= owner == nullptr;
    for (const auto& [address, node] : nodes_) {
      if (&node == owner) Unlink(sweep, address, key);
    }
  }
}

// A pattern has no alternatives, so it allows at each place the digits that any root has there.
void RedisStore::BeginScan() {
  scan_ = {std::exchange(waiting_sweeps_, {}), fmt::format("{}*", kKeyPrefix)};
  for (size_t i = 0; i < kShortNameDigits; ++i) {
    std::string digits;
    for (const auto& [root, sweep] : scan_.sweeps) {
      if (digits.find(root[i]) == std::string::npos) digits += root[i];
    }
    scan_.pattern += digits.size() == 1 ? digits : fmt::format("[{}]", digits);
  }
  scan_.pattern += '*';
  for (const auto& [address, node] : nodes_) {
    if (node.is_master) Scan(address, "0");
  }
  if (scan_.awaited > 0) return;
  for (const auto& [root, sweep] : scan_.sweeps) sweep->failed = true;
  EndScan();
}

void RedisStore::Scan(const ServerAddress& address, const std::string& cursor) {
  RedisCommand command = PlainCommand({"SCAN", cursor, "MATCH", scan_.pattern, "COUNT", "1000"});
  command.done = [this, address](const RespReply& reply) {
    if (reply.elements.size() == 2) {
      for (const RespReply& key : reply.elements[1].elements) SweepKey(address, key.text);
      if (reply.elements[0].text != "0") Scan(address, reply.elements[0].text);
    } else {
      for (const auto& [root, sweep] : scan_.sweeps) FailSweep(*sweep, address, reply);
    }
    if (--scan_.awaited == 0) EndScan();
  };
  ++scan_.awaited;
  const auto node = nodes_.find(address);
  Send(node == nodes_.end() ? nullptr : &node->second, std::move(command), /*urgent=*/false);
}

void RedisStore::SweepKey(const ServerAddress& address, const std::string& key) {
  const std::string_view text = key;
  if (text.size() <= kNameAt || text.substr(kMiddleAt - 2, 2) != "}:" || text[kNameAt - 1] != ':')
    return;
  const auto sweeps_of_name_at = [&](size_t at) {
    return scan_.sweeps.equal_range(text.substr(at, kShortNameDigits));
  };
  std::optional<BlockHash> owned;
  if (const std::string_view rest = text.substr(kNameAt - 1); rest.starts_with(kOwnsMark)) {
    owned = BlockHashFromHex(rest.substr(kOwnsMark.size()));
    // The root's own notes go too. Otherwise ownerless blocks under it would seem to be owned.
    for (auto [each, end] = sweeps_of_name_at(kKeyPrefix.size()); each != end; ++each)
      each->second->own_notes.emplace_back(address, key);
  }
  for (auto [each, end] = sweeps_of_name_at(kMiddleAt); each != end; ++each) {
    const std::shared_ptr<Sweep>& sweep = each->second;
    if (!owned.has_value()) {
      Unlink(sweep, address, key);
    } else if (*owned != sweep->drop.root) {
      DropOwned(sweep->drop, *owned);
    }
  }
}

void RedisStore::EndScan() {
  for (const auto& [root, sweep] : std::exchange(scan_.sweeps, {})) {
    if (--sweep->awaited == 0) EndSweep(sweep);
  }
}

void RedisStore::FailSweep(Sweep& sweep, const ServerAddress& address,
                           const RespReply& reply) const {
  sweep.failed = true;
  if (reply.type != RespReply::Type::kError || reply.text.empty()) return;
  sweep.refusal =
      fmt::format("the {} {} does not delete cleared KV: {}",
                  is_node_ ? "storage node" : "Redis server", address.Text(), reply.text);
}

void RedisStore::Unlink(const std::shared_ptr<Sweep>& sweep, const ServerAddress& address,
                        const std::string& key) {
  SendForSweep(sweep, address, {"UNLINK", key},
               [](const RespReply& reply) { return reply.type == RespReply::Type::kNumber; });
}

void RedisStore::EndSweep(const std::shared_ptr<Sweep>& sweep) {
  // With an old map, keys may be on a server that was not searched.
  const bool has_worked = !sweep->failed && !map_old_;
  if (!has_worked || !sweep->drop.is_final() || sweep->own_notes.empty())
    return EndDrop(sweep->drop, has_worked, sweep->refusal);
  for (const auto& [address, key] : std::exchange(sweep->own_notes, {}))
    Unlink(sweep, address, key);
}

// `take` returns whether the reply is good. The last reply of a sweep ends the drop.
void RedisStore::SendForSweep(const std::shared_ptr<Sweep>& sweep, const ServerAddress& address,
                              const std::vector<std::string>& arguments,
                              const std::function<bool(const RespReply& reply)>& take) {
  RedisCommand command = PlainCommand(arguments);
  command.done = [this, sweep, address, take](const RespReply& reply) {
    if (!take(reply)) FailSweep(*sweep, address, reply);
    if (--sweep->awaited == 0) EndSweep(sweep);
  };
  ++sweep->awaited;
  const auto node = nodes_.find(address);
  Send(node == nodes_.end() ? nullptr : &node->second, std::move(command), /*urgent=*/false);
}

// --- searching for ownerless roots ------------------------------------------------------------------

void RedisStore::BeginSearch(const std::shared_ptr<OwnerlessSearch>& asked) {
  if (is_node_) return SearchNode(asked, ++search_count_);
  SearchMasters(std::make_shared<Search>(Search{asked}));
}

// The polls delay other commands, so they end when no clear waits for the result any more.
void RedisStore::SearchNode(const std::weak_ptr<OwnerlessSearch>& awaited, uint64_t number) {
  using Result = OwnerlessSearch::Result;
  RedisCommand command = PlainCommand({"KV.OWNERLESS", std::to_string(number)});
  command.done = [this, awaited, number](const RespReply& reply) {
    const std::shared_ptr<OwnerlessSearch> asked = awaited.lock();
    if (asked == nullptr) {
      OwnerlessSearch abandoned("");
      return EndSearch(abandoned, Result::kFailed);
    }
    if (reply.type == RespReply::Type::kNothing) return SearchNode(awaited, number);
    if (reply.type != RespReply::Type::kNumber) return EndSearch(*asked, Result::kFailed);
    EndSearch(*asked, reply.number == 0 ? Result::kNone : Result::kSome);
  };
  Send(owners_[0], std::move(command), /*urgent=*/false);
}

void RedisStore::SearchMasters(const std::shared_ptr<Search>& search) {
  for (const auto& [address, node] : nodes_) {
    if (node.is_master) SearchPage(search, address, "0");
  }
  if (search->awaited == 0) EndSearch(*search->asked, OwnerlessSearch::Result::kFailed);
}

void RedisStore::SearchPage(const std::shared_ptr<Search>& search, const ServerAddress& address,
                            const std::string& cursor) {
  const std::string pattern =
      fmt::format("{}*{}*", kKeyPrefix, search->lists_notes ? kOwnsMark : "");
  RedisCommand command = PlainCommand({"SCAN", cursor, "MATCH", pattern, "COUNT", "1000"});
  command.done = [this, search, address](const RespReply& reply) {
    using Result = OwnerlessSearch::Result;
    search->failed |= reply.elements.size() != 2 || map_old_;
    if (!search->failed) {
      for (const RespReply& key : reply.elements[1].elements) NoteFoundKey(*search, key.text);
      if (reply.elements[0].text != "0") SearchPage(search, address, reply.elements[0].text);
    }
    if (--search->awaited > 0) return;
    if (search->failed) return EndSearch(*search->asked, Result::kFailed);
    if (!std::exchange(search->lists_notes, true)) return SearchMasters(search);
    const auto is_ownerless = [](const auto& root) { return IsOwnerless(root.second.size()); };
    EndSearch(*search->asked,
              std::ranges::any_of(search->owners, is_ownerless) ? Result::kSome : Result::kNone);
  };
  ++search->awaited;
  const auto node = nodes_.find(address);
  Send(node == nodes_.end() ? nullptr : &node->second, std::move(command), /*urgent=*/false);
}

void RedisStore::NoteFoundKey(Search& search, std::string_view key) {
  if (key.size() <= kNameAt) return;
  const std::string_view middle = key.substr(kMiddleAt, kShortNameDigits);
  if (search.lists_notes) {
    const auto root =
        search.owners.find(std::string(key.substr(kKeyPrefix.size(), kShortNameDigits)));
    if (root != search.owners.end()) root->second.emplace(middle);
  } else if (BlockHashFromHex(key.substr(kNameAt)).has_value()) {
    search.owners.try_emplace(std::string(middle));
  }
}

}  // namespace kvasir
