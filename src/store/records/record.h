// Record: a text that cannot be recomputed, such as a stored response, or a tombstone for such texts.
//
// Only its expiry changes, and only to a later one. A tombstone wins over the texts that it covers. So
// records can be imported in any order (docs/dev/RECORDS.md).
// Thread: values and pure functions.
#ifndef KVASIR_STORE_RECORDS_RECORD_H_
#define KVASIR_STORE_RECORDS_RECORD_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/unix_time.h"

namespace kvasir {

inline constexpr size_t kRecordNameDigits = 32;
inline constexpr size_t kMaxRecordBytes = size_t{64} << 20;  // Encoded.
inline constexpr TimeUs kRecordLifeUs = TimeUs{30} * 86'400 * 1'000'000;
// The extra day covers clock skew, and a renewal that overlaps the erasure.
inline constexpr TimeUs kTombstoneLifeUs = kRecordLifeUs + TimeUs{86'400} * 1'000'000;

struct Record {
  // Four names from RecordCodec::Name. A tombstone has one of the TombstoneNames of its texts.
  std::string name;
  std::string scope;    // An API key with one cache salt.
  std::string owner;    // An API key, or one of a router's clients within it.
  std::string account;  // An API key.
  TimeUs stamp = 0;     // Unix time, like the next; it orders texts and clears.
  TimeUs expires_at = 0;
  std::string sealed = {};  // Empty in a tombstone.
  std::string model =
      {};  // A fifth name: the model that wrote the text. Empty in a clear of all models.

  bool is_tombstone() const { return sealed.empty(); }
  // Notes are tombstones that cover nothing, such as that of a drained node.
  bool is_note() const { return scope == account; }
  // The names of the clears that cover it: scope, owner, and then both limited to its model.
  std::vector<std::string> ClearNames() const;
  // Its own name, followed by ClearNames.
  std::vector<std::string> TombstoneNames() const;
  // The scope or owner whose texts a tombstone clears; empty if it deletes one text.
  std::string cleared() const;
  bool Covers(const Record& text) const;  // REQUIRES: is_tombstone().

  std::string Encode() const;
  static std::optional<Record> Decode(std::string_view bytes);  // nullopt: malformed.
};

using RecordsByName = std::map<std::string, Record>;

// Adds the tombstone, unless `tombstones` has a later one of its name.
void KeepLatest(const Record& tombstone, RecordsByName* tombstones);
bool IsErased(const Record& text, const RecordsByName& tombstones);

// The names of the records to look for.
struct RecordQuery {
  std::vector<std::string> texts;
  std::vector<std::string> tombstones;
};

// Reads the decimal digits of a Unix time; nullopt for anything else.
std::optional<TimeUs> ParseRecordTime(std::string_view digits);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_H_
