#include "store/repair/mover.h"

#include <algorithm>
#include <utility>

#include "base/strings.h"
#include "store/node/drain_notes.h"

namespace kvasir {
namespace {

constexpr TimeUs kFetchTombstonesUs = 2'000'000;

std::vector<std::string> AddressesIn(const StoreMap& map) {
  std::vector<std::string> addresses;
  for (const auto* nodes : {&map.nodes, &map.leaving}) {
    for (const StoreMap::Node& node : *nodes) addresses.push_back(node.address);
  }
  return addresses;
}

}  // namespace

MoverNumbers Mover::numbers() const {
  MutexLock lock(mutex_);
  return numbers_;
}

void Mover::DoDueWork() {
  if (SteadyClock().Now() >= fetch_at_) FetchTombstones();
  PassIfDue();
}

void Mover::Adopt(StoreMap map) {
  map_ = std::move(map);
  catch_up_.NoteMap(map_, UnixTimeUs());
  PublishStanding();
  fetch_pause_.Reset();
  // Entries that were written by hand may name other stores.
  for (auto* nodes : {&map_.nodes, &map_.leaving}) {
    std::erase_if(*nodes, [](const StoreMap::Node& node) {
      return node.weight == 0 || !node.address.starts_with("node://") ||
             !ParseStoreUrl(WithoutLogin(node.address)).ok();
    });
  }
  const std::vector<std::string> addresses = AddressesIn(map_);
  std::erase_if(peers_,
                [&](const auto& each) { return std::ranges::count(addresses, each.first) == 0; });
  for (const std::string& address : addresses) {
    if (address == options_.address || peers_.contains(address)) continue;
    peers_[address].link =
        options_.open_peer(*ParseStoreUrl(WithoutLogin(address)), options_.access);
  }
  FetchTombstones();
  schedule_.NoteMap(map_, SteadyClock().Now());
  // Others may now rely on this node's copies: the cleared ones are gone, and no pass of an earlier
  // map deletes any more.
  server_.WithBlocks([this](NodeBlocks& blocks) { blocks.set_epoch(map_.epoch); });
}

bool Mover::FetchTombstones() {
  bool same = true;
  CatchUp::Round round;
  for (auto& [address, peer] : peers_) {
    if (!wait_(0)) return false;
    const std::string start = peer.start;
    const bool had_failed = !peer.problem.empty();
    // This order matters: a peer that says it is current has the tombstones by then.
    uint64_t last_current_epoch = 0;
    bool has_all = FetchEpochsOf(peer, &last_current_epoch);
    has_all &= FetchTombstonesOf(peer);
    round.has_all_peers &= has_all;
    if (has_all) round.last_current_epoch = std::max(round.last_current_epoch, last_current_epoch);
    same &= peer.start == start && !(had_failed && peer.problem.empty());
  }
  // A node that counts as current must still have these tombstones after a restart.
  if (!SaveTombstones()) round = {.last_current_epoch = 0, .has_all_peers = false, .drained = {}};
  if (catch_up_.is_behind()) {
    round.drained = DrainedNodes();
    catch_up_.NoteRound(map_, round, UnixTimeUs());
    PublishStanding();
  }
  fetch_at_ =
      SteadyClock().Now() + (catch_up_.is_behind() ? fetch_pause_.Next() : kFetchTombstonesUs);
  if (same) return true;
  schedule_.NoteChange(SteadyClock().Now());
  MutexLock lock(mutex_);
  numbers_.settled_epoch = 0;
  return false;
}

std::set<std::string> Mover::DrainedNodes() {
  std::set<std::string> drained;
  server_.WithBlocks([&](NodeBlocks& blocks) {
    for (const auto& [address, term] : map_.terms) {
      if (DrainedEpoch(blocks, address) > term.last_epoch) drained.insert(address);
    }
  });
  return drained;
}

void Mover::PublishStanding() {
  const NodeStanding& standing = catch_up_.standing();
  server_.WithBlocks([&](NodeBlocks& blocks) { blocks.set_standing(standing); });
  MutexLock lock(mutex_);
  numbers_.last_current_epoch = standing.last_current_epoch;
}

bool Mover::FetchEpochsOf(const Peer& peer, uint64_t* last_current_epoch) const {
  const StatusOr<RespReply> reply = peer.link->Ask({kEpochsCommand, "0"});
  if (!reply.ok() || reply->elements.size() < 3) return false;
  *last_current_epoch = ParseNumber<uint64_t>(reply->elements[2].text).value_or(0);
  return ParseNumber<uint64_t>(reply->elements[1].text).value_or(0) >= map_.epoch;
}

bool Mover::FetchTombstonesOf(Peer& peer) {
  while (wait_(0)) {
    const StatusOr<RespReply> reply = peer.link->Ask({"KV.TOMBSTONES", peer.start, peer.cursor});
    peer.problem = MessageOf(reply.status());
    if (!reply.ok() || reply->elements.size() < 2) return false;
    peer.start = reply->elements[0].text;
    peer.cursor = reply->elements[1].text;
    const std::span<const RespReply> page = std::span(reply->elements).subspan(2);
    std::vector<Tombstone> tombstones;
    for (const RespReply& element : page) {
      if (const auto tombstone = Tombstone::Parse(element.text)) tombstones.push_back(*tombstone);
    }
    Bury(tombstones);
    // While gateways write, no page is empty.
    if (page.size() < Tombstones::kCountPerPage) return true;
  }
  return false;
}

void Mover::Bury(std::span<const Tombstone> tombstones) {
  server_.WithBlocks([&](NodeBlocks& blocks) {
    for (const Tombstone& each : tombstones) {
      if (!blocks.Bury(each) && each.key.name == BlockHash()) failed_clears_.push_back(each);
    }
  });
}

bool Mover::SaveTombstones() {
  Bury(std::exchange(failed_clears_, {}));
  Status status;
  server_.WithBlocks([&](NodeBlocks& blocks) { status = blocks.SaveTombstones(); });
  return status.ok() && failed_clears_.empty();
}

// A drained node may be stopped before the others have fetched them.
void Mover::HandOverTombstones(Pass& pass) {
  uint64_t cursor = 0;
  std::vector<std::string> texts;
  do {
    server_.WithBlocks([&](NodeBlocks& blocks) { texts = blocks.tombstones().After(&cursor); });
    for (size_t node = 0; node < map_.nodes.size() && !texts.empty(); ++node) {
      if (pass.nodes[node].peer == nullptr) continue;
      std::vector<RespPeer::Call> calls;
      calls.reserve(texts.size());
      for (const std::string& text : texts)
        calls.push_back({pass.nodes[node].peer, {"KV.BURY", text}});
      RespPeer::Run(calls);
      const auto failed = std::ranges::find_if(calls, &RespPeer::Call::failed);
      if (failed != calls.end()) pass.Fail(node, failed->reply.text);
    }
  } while (texts.size() == Tombstones::kCountPerPage && pass.proceed(0));
}

// A node that misses this only waits longer after its next absence.
void Mover::TellOfDrain(Pass& pass) const {
  const std::string note = NoteOfDrain(options_.address, map_.epoch);
  for (size_t node = 0; node < map_.nodes.size(); ++node) {
    if (RespPeer* const peer = pass.nodes[node].peer)
      peer->Ask({kDrainNoteCommand, note}).IgnoreError();
  }
}

void Mover::PassIfDue() {
  const std::vector<std::string> addresses = AddressesIn(map_);
  const auto self =
      static_cast<uint32_t>(std::ranges::find(addresses, options_.address) - addresses.begin());
  const auto mode = schedule_.Due(/*drains=*/self >= map_.nodes.size(), SteadyClock().Now());
  const bool is_ready =
      self < addresses.size() && (server_.disk() == nullptr || server_.disk()->was_read());
  if (!mode.has_value() || !is_ready || !FetchTombstones()) return;
  Pass pass = {.server = server_, .map = map_, .mode = *mode, .self = self};
  for (const std::string& address : addresses) {
    pass.nodes.push_back({address});
    if (address == options_.address) continue;
    const Peer& peer = peers_.at(address);
    pass.nodes.back().peer = peer.link.get();
    if (!peer.problem.empty()) pass.Fail(pass.nodes.size() - 1, peer.problem);
  }
  bool goes_on = true;
  pass.proceed = [&, sent_before = numbers().sent_bytes](TimeUs pause) {
    goes_on = goes_on && wait_(pause) && (SteadyClock().Now() < fetch_at_ || FetchTombstones());
    MutexLock lock(mutex_);
    numbers_.sent_bytes = sent_before + pass.sent_bytes;
    numbers_.unvisited_blocks = pass.unvisited_blocks;
    return goes_on;
  };
  // Before this node deletes a value, the others must drop earlier ones that would pass for copies.
  if (pass.drains() || *mode == Pass::Mode::kTrim) HandOverTombstones(pass);
  PassOverBlocks(pass);
  if (!pass.proceed(0)) return;
  if (pass.drains() && pass.problem.empty()) TellOfDrain(pass);
  schedule_.NotePass(
      *mode,
      {pass.blocks.unsettled, pass.sent_bytes > 0, pass.blocks.surplus > 0, !pass.problem.empty()},
      SteadyClock().Now());
  Publish(pass);
}

void Mover::Publish(const Pass& pass) {
  if (pass.problem.empty() != numbers().problem.empty()) {
    options_.log(pass.problem.empty() ? "copying between nodes works again"
                                      : "copying waits for " + pass.problem);
  }
  MutexLock lock(mutex_);
  numbers_.settled_epoch = schedule_.settled() ? map_.epoch : 0;
  numbers_.blocks = pass.blocks;
  numbers_.problem = pass.problem;
}

}  // namespace kvasir
