// RecordCodec: names records, and seals their texts with a checksum or with the store key.
// Thread: immutable; any. Format: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_RECORDS_RECORD_CODEC_H_
#define KVASIR_STORE_RECORDS_RECORD_CODEC_H_

#include <optional>
#include <string>
#include <string_view>

#include "store/block_codec.h"
#include "store/records/record.h"

namespace kvasir {

class RecordCodec {
 public:
  explicit RecordCodec(const std::optional<BlockCodec::Key>& key);

  // REQUIRES: `kind` has no space.
  std::string Name(std::string_view kind, std::string_view value) const;
  // Sets `sealed`, and binds it to the record's names and stamp.
  void Seal(std::string_view text, Record* record) const;
  // nullopt if the record is damaged.
  std::optional<std::string> Open(const Record& record) const;

 private:
  bool encrypts_;
  BlockCodec::Key name_key_;
  BlockCodec::Key text_key_;
};

// Covers all fields but the expiry. A server sets it, so that nodes can verify encrypted texts.
int64_t ChecksumOf(const Record& text);

// What can be told without the store key. A copy replaces one that is less sound.
enum class Soundness : uint8_t { kCorrupt, kUnknown, kSound };
Soundness SoundnessOf(const Record& text);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CODEC_H_
