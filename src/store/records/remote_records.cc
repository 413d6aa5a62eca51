#include "store/records/remote_records.h"

#include <algorithm>
#include <optional>
#include <span>

#include "store/records/record_commands.h"

namespace kvasir {

// Returns a failure if the map is empty.
std::vector<UnconfirmedDrop> RemoteRecords::FollowMap(TimeUs now) {
  constexpr TimeUs kMissedUs = 600'000'000;
  map_ = options_.map();
  const auto cannot_be_used = [this](const StoreMap::Node& node) {
    if (members_.contains(node.address)) return false;
    const StatusOr<Url> url = ParseStoreUrl(options_.url_of(node.address));
    if (url.ok()) members_[node.address] = {options_.open_peer(*url, options_.access), kNever};
    return !url.ok();
  };
  for (auto* nodes : {&map_.nodes, &map_.previous, &map_.leaving})
    std::erase_if(*nodes, cannot_be_used);
  for (auto& [address, member] : members_)
    member.missed_until = std::min(member.missed_until, now + kMissedUs);
  for (const StoreMap::Node& node : map_.nodes) members_[node.address].missed_until = kNever;
  std::erase_if(members_, [&](const auto& each) {
    return each.second.missed_until <= now &&
           std::ranges::count(map_.previous, each.first, &StoreMap::Node::address) == 0 &&
           std::ranges::count(map_.leaving, each.first, &StoreMap::Node::address) == 0;
  });
  if (map_.nodes.empty()) return {{options_.name, "no store is known"}};
  return {};
}

RemoteRecords::Found RemoteRecords::Find(const RecordQuery& query, TimeUs now) {
  Found found;
  found.failures = FollowMap(now);
  std::vector<RespPeer::Call> calls;
  for (const auto& [address, member] : members_) {
    for (const std::string& name : query.texts)
      calls.push_back(FindRecordCall(*member.peer, name, /*is_tombstone=*/false));
    for (const std::string& name : query.tombstones)
      calls.push_back(FindRecordCall(*member.peer, name, /*is_tombstone=*/true));
  }
  RespPeer::Run(calls);
  auto call = calls.begin();
  for (const auto& [address, member] : members_) {
    const RespPeer::Call* failed = nullptr;
    for (; call != calls.end() && call->peer == member.peer.get(); ++call) {
      if (call->failed()) {
        failed = &*call;
      } else if (std::optional<Record> record =
                     Record::Decode(std::exchange(call->reply.text, {}))) {
        found.records.push_back(*std::move(record));
      }
    }
    if (failed == nullptr) {
      if (member.missed_until == kNever && found.possible_copies < map_.copies)
        ++found.possible_copies;
    } else if (now < member.missed_until && !IsFromOldNode(*failed)) {
      found.failures.push_back({address, failed->reply.text});
    }
  }
  return found;
}

RemoteRecords::Merged RemoteRecords::Merge(const Record& record, TimeUs now) {
  Merged merged;
  merged.failures = FollowMap(now);
  if (!merged.failures.empty()) return merged;
  const auto send = [&](const std::string& address, const Member& member) {
    const StatusOr<TimeUs> survivor = MergeRecordAt(*member.peer, record, now);
    merged.survivor = std::max(merged.survivor, survivor.value_or(0));
    if (survivor.ok()) ++merged.copies;
    if (survivor.ok() || (record.is_tombstone() && absl::IsUnimplemented(survivor.status())))
      return true;
    if (member.missed_until == kNever)
      merged.failures.push_back({address, std::string(MessageOf(survivor.status()))});
    return member.missed_until <= now;
  };
  if (record.is_tombstone()) {
    merged.complete = true;
    for (const auto& [address, member] : members_) merged.complete &= send(address, member);
    return merged;
  }
  const std::vector<uint32_t> owners = Placement(map_.partitioner, map_.nodes)
                                           .Owners(DigestOf(std::as_bytes(std::span(record.name))),
                                                   static_cast<uint32_t>(map_.nodes.size()));
  for (size_t i = 0; i < owners.size() && !merged.complete; ++i) {
    const std::string& address = map_.nodes[owners[i]].address;
    send(address, members_[address]);
    merged.complete = merged.copies == std::min<size_t>(map_.copies, owners.size());
  }
  return merged;
}

bool RemoteRecords::IsEmpty(TimeUs now) {
  if (!FollowMap(now).empty()) return false;
  for (const auto& [address, member] : members_) {
    const StatusOr<std::vector<ServerAddress>> masters = member.peer->Masters();
    if (!masters.ok()) return false;
    for (const ServerAddress& master : *masters) {
      const StatusOr<RespReply> keys = member.peer->Ask({"DBSIZE"}, master);
      if (!keys.ok() || keys->number != 0) return false;
    }
  }
  return true;
}

}  // namespace kvasir
