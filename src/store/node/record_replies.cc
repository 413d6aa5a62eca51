#include "store/node/record_replies.h"

#include <algorithm>
#include <optional>
#include <span>

#include "store/node/node_commands.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

BlockHash DigestOfText(const std::string& text) { return DigestOf(std::as_bytes(std::span(text))); }

std::string NameOfDrainNote(const std::string& address) {
  return ToHex(DigestOfText("d" + address)).substr(0, kRecordNameDigits);
}

// A node keeps a note as the tombstone of a block that does not exist, with the epoch as its time. So
// notes are saved and exchanged as tombstones are.
NodeKey KeyOfNote(const std::string& name) { return {DigestOfText(name), DigestOfText(name)}; }

std::string MergeRecord(NodeBlocks& blocks, const std::optional<Record>& record) {
  if (record.has_value() && record->is_note())
    return blocks.Bury({KeyOfNote(record->name), record->stamp}) ? ":0\r\n" : kRespDiskFails;
  // The sender keeps a refused erasure, where the import finds it.
  if (record.has_value() && record->is_tombstone() && !blocks.has_old_responses()) return ":0\r\n";
  return "-ERR this node keeps only KV; upgrade the sender, and see `kvasir import`\r\n";
}

}  // namespace

std::string ReplyAboutRecords(NodeBlocks& blocks, std::string_view command,
                              const std::string& argument) {
  const NodeStanding& standing = blocks.standing();
  const std::optional<Record> record = Record::Decode(argument);
  if (command == "REC.TOMBSTONES")
    return EncodeRespCommand(
        {"0", std::to_string(standing.epoch), std::to_string(standing.last_current_epoch)});
  if (command == "REC.MERGE") return MergeRecord(blocks, record);
  if (command == "REC.EPOCH") return fmt::format(":{}\r\n", standing.epoch);
  if (command == "REC.ROOM") return fmt::format(":{}\r\n", kNoRoomForRecords);
  // It needs no tombstone, and lacks every text.
  if (command == "REC.HAS")
    return record.has_value() && record->is_tombstone() ? ":1\r\n" : ":0\r\n";
  return kRespNil;
}

std::string NoteOfDrain(const std::string& address, uint64_t epoch) {
  const std::string zeros(kRecordNameDigits, '0');
  const Record note = {
      NameOfDrainNote(address),       zeros, zeros, zeros, static_cast<TimeUs>(epoch),
      UnixTimeUs() + kTombstoneLifeUs};
  return note.Encode();
}

uint64_t DrainedEpoch(const NodeBlocks& blocks, const std::string& address) {
  const TimeUs epoch = blocks.tombstones().TimeOf(KeyOfNote(NameOfDrainNote(address)));
  return static_cast<uint64_t>(std::max<TimeUs>(epoch, 0));
}

}  // namespace kvasir
