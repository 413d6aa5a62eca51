// RecordCodec: names records, and seals their texts with a checksum or with the store key.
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
  explicit RecordCodec(const std::optional<BlockCodec::Key>& key);

  // REQUIRES: `kind` has no space.
  std::string Name(std::string_view kind, std::string_view value) const;
  // A record with only the request's scope, owner, account and model.
  Record ClientOf(const RecordRequest& request) const;
  std::vector<std::string> TextNames(const Record& client,
                                     const std::vector<std::string>& ids) const;
  // The tombstones of a deletion or a clear, with the other fields of `client`.
  std::vector<Record> TombstonesOf(const RecordRequest& erasure, const Record& client) const;
  // Sets `sealed`, and binds it to the record's names and stamp.
  void Seal(std::string_view text, Record* record) const;
  // nullopt if the record is damaged.
  std::optional<std::string> Open(const Record& record) const;

 private:
  bool encrypts_;
  BlockCodec::Key name_key_;
  BlockCodec::Key text_key_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CODEC_H_
