#include "tests/simulation/clients.h"

#include <algorithm>
#include <cstring>

#include "api/stored/presence.h"
#include "route/decision.h"
#include "wire/fields.h"

namespace kvasir {

using enum RecordRequest::Kind;
using enum Promise::State;

namespace {

constexpr size_t kClientCount = 2, kMaxBlocks = 6;
constexpr size_t kSealedBytes = BlockCodec::kHeaderBytes + 32;

BlockHash HashOfNumber(size_t number) { return DigestOf(std::as_bytes(std::span(&number, 1))); }
std::string TextOf(const std::string& id) { return "the text of " + id; }

}  // namespace

RecordRequest Clients::RequestOf(RecordRequest::Kind kind, size_t client,
                                 std::vector<std::string> ids) {
  const std::string name = std::to_string(client);
  return {kind, name, name, name, std::move(ids)};
}

void Clients::Report(const std::string& promise) {
  if (promise.empty()) return;
  world_.Log("BROKEN: " + promise);
  broken.insert(promise);
}

// The assumption that a server with an old map reaches a node with the current one.
bool Clients::CanServe(const ServerProcess& server) const {
  return server.runs && server.clock.use_count == 0 && world_.CanCheckMap(server);
}

// The assumption about partitions: the server reaches no tombstone, and a copy's holder cannot know that
// there may be one. That holder is a node that has not noticed its absence.
bool Clients::MayMissErasures(const ServerProcess& server, const Response& response) const {
  const RecordQuery query = {
      {}, {response.name, codec_.Name("scope", std::to_string(response.client))}};
  bool has_source = false;
  for (const NodeProcess& node : world_.nodes) {
    if (!World::Reaches(server, node)) continue;
    has_source |= node.is_unaware;
    if (world_.loses_messages || !World::IsIn(server.map, node)) continue;
    const std::vector<Record> tombstones = node.drive->table->Find(query).value();
    for (const Record& tombstone : tombstones) {
      if (tombstone.name == response.name || tombstone.stamp > response.stored_at + World::kMaxSkew)
        return false;
    }
  }
  return has_source;
}

size_t Clients::CopiesOf(const Response& response, bool only_steady) const {
  return static_cast<size_t>(std::ranges::count_if(world_.nodes, [&](const NodeProcess& node) {
    return !node.is_gone && !(only_steady && node.crashes) &&
           node.drive->SoundUntil(response.name) > World::now();
  }));
}

void Clients::ListServers() {
  std::vector<std::string> urls;
  for (const ServerProcess& server : world_.servers) {
    if (roster_.engines().empty() || server.lease_ends_at > World::now())
      urls.push_back(server.address);
  }
  roster_.SetUrls(urls, World::now());
}

int Clients::Route(const Response& response, const std::function<int(ServerProcess&)>& send) {
  ListServers();
  Situation situation = {roster_, "", World::now(), std::vector<EngineView>(world_.servers.size())};
  // Only its writer has a response that still waits for the nodes.
  if (world_.OneIn(3) ||
      (world_.has_nodes && response.state == kStored && CopiesOf(response) < world_.copies &&
       world_.servers[response.writer].drive->SoundUntil(response.name) > 0))
    situation.home = response.writer;
  for (AttemptHistory history;;) {
    const Decision decision = Decide(history, situation);
    if (decision.step == Decision::Step::kPassRefusal) return history.refusal->reply.status;
    if (decision.step != Decision::Step::kSend) return 503;
    AttemptResult result = {decision.engines[world_.Below(decision.engines.size())],
                            Ending::kUnreachable};
    if (ServerProcess& server = world_.servers[result.engine]; CanServe(server)) {
      const int status = result.reply.status = send(server);
      world_.Log(fmt::format("  {} from {} with map {}", status, server.address, server.map.epoch));
      if (status == 200) return status;
      if (server.store->is_shared()) result.reply.headers.Add(kAbsenceField, "shared");
      result.ending = status == 404 ? Ending::kNoResponse : Ending::kBusy;
    }
    history.Add(result);
  }
}

void Clients::SendAny() {
  const size_t kind = world_.Below(20);
  if (kind < 6 || responses_.empty()) return Create(/*continues=*/kind < 2);
  Response& response = responses_[world_.Below(responses_.size())];
  if (kind < 12) return Read(response, /*is_calm=*/false);
  if (kind < 15) return Delete(response);
  if (!world_.has_nodes) return;
  if (kind < 16) return Clear();
  if (kind < 18) return WriteBlock();
  for (const Block& block : blocks_) ReadBlock(block);
}

void Clients::Create(bool continues) {
  ListServers();
  Response response;
  response.id = fmt::format("r{}", id_count_++);
  response.writer = static_cast<uint32_t>(world_.Below(world_.servers.size()));
  if (continues && !responses_.empty())
    response.previous = &responses_[world_.Below(responses_.size())];
  response.client =
      response.previous != nullptr ? response.previous->client : world_.Below(kClientCount);
  response.name =
      codec_.Name("text", codec_.Name("scope", std::to_string(response.client)) + response.id);
  ServerProcess& server = world_.servers[response.writer];
  if (!CanServe(server)) return;
  world_.Log(fmt::format("create {} ({:.6}) of client {} at {}", response.id, response.name,
                         response.client, server.address));
  RecordRequest request = RequestOf(kGet, response.client);
  if (response.previous != nullptr) {
    for (Response* each = response.previous; each != nullptr; each = each->previous)
      request.ids.push_back(each->id);
    const RecordResult history = world_.Run(server, request);
    for (const std::string& id : request.ids) {
      if (PresenceOf(history, id) != Presence::kFound) return;
    }
    world_.Log("  continues " + response.previous->id);
    request.kind = kRenew;
    request.used_at = World::now() + server.clock.skew;
    request.previous_id = response.previous->id;
    const bool is_renewed = world_.Run(server, request).failures.empty();
    for (Response* each = response.previous; each != nullptr; each = each->previous) {
      each->last_used_at = World::now();
      if (is_renewed) each->renewed_at = World::now();
    }
  }
  request.kind = kPut;
  request.ids = {response.id};
  request.text = TextOf(response.id);
  const size_t clears_before = clear_count_;
  if (!world_.Run(server, request).failures.empty()) return;
  response.stored_at = response.last_used_at = response.renewed_at = World::now();
  response.may_be_lost = world_.has_small_quotas;
  if (clear_count_ != clears_before || World::now() < clear_reaches_until_[response.client])
    response.state = kUncertain;
  responses_.push_back(response);
}

void Clients::Read(Response& response, bool is_calm) {
  world_.Log("get " + response.id);
  Promise promise = response;
  const int status = Route(response, [&](ServerProcess& server) {
    const bool is_exempt =
        !is_calm && promise.state == kErased && MayMissErasures(server, response);
    RecordResult result = world_.Run(server, RequestOf(kGet, response.client, {response.id}));
    const Presence presence = PresenceOf(result, response.id);
    if (presence == Presence::kFound) {
      if (result.texts[response.id] != TextOf(response.id)) Report("a text is wrong");
      if (is_exempt) promise.state = kUncertain;
    }
    return HttpStatusOf(presence);
  });
  if (promise.state == kStored && response.state != kStored) return;  // An erasure overlapped it.
  // An absent holder is not awaited if its note relies on a copy that was destroyed or displaced.
  const bool may_have_note =
      world_.copies > 1 || std::ranges::any_of(world_.nodes, &NodeProcess::drains);
  const bool is_unawaited =
      world_.has_nodes && may_have_note && (response.has_lost_copy || response.may_be_lost);
  if (status == 404 && !is_calm && is_unawaited && !IsHeldInMap(response)) return;
  const bool has_copy = CopiesOf(response) > 0 || world_.servers[response.writer].drive->SoundUntil(
                                                      response.name) > World::now();
  Report(promise.BrokenBy(status, {World::now(), has_copy, is_calm}));
}

void Clients::ReadAll(bool is_calm) {
  // Other clients may add responses meanwhile.
  for (size_t i = 0, count = responses_.size(); i < count; ++i) Read(responses_[i], is_calm);
  for (const Block& block : blocks_) ReadBlock(block);
}

void Clients::ReadUnknown() {
  if (PresenceOf(world_.Run(world_.servers[0], RequestOf(kGet, 0, {"unknown"})), "unknown") !=
      Presence::kMissing)
    Report("an unknown id stays in doubt");
}

void Clients::NoteErasure(Promise& promise, bool has_succeeded) {
  promise.state = std::max(promise.state, has_succeeded ? kErased : kErasing);
  for (NodeProcess& node : world_.nodes)
    node.is_unaware |= has_succeeded && !World::IsIn(world_.map(), node);
}

void Clients::Delete(Response& response) {
  world_.Log("delete " + response.id);
  Route(response, [&](ServerProcess& server) {
    const Presence presence = PresenceOf(
        world_.Run(server, RequestOf(kGet, response.client, {response.id})), response.id);
    RecordResult erasure;
    if (NeedsTombstone(presence)) {
      response.state = std::max(response.state, kUncertain);
      erasure = world_.Run(server, RequestOf(kDelete, response.client, {response.id}));
    }
    const int status = HttpStatusOf(presence, erasure);
    if (status != 404) NoteErasure(response, status == 200);
    return status;
  });
}

// As POST /v1/kv/clear, it succeeds if both the blocks and the responses were erased everywhere.
void Clients::Clear() {
  ServerProcess& server = world_.servers[world_.Below(world_.servers.size())];
  if (!CanServe(server)) return;
  const size_t client = world_.Below(kClientCount);
  world_.Log(
      fmt::format("clear client {} at {} with map {}", client, server.address, server.map.epoch));
  ++clear_count_;
  // The assumption about clocks: what is stored within their difference may fall on either side.
  const TimeUs margin = world_.has_skew ? World::kMaxSkew : 0, began = World::now();
  const TimeUs reached_until = std::exchange(clear_reaches_until_[client], kNever);
  std::vector<Promise*> covered;
  const auto cover = [&](auto& all) {
    for (auto& each : all) {
      if (each.client != client) continue;
      each.state = std::max(each.state, kUncertain);
      if (each.stored_at + margin <= began) covered.push_back(&each);
    }
  };
  cover(responses_);
  cover(blocks_);
  bool has_succeeded = true;
  for (const auto* nodes : {&server.map.nodes, &server.map.leaving}) {
    for (const StoreMap::Node& node : *nodes)
      has_succeeded &=
          world_
              .Send(server, node.address, {nullptr, {"KV.DROP", ToHex(HashOfNumber(client)), "0"}})
              .text == "OK";
  }
  has_succeeded &=
      world_.Run(server, RequestOf(world_.OneIn(2) ? kClearScope : kClearOwner, client))
          .failures.empty();
  clear_reaches_until_[client] = std::max(reached_until, World::now() + margin);
  for (Promise* promise : covered) NoteErasure(*promise, has_succeeded);
}

void Clients::WriteBlock() {
  ServerProcess& server = world_.servers[world_.Below(world_.servers.size())];
  if (!CanServe(server) || blocks_.size() == kMaxBlocks) return;
  Block& block = blocks_.emplace_back();
  block.client = world_.Below(kClientCount);
  block.key = {HashOfNumber(block.client), HashOfNumber(kClientCount + id_count_++)};
  // The header of store/block_codec.h. A node cannot check a block that claims to be encrypted.
  const auto bytes = std::make_shared<std::string>("KVBLOCK\n\1");
  bytes->resize(kSealedBytes);
  (*bytes)[24] = kSealedBytes - BlockCodec::kHeaderBytes;
  std::ranges::copy(block.key.name.bytes, bytes->begin() + 32);
  (*bytes)[64] = 1;
  uint64_t run = 0;
  std::memcpy(&run, block.key.name.bytes.data(), sizeof(run));
  for (const uint32_t owner :
       Placement(server.map.partitioner, server.map.nodes).Owners(block.key.name, world_.copies)) {
    const std::string& to = server.map.nodes[owner].address;
    const RespReply reply = world_.Send(
        server, to,
        {nullptr, {"KV.SET", block.key.Text(), "0", fmt::format("NEW:{}", run)}, bytes});
    world_.Log(fmt::format("block {:.6} of client {} to {}: {}", ToHex(block.key.name),
                           block.client, to, reply.text));
  }
  block.stored_at = block.last_used_at = World::now();
  if (World::now() < clear_reaches_until_[block.client]) block.state = kUncertain;
}

void Clients::ReadBlock(const Block& block) {
  if (block.state != kErased) return;
  for (NodeProcess& node : world_.nodes) {
    const RespPeer::Call get = {nullptr,
                                {"KV.GET", block.key.Text(), std::to_string(kSealedBytes), "1000"}};
    if (node.is_unaware || world_.Send(node, node.address, get).text != "OK") continue;
    world_.Log(fmt::format("block {:.6} from {}", ToHex(block.key.name), node.address));
    Report("a cleared block has returned");
  }
}

void Clients::Corrupt(NodeProcess& node) {
  if (responses_.empty()) return;
  Response& response = responses_[world_.Below(responses_.size())];
  if (node.drive->SoundUntil(response.name) == 0) return;
  world_.Log(fmt::format("corrupt {} on {}", response.id, node.address));
  node.drive->Corrupt(response.name);
  has_corrupted = true;
  NoteDestroyedCopy(response);
}

void Clients::Wipe(NodeProcess& node) {
  std::vector<Response*> held;
  for (Response& response : responses_) {
    if (node.drive->SoundUntil(response.name) > 0) held.push_back(&response);
  }
  node.drive->Wipe();
  node.blocks.reset();
  node.block_disk.Wipe();
  node.saved_map = {};
  for (Response* response : held) NoteDestroyedCopy(*response);
}

// The assumption that a destroyed copy is not the last one on a node that stays in the map.
void Clients::NoteDestroyedCopy(Response& response) {
  response.has_lost_copy = true;
  if (!IsHeldInMap(response)) response.state = std::max(response.state, kUncertain);
}

bool Clients::IsHeldInMap(const Response& response) const {
  return std::ranges::any_of(world_.nodes, [&](const NodeProcess& node) {
    return World::IsIn(world_.map(), node) && !node.is_gone &&
           node.drive->SoundUntil(response.name) > World::now();
  });
}

bool Clients::LacksCopies() const {
  const auto steady_count = std::ranges::count_if(
      world_.nodes, [](const NodeProcess& node) { return !node.is_gone && !node.crashes; });
  const size_t wanted = std::min<size_t>(world_.copies, static_cast<size_t>(steady_count));
  return !world_.has_small_quotas && std::ranges::any_of(responses_, [&](const Response& response) {
    return response.state == kStored && CopiesOf(response) < wanted &&
           (CopiesOf(response, /*only_steady=*/true) > 0 ||
            world_.servers[response.writer].drive->SoundUntil(response.name) > World::now());
  });
}

bool Clients::LacksBlocks() const {
  return std::ranges::any_of(blocks_, [&](const Block& block) {
    const auto count = std::ranges::count_if(world_.nodes, [&](const NodeProcess& node) {
      return !node.is_gone && node.Holds(block.key.name);
    });
    return block.state == kStored && count > 0 &&
           std::cmp_less(count, std::min<size_t>(world_.copies, world_.map().nodes.size()));
  });
}

bool Clients::AwaitsErasures() const {
  return std::ranges::any_of(responses_, [&](const Response& response) {
    return response.state >= kErasing &&
           (CopiesOf(response) > 0 ||
            world_.servers[response.writer].drive->SoundUntil(response.name) > 0 ||
            world_.servers[response.writer].cache->SoundUntil(response.name) > 0);
  });
}

}  // namespace kvasir
