#include <algorithm>
#include <span>
#include <utility>

#include "store/records/node_notes.h"
#include "store/records/record_commands.h"
#include "store/repair/pass.h"

namespace kvasir {
namespace {

constexpr int64_t kRecordsAtOnce = 64;

// [record] What the nodes hold; no states if one of them knows that the text was erased.
std::vector<CopyFacts> AskForRecords(Pass& pass, const std::vector<Record>& records) {
  std::vector<CopyFacts> facts;
  std::vector<RespPeer::Call> calls;
  std::vector<std::pair<size_t, size_t>> asked;
  for (size_t i = 0; i < records.size(); ++i) {
    // Servers ask every node for a response, so it need not move to a node that joins. The texts
    // of a conversation share their expiry, and so get the same order of nodes.
    facts.push_back(pass.FactsOf(DigestOf(std::as_bytes(std::span(&records[i].expires_at, 1))),
                                 /*stays=*/true));
    for (size_t node = 0; node < pass.nodes.size(); ++node) {
      if (pass.nodes[node].peer == nullptr) continue;
      calls.push_back({pass.nodes[node].peer, {"REC.HAS", records[i].Encode()}});
      asked.emplace_back(i, node);
    }
  }
  RespPeer::Run(calls);
  for (size_t i = 0; i < calls.size(); ++i) {
    const auto [record, node] = asked[i];
    std::vector<CopyState>& states = facts[record].states;
    if (calls[i].failed()) {
      pass.Fail(node, calls[i].reply.text);
    } else if (const std::optional<Record> tombstone = Record::Decode(calls[i].reply.text)) {
      pass.server.WithRecords(
          [&](RecordService& own) { own.table().Merge(*tombstone).IgnoreError(); });
      states.clear();
    } else if (!states.empty()) {
      states[node] = calls[i].reply.number == 1 ? CopyState::kHeld : CopyState::kRoom;
    }
  }
  return facts;
}

// Returns the node's new state. It replies only when the record is on its disk.
CopyState SendRecord(Pass& pass, uint32_t node, const Record& record) {
  RespPeer* const peer = pass.nodes[node].peer;
  if (peer == nullptr) return CopyState::kUnknown;
  // A copy must not displace what may be the only copy of another response.
  if (!record.is_tombstone()) {
    const StatusOr<RespReply> room = peer->Ask({"REC.ROOM", record.name});
    if (room.ok() && room->number < RecordTable::kRowBytes + std::ssize(record.sealed))
      return CopyState::kFull;
  }
  const Status status = MergeRecordAt(*peer, record, UnixTimeUs()).status();
  if (status.ok()) {
    pass.sent_bytes += record.sealed.size();
    return CopyState::kWriting;  // The next pass sees whether later ones have displaced it.
  }
  pass.was_refused |= !record.is_tombstone();
  // A drain must not end before every node has the tombstones.
  if (!(record.is_tombstone() && pass.drains()) && absl::IsFailedPrecondition(status))
    return CopyState::kFull;
  pass.Fail(node, std::string(MessageOf(status)));
  return CopyState::kUnknown;
}

void SendText(Pass& pass, const std::string& name, CopyFacts facts) {
  StatusOr<std::vector<Record>> texts;
  bool is_corrupt = false;
  pass.server.WithRecords([&](RecordService& own) {
    texts = own.table().Find({{name}, {}});
    if (own.Withholds(name))
      texts = Internal("it has yet to learn what was erased while it was away");
    is_corrupt = texts.ok() && !texts->empty() && !own.Verify(texts->front());
  });
  if (!texts.ok()) return pass.Fail(pass.self, std::string(MessageOf(texts.status())));
  if (texts->empty()) return;
  if (is_corrupt) {  // The holder of a sound copy replaces it. Without one, it shows as lacking.
    pass.responses.lacking += std::ranges::count(facts.states, CopyState::kHeld) == 1 ? 1U : 0U;
    return;
  }
  if (pass.is_overdue) std::ranges::replace(facts.states, CopyState::kUnknown, CopyState::kFull);
  CopyPlan plan = PlanCopies(facts);
  for (const bool sends = pass.Sends(plan); sends && !plan.targets.empty();
       plan = PlanCopies(facts)) {
    facts.states[plan.targets[0]] = SendRecord(pass, plan.targets[0], texts->front());
  }
  plan.lacks_copy = plan.holder_count < facts.copies;
  pass.has_all_copies &= !plan.lacks_copy;
  pass.responses.Add(plan);
}

void SendTombstone(Pass& pass, const Record& tombstone, const CopyFacts& facts) {
  for (const uint32_t node : facts.order) {
    if (facts.states[node] == CopyState::kRoom) SendRecord(pass, node, tombstone);
  }
}

}  // namespace

void PassOverRecords(Pass& pass, int64_t* cursor) {
  do {
    StatusOr<std::vector<Record>> records;
    pass.server.WithRecords(
        [&](RecordService& own) { records = own.table().List("", kRecordsAtOnce, cursor); });
    if (!records.ok()) return pass.Fail(pass.self, std::string(MessageOf(records.status())));
    // The other nodes would refuse a malformed header, and the pass would never end.
    std::erase_if(*records, [now = UnixTimeUs()](const Record& each) {
      return each.expires_at <= now || !Record::Decode(each.Encode()).has_value();
    });
    const std::vector<CopyFacts> facts = AskForRecords(pass, *records);
    for (size_t i = 0; i < facts.size(); ++i) {
      const Record& record = (*records)[i];
      if (facts[i].states.empty()) continue;
      if (record.is_tombstone()) {
        SendTombstone(pass, record, facts[i]);
      } else {
        SendText(pass, record.name, facts[i]);
      }
    }
  } while (*cursor != 0 && pass.proceed(0));
}

void LeaveNote(Pass& pass) {
  const bool is_replicated =
      pass.has_all_copies && pass.map.copies > 1 && pass.map.nodes.size() >= pass.map.copies;
  if (!pass.problem.empty() || !(pass.drains() ? pass.responses.stranded == 0 : is_replicated))
    return;
  const Record note = RecordOfNote(pass.drains() ? NodeNote::kDrained : NodeNote::kReplicated,
                                   pass.nodes[pass.self].address, pass.map.epoch, UnixTimeUs());
  for (uint32_t node = 0; node < pass.map.nodes.size(); ++node) SendRecord(pass, node, note);
}

}  // namespace kvasir
