#include "store/records/record_codec.h"

#include <xxhash.h>

#include "store/cipher.h"

namespace kvasir {
namespace {

constexpr size_t kChecksumHeadBytes = 17;  // 'P' and 16 digits.
constexpr int kTextNonceBytes = 12, kTextTagBytes = 16;
constexpr size_t kCipherHeadBytes = 1 + kTextNonceBytes + kTextTagBytes;  // 'E' and these two.

std::string BoundFields(const Record& record) {
  return fmt::format("{} {} {} {} {}", record.name, record.scope, record.owner, record.account,
                     record.stamp);
}

std::string ChecksumHead(const Record& record, std::string_view text) {
  const std::string bound = BoundFields(record);
  return fmt::format("P{:016x}", XXH3_64bits_withSeed(text.data(), text.size(),
                                                      XXH3_64bits(bound.data(), bound.size())));
}

GcmMessage TextMessage(std::string_view bound, std::string& sealed) {
  const std::span<std::byte> bytes = std::as_writable_bytes(std::span(sealed));
  return {std::as_bytes(std::span(bound)), bytes.subspan<1, kTextNonceBytes>(),
          bytes.subspan<1 + kTextNonceBytes, kTextTagBytes>(), bytes.subspan(kCipherHeadBytes)};
}

}  // namespace

RecordCodec::RecordCodec(const std::optional<BlockCodec::Key>& key)
    : encrypts_(key.has_value()),
      name_key_(key.has_value() ? Hmac(*key, "kvasir record names") : BlockCodec::Key()),
      text_key_(key.has_value() ? Hmac(*key, "kvasir record texts") : BlockCodec::Key()) {}

std::string RecordCodec::Name(std::string_view kind, std::string_view value) const {
  return ToHex({Hmac(name_key_, fmt::format("{} {}", kind, value))}).substr(0, kRecordNameDigits);
}

void RecordCodec::Seal(std::string_view text, Record* record) const {
  record->sealed = encrypts_ ? std::string(kCipherHeadBytes, 'E') : ChecksumHead(*record, text);
  record->sealed += text;
  if (encrypts_) Encrypt(text_key_, TextMessage(BoundFields(*record), record->sealed));
}

std::optional<std::string> RecordCodec::Open(const Record& record) const {
  std::string text = record.sealed;
  const size_t head_bytes = encrypts_ ? kCipherHeadBytes : kChecksumHeadBytes;
  if (text.size() < head_bytes) return std::nullopt;
  const bool intact =
      encrypts_ ? text[0] == 'E' && Decrypt(text_key_, TextMessage(BoundFields(record), text))
                : text.starts_with(ChecksumHead(record, std::string_view(text).substr(head_bytes)));
  if (!intact) return std::nullopt;
  text.erase(0, head_bytes);
  return text;
}

int64_t ChecksumOf(const Record& text) {
  const std::string fields = BoundFields(text) + text.model;
  const uint64_t hash = XXH3_64bits_withSeed(text.sealed.data(), text.sealed.size(),
                                             XXH3_64bits(fields.data(), fields.size()));
  return static_cast<int64_t>(hash / 8 + 1);
}

Soundness SoundnessOf(const Record& text) {
  if (text.checksum == 0 && !text.sealed.starts_with('P')) return Soundness::kUnknown;
  const bool is_sound = text.checksum != 0 ? text.checksum == ChecksumOf(text)
                                           : RecordCodec(std::nullopt).Open(text).has_value();
  return is_sound ? Soundness::kSound : Soundness::kCorrupt;
}

}  // namespace kvasir
