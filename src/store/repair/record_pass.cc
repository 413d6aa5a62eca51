#include <span>
#include <utility>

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
    // Servers ask every node for a response, so it need not move to a node that joins.
    facts.push_back(
        pass.FactsOf(DigestOf(std::as_bytes(std::span(records[i].name))), /*stays=*/true));
    for (size_t node = 0; node < pass.nodes.size(); ++node) {
      if (pass.nodes[node].is_old) {
        facts[i].states[node] = CopyState::kFull;
      } else if (pass.nodes[node].peer != nullptr) {
        calls.push_back({pass.nodes[node].peer, {"REC.HAS", records[i].Encode()}});
        asked.emplace_back(i, node);
      }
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
  if (MessageOf(status).starts_with("ERR")) return CopyState::kFull;
  pass.Fail(node, std::string(MessageOf(status)));
  return CopyState::kUnknown;
}

void SendText(Pass& pass, const std::string& name, CopyFacts facts) {
  CopyPlan plan = PlanCopies(facts);
  if (pass.Sends(plan) && !plan.targets.empty()) {
    std::vector<Record> texts;
    pass.server.WithRecords([&](RecordService& own) {
      texts = own.table().Find({{name}, {}}).value_or(texts);
    });
    for (; !texts.empty() && !plan.targets.empty(); plan = PlanCopies(facts)) {
      facts.states[plan.targets[0]] = SendRecord(pass, plan.targets[0], texts[0]);
    }
  }
  plan.lacks_copy = plan.holder_count < facts.copies;
  pass.responses.Add(plan);
}

void SendTombstone(Pass& pass, const Record& tombstone, const CopyFacts& facts) {
  for (const uint32_t node : facts.order) {
    if (facts.states[node] == CopyState::kRoom) SendRecord(pass, node, tombstone);
  }
}

}  // namespace

void PassOverRecords(Pass& pass) {
  int64_t cursor = 0;
  do {
    StatusOr<std::vector<Record>> records;
    pass.server.WithRecords(
        [&](RecordService& own) { records = own.table().List("", kRecordsAtOnce, &cursor); });
    if (!records.ok()) return pass.Fail(pass.self, std::string(MessageOf(records.status())));
    std::erase_if(*records,
                  [now = UnixTimeUs()](const Record& each) { return each.expires_at <= now; });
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
  } while (cursor != 0 && pass.proceed(0));
}

}  // namespace kvasir
