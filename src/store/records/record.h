// Record: one row of the database of stored responses. It is either a *text*, which is the content
// of one response, or a *tombstone*, which records an erasure. There are two kinds of erasure:
//
//   deletion  covers one text. Its tombstone has the name of that text.
//   clear     covers the texts of a scope or an owner that were stored up to its stamp, in one
//             model or in all. Its tombstone has one of the ClearNames of those texts.
//
// Only a record's expiry changes, and only to a later one. A tombstone wins over the texts that it
// covers. So records can be imported in any order (docs/dev/RECORDS.md).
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
// A text is kept for 30 days after its last use.
inline constexpr TimeUs kRecordLifeUs = TimeUs{30} * 86'400 * 1'000'000;
// A tombstone must outlive the texts that it covers. The extra day allows for clock skew, and for a
// renewal that overlaps the erasure.
inline constexpr TimeUs kTombstoneLifeUs = kRecordLifeUs + TimeUs{86'400} * 1'000'000;

struct Record {
  // These four and `model` are hashes from RecordCodec::Name, of kRecordNameDigits hexadecimal
  // digits. RecordRequest (record_keeper.h) explains scopes, owners and accounts.
  std::string name;       // The record's key. For a text, it is the hash of its scope and its id.
  std::string scope;      // The API key and cache salt with which the text can be found.
  std::string owner;      // The client that stored it, among those that share the API key.
  std::string account;    // The API key, whose share of the quota it uses.
  TimeUs stamp = 0;       // When the text was stored or the erasure was ordered, in Unix time.
  TimeUs expires_at = 0;  // Unix time.
  // The content, with a checksum or encrypted (RecordCodec::Seal). Empty in a tombstone.
  std::string sealed = {};
  // The model that wrote the text. Empty in a clear of all models.
  std::string model = {};

  bool is_tombstone() const { return sealed.empty(); }
  // A *note* is a message between storage nodes in the form of a tombstone, such as "this node was
  // drained". It erases nothing. In any other record, `scope` and `account` differ, because they
  // are hashed as different kinds.
  bool is_note() const { return scope == account; }
  // The names of the clears that would cover this text, in the order: scope, owner, scope in its
  // model, owner in its model. A record without a model has only the first two.
  std::vector<std::string> ClearNames() const;
  // The names of all tombstones that would cover it: its own name, followed by ClearNames.
  std::vector<std::string> TombstoneNames() const;
  // The scope or owner whose texts a tombstone clears; empty if it deletes one text.
  std::string cleared() const;
  // Whether this tombstone erases `text`. A deletion does so whatever their stamps are.
  // REQUIRES: is_tombstone().
  bool Covers(const Record& text) const;

  std::string Encode() const;  // One line with all other fields, followed by `sealed`.
  static std::optional<Record> Decode(std::string_view bytes);  // nullopt: malformed.
};

using RecordsByName = std::map<std::string, Record>;

// Adds the tombstone, unless `tombstones` has a later one of its name.
void KeepLatest(const Record& tombstone, RecordsByName* tombstones);
bool IsErased(const Record& text, const RecordsByName& tombstones);

// The names of the records to look for. There are two lists, because a text and the tombstone of
// its deletion have the same name.
struct RecordQuery {
  std::vector<std::string> texts;
  std::vector<std::string> tombstones;
};

// Reads the decimal digits of a Unix time; nullopt for anything else.
std::optional<TimeUs> ParseRecordTime(std::string_view digits);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_H_
