#include "store/records/remote_records.h"

#include <algorithm>
#include <optional>
#include <set>
#include <span>

#include "store/records/node_notes.h"

namespace kvasir {

void RemoteRecords::Member::NoteRead(const Record& record) {
  constexpr size_t kMaxExpiries = 1 << 14;
  if (record.is_tombstone() || peer->is_node()) return;
  if (expiries.size() == kMaxExpiries) expiries.clear();
  expiries[record.name] = record.expires_at;
}

// Returns a failure if the map is empty.
std::vector<UnconfirmedDrop> RemoteRecords::FollowMap(TimeUs now) {
  map_ = options_.map();
  std::set<std::string> named;
  const auto add = [&](const std::string& address) {
    named.insert(address);
    if (members_.contains(address)) return true;
    const StatusOr<Url> url = ParseStoreUrl(options_.url_of(address));
    if (url.ok()) members_[address] = {options_.open_peer(*url, options_.access), kNever};
    return url.ok();
  };
  for (auto* nodes : {&map_.nodes, &map_.previous, &map_.leaving})
    std::erase_if(*nodes, [&](const StoreMap::Node& node) { return !add(node.address); });
  for (const auto& [address, term] : map_.terms) {
    if (term.IsAwaited(now)) add(address);
    if (term.last_epoch == 0 || !members_.contains(address)) continue;
    Member& member = members_[address];
    member.last_epoch = term.last_epoch;
    // A time far in the future comes from a wrong clock.
    if (term.gone_at < now + kAwaitNodeUs) member.missed_until = term.gone_at + kAwaitNodeUs;
  }
  // Without a term, the time counts from when this process notices the absence.
  for (auto& [address, member] : members_)
    member.missed_until = std::min(member.missed_until, now + kAwaitNodeUs);
  for (const StoreMap::Node& node : map_.leaving)
    members_[node.address].missed_until = now + kAwaitNodeUs;
  for (const StoreMap::Node& node : map_.nodes) {
    members_[node.address].missed_until = kNever;
    members_[node.address].last_epoch = map_.epoch;
  }
  std::erase_if(members_, [&](const auto& each) {
    return each.second.missed_until <= now && !named.contains(each.first);
  });
  if (map_.nodes.empty()) return {{options_.name, "no store is known"}};
  return {};
}

RemoteRecords::Found RemoteRecords::Find(const RecordQuery& query, TimeUs now) {
  Found found;
  found.failures = FollowMap(now);
  std::vector<std::string> names = query.texts;
  names.insert(names.end(), query.tombstones.begin(), query.tombstones.end());
  const size_t wanted_count = names.size();
  for (const auto& [address, member] : members_) {
    if (!has_etcd_ || member.is_in_force() || member.missed_until <= now) continue;
    for (const NodeNote note : {NodeNote::kDrained, NodeNote::kReplicated})
      names.push_back(NameOfNote(note, address));
  }
  std::vector<RespPeer::Call> calls;
  calls.reserve(members_.size() * (names.size() + 1));
  for (const auto& [address, member] : members_) {
    for (size_t i = 0; i < names.size(); ++i)
      calls.push_back(FindRecordCall(*member.peer, names[i], i >= query.texts.size()));
    if (has_etcd_ && member.peer->is_node())
      calls.push_back({member.peer.get(), {"REC.EPOCH", "0"}});
  }
  RespPeer::Run(calls);

  std::vector<Record> notes;
  std::map<std::string, std::string> errors;  // By address.
  auto call = calls.begin();
  for (auto& [address, member] : members_) {
    bool takes_texts = member.is_in_force();
    for (size_t i = 0; call != calls.end() && call->peer == member.peer.get(); ++i, ++call) {
      if (call->failed()) {
        takes_texts &= i == names.size();
        errors[address] = call->reply.text;
      } else if (i == names.size()) {
        // A former member's address may belong to another cluster by now.
        if (member.is_in_force())
          nodes_epoch_ = std::max(nodes_epoch_, static_cast<uint64_t>(call->reply.number));
      } else if (call->reply.type != RespReply::Type::kNothing) {
        std::optional<Record> record = Record::Decode(std::exchange(call->reply.text, {}));
        // An unreadable header counts like any other corrupt text.
        if (i < query.texts.size() && (!record.has_value() || record->name != names[i]))
          record = {names[i], "", "", "", 0, now + 1, "?"};
        if (!record.has_value()) continue;
        member.NoteRead(*record);
        (i < wanted_count ? found.records : notes).push_back(*std::move(record));
        found.holders.resize(found.records.size(), address);
      }
    }
    if (takes_texts && found.possible_copies < map_.copies) ++found.possible_copies;
  }
  ReadNotes(notes);
  if (has_old_map())
    found.failures.push_back({options_.name, "this server's cluster map is out of date"});
  problem_ = found.failures.empty() ? "" : found.failures.front().reason;
  for (const auto& [address, error] : errors) {
    // A node that withholds a text has it, whatever its note says.
    if (members_[address].IsMissed(now) || error.starts_with("TRYAGAIN"))
      found.failures.push_back({address, error});
    if (members_[address].is_in_force()) problem_ = fmt::format("{}: {}", address, error);
  }
  return found;
}

void RemoteRecords::ReadNotes(const std::vector<Record>& records) {
  std::map<std::string, uint64_t> epochs;
  for (const Record& note : records)
    epochs[note.name] = std::max(epochs[note.name], static_cast<uint64_t>(note.stamp));
  std::map<uint64_t, uint32_t>
      leaver_counts;  // Nodes that leave together may have all copies of a text.
  for (const auto& [address, term] : map_.terms) ++leaver_counts[term.last_epoch];
  for (auto& [address, member] : members_) {
    const uint64_t last = member.last_epoch;
    member.has_note = !member.is_in_force() &&
                      (epochs[NameOfNote(NodeNote::kDrained, address)] > last ||
                       (map_.terms.contains(address) && leaver_counts[last] < map_.copies &&
                        epochs[NameOfNote(NodeNote::kReplicated, address)] == last));
  }
}

std::map<std::string, std::string> RemoteRecords::CheckMembers(TimeUs now) {
  FollowMap(now);
  std::map<std::string, std::string> errors;
  std::string refusal;
  for (const StoreMap::Node& node : map_.nodes) {
    const Status status = CheckKeepsTexts(*members_[node.address].peer);
    has_verdict_ |= status.ok() || absl::IsFailedPrecondition(status);
    if (!status.ok()) errors[node.address] = MessageOf(status);
    if (absl::IsFailedPrecondition(status))
      refusal = fmt::format("{} could lose them: {}", node.address, MessageOf(status));
  }
  // A member that is down may be the one that has refused.
  if (!refusal.empty() || (errors.empty() && !map_.nodes.empty())) refusal_ = refusal;
  return errors;
}

RemoteRecords::Merged RemoteRecords::Store(const Record& text,
                                           const std::vector<std::string>& preferred, TimeUs now) {
  Merged merged;
  merged.failures = FollowMap(now);
  if (!merged.failures.empty()) return merged;
  const std::map<std::string, std::string> errors = CheckMembers(now);
  if (!refusal_.empty()) return merged;
  const Placement placement(map_.partitioner, map_.nodes);
  std::vector<uint32_t> owners =
      placement.Owners(DigestOf(std::as_bytes(std::span(text.name))), UINT32_MAX);
  std::ranges::stable_partition(owners, [&](uint32_t node) {
    return std::ranges::count(preferred, map_.nodes[node].address) > 0;
  });
  SpreadOverZones(placement.zones(), &owners);
  for (size_t i = 0; i < owners.size() && !merged.complete; ++i) {
    const std::string& address = map_.nodes[owners[i]].address;
    const Status status = errors.contains(address)
                              ? Internal("{}", errors.at(address))
                              : MergeRecordAt(*members_[address].peer, text, now).status();
    if (!status.ok()) merged.failures.push_back({address, std::string(MessageOf(status))});
    merged.copies += status.ok() ? 1U : 0U;
    merged.complete = merged.copies == std::min<size_t>(map_.copies, owners.size());
  }
  merged.complete &= !has_old_map();
  if (merged.complete) erasure_problem_.clear();
  return merged;
}

// If it fails, the next read or audit tries again.
void RemoteRecords::Replace(const Record& text, const std::string& address, TimeUs now) {
  if (members_.contains(address))
    MergeRecordAt(*members_[address].peer, text, now, /*replaces=*/true).IgnoreError();
}

std::vector<UnconfirmedDrop> RemoteRecords::Renew(const std::vector<std::string>& names,
                                                  TimeUs expires_at, TimeUs now) {
  std::vector<UnconfirmedDrop> failures = FollowMap(now);
  for (const auto& [address, member] : members_) {
    std::vector<std::string> due;
    for (const std::string& name : names) {
      const auto known = member.expiries.find(name);
      if (known == member.expiries.end() || known->second < expires_at) due.push_back(name);
    }
    const Status status = RenewRecordsAt(*member.peer, due, expires_at, now);
    if (!status.ok() && member.IsMissed(now))
      failures.push_back({address, std::string(MessageOf(status))});
  }
  if (has_old_map()) failures.push_back({options_.name, problem_});
  return failures;
}

bool RemoteRecords::Deliver(const Record& tombstone, TimeUs now, Delivery* delivery) {
  Merged& merged = delivery->result;
  merged.failures = FollowMap(now);
  bool has_more = false;
  for (const auto& [address, member] : members_)
    has_more |= delivery->sweeps[address].Step(*member.peer, tombstone, now);
  if (has_more) return true;
  // The nodes tell their epoch after they have the tombstone. So a node that is joining either fetches
  // it from them, or shows that this map is out of date.
  if (has_etcd_) merged.failures = Find({}, now).failures;
  std::erase_if(merged.failures, [&](const UnconfirmedDrop& failure) {
    const auto member = members_.find(failure.address);
    return member != members_.end() &&
           (!member->second.is_in_force() || (delivery->sweeps.contains(failure.address) &&
                                              !delivery->sweeps[failure.address].status().ok()));
  });
  merged.complete = merged.failures.empty();
  for (const auto& [address, member] : members_) {
    if (!delivery->sweeps.contains(address)) return true;  // It has just joined.
    const RemoteSweep& sweep = delivery->sweeps[address];
    const Status& status = sweep.status();
    merged.survivor = std::max(merged.survivor, sweep.survivor());
    if (status.ok() || (absl::IsAborted(status) && !member.is_in_force())) continue;
    merged.complete &= !member.IsMissed(now);
    if (member.is_in_force()) merged.failures.push_back({address, std::string(MessageOf(status))});
  }
  erasure_problem_.clear();
  for (const UnconfirmedDrop& failure : merged.failures)
    erasure_problem_ = fmt::format("{}: {}", failure.address, failure.reason);
  return false;
}

std::string RemoteRecords::FindProblem(TimeUs now) {
  FollowMap(now);
  if (!problem_.empty()) Find({{}, {std::string(kRecordNameDigits, '0')}}, now);
  const std::string problem = problem_.empty() ? options_.map_problem() : problem_;
  return problem.empty() ? erasure_problem_ : problem;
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
