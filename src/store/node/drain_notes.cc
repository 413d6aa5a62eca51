#include "store/node/drain_notes.h"

#include <algorithm>
#include <span>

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

}  // namespace

std::string NoteOfDrain(const std::string& address, uint64_t epoch) {
  const std::string zeros(kRecordNameDigits, '0');
  const Record note = {
      NameOfDrainNote(address),       zeros, zeros, zeros, static_cast<TimeUs>(epoch),
      UnixTimeUs() + kTombstoneLifeUs};
  return note.Encode();
}

std::optional<Tombstone> TombstoneOfDrainNote(std::string_view note) {
  const std::optional<Record> record = Record::Decode(note);
  if (!record.has_value() || !record->is_note()) return std::nullopt;
  return Tombstone{KeyOfNote(record->name), record->stamp};
}

uint64_t DrainedEpoch(const NodeBlocks& blocks, const std::string& address) {
  const TimeUs epoch = blocks.tombstones().TimeOf(KeyOfNote(NameOfDrainNote(address)));
  return static_cast<uint64_t>(std::max<TimeUs>(epoch, 0));
}

}  // namespace kvasir
