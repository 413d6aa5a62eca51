// RecordCodec: turns stored responses into the records of a database (record.h).
//
// It hashes ids, clients and models into *names*, so that the database sees none of them. And it
// *seals* a response's text: it encrypts the text with the store key (`--store-key`), or adds a
// checksum if there is no key.
// Thread: immutable; any. Format: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_RECORDS_RECORD_CODEC_H_
#define KVASIR_STORE_RECORDS_RECORD_CODEC_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "store/block_codec.h"
#include "store/records/record.h"
#include "store/records/record_keeper.h"

namespace kvasir {

class RecordCodec {
 public:
  // `key` is the store key. Names depend on it, so codecs with different keys share no records.
  explicit RecordCodec(const std::optional<BlockCodec::Key>& key);

  // The keyed hash of `value`. `kind` says what the value is, such as "owner" or "model", so that
  // equal values of different kinds get different names. REQUIRES: `kind` has no space.
  std::string Name(std::string_view kind, std::string_view value) const;
  // A record with only the hashes of the request's scope, owner, account and model.
  Record ClientOf(const RecordRequest& request) const;
  // The names of the client's responses with these ids. `client` is from ClientOf.
  std::vector<std::string> TextNames(const Record& client,
                                     const std::vector<std::string>& ids) const;
  // The tombstones that carry out a deletion or a clear: two for kClearOwner, and otherwise one.
  // They are copies of `client` apart from `name`, so set its stamp and its expiry first.
  std::vector<Record> TombstonesOf(const RecordRequest& erasure, const Record& client) const;
  // Sets `record->sealed`. Open fails if the record's name, scope, owner, account or stamp changes
  // afterwards.
  void Seal(std::string_view text, Record* record) const;
  // Returns the text; nullopt if the record is damaged, or was sealed with another key.
  std::optional<std::string> Open(const Record& record) const;

 private:
  bool encrypts_;
  BlockCodec::Key name_key_;
  BlockCodec::Key text_key_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CODEC_H_
