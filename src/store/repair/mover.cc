#include "store/repair/mover.h"

#include <algorithm>
#include <utility>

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

void Mover::Turn() {
  if (SteadyClock().Now() >= fetch_at_) FetchTombstones();
  PassIfDue();
}

void Mover::Adopt(StoreMap map) {
  map_ = std::move(map);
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

// False if a node has restarted or answers again.
bool Mover::FetchTombstones() {
  bool same = true;
  for (auto& [address, peer] : peers_) {
    if (!wait_(0)) break;
    const std::string start = peer.start;
    const bool had_failed = !peer.problem.empty();
    FetchTombstonesOf(peer);
    same &= peer.start == start && !(had_failed && peer.problem.empty());
  }
  fetch_at_ = SteadyClock().Now() + kFetchTombstonesUs;
  if (same) return true;
  schedule_.NoteChange(SteadyClock().Now());
  MutexLock lock(mutex_);
  numbers_.settled_epoch = 0;
  return false;
}

void Mover::FetchTombstonesOf(Peer& peer) {
  for (bool more = true; more && wait_(0);) {
    const StatusOr<RespReply> reply = peer.link->Ask({"KV.TOMBSTONES", peer.start, peer.cursor});
    peer.is_old = MessageOf(reply.status()).starts_with("ERR unknown command");
    peer.problem = peer.is_old ? "" : MessageOf(reply.status());
    if (!reply.ok() || reply->elements.size() < 2) return;
    peer.start = reply->elements[0].text;
    peer.cursor = reply->elements[1].text;
    for (const RespReply& element : std::span(reply->elements).subspan(2)) {
      if (const std::optional<Tombstone> tombstone = Tombstone::Parse(element.text)) {
        server_.WithBlocks([&](NodeBlocks& blocks) { blocks.Bury(*tombstone); });
      }
    }
    more = reply->elements.size() > 2;
  }
}

// A drained node may be stopped before the others have fetched them.
void Mover::HandOverTombstones(Pass& pass) {
  uint64_t cursor = 0;
  std::vector<std::string> texts;
  do {
    server_.WithBlocks([&](NodeBlocks& blocks) { texts = blocks.tombstones().After(&cursor); });
    for (size_t node = 0; node < map_.nodes.size() && !texts.empty(); ++node) {
      if (pass.nodes[node].peer == nullptr || pass.nodes[node].is_old) continue;
      std::vector<RespPeer::Call> calls;
      calls.reserve(texts.size());
      for (const std::string& text : texts)
        calls.push_back({pass.nodes[node].peer, {"KV.BURY", text}});
      RespPeer::Run(calls);
      if (calls.back().failed()) pass.Fail(node, calls.back().reply.text);
    }
  } while (!texts.empty() && pass.proceed(0));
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
    pass.nodes.back() = {address, peer.link.get(), peer.is_old};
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
  if (pass.drains()) HandOverTombstones(pass);
  PassOverRecords(pass);
  PassOverBlocks(pass);
  if (!pass.proceed(0)) return;
  schedule_.NotePass(*mode,
                     {pass.blocks.unsettled + pass.responses.unsettled, pass.sent_bytes > 0,
                      pass.blocks.surplus > 0, !pass.problem.empty()},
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
  numbers_.responses = pass.responses;
  numbers_.problem = pass.problem;
}

}  // namespace kvasir
