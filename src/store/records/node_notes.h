// Notes by which a storage node says that it will not be missed (docs/dev/REPAIR.md).
//
// A note is a tombstone that covers nothing, so nodes of any release keep it and pass it on. Its stamp
// is the epoch of the map for which it holds. Thread: pure functions.
#ifndef KVASIR_STORE_RECORDS_NODE_NOTES_H_
#define KVASIR_STORE_RECORDS_NODE_NOTES_H_

#include <span>
#include <string>

#include "kv/block_hash.h"
#include "store/records/record.h"

namespace kvasir {

enum class NodeNote : char {
  kDrained = 'd',     // The node has handed everything over.
  kReplicated = 'r',  // Each of its texts has all its copies.
};

inline std::string NameOfNote(NodeNote note, const std::string& address) {
  const std::string text = static_cast<char>(note) + address;
  return ToHex(DigestOf(std::as_bytes(std::span(text)))).substr(0, kRecordNameDigits);
}

inline Record RecordOfNote(NodeNote note, const std::string& address, uint64_t epoch, TimeUs now) {
  const std::string owner(kRecordNameDigits, '0');
  return {NameOfNote(note, address), owner, owner, owner, static_cast<TimeUs>(epoch),
          now + kTombstoneLifeUs};
}

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_NODE_NOTES_H_
