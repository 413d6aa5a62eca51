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

Record RecordCodec::ClientOf(const RecordRequest& request) const {
  Record client = {"", Name("scope", request.scope), Name("owner", request.owner),
                   Name("account", request.account)};
  if (!request.model.empty()) client.model = Name("model", request.model);
  return client;
}

std::vector<std::string> RecordCodec::TextNames(const Record& client,
                                                const std::vector<std::string>& ids) const {
  std::vector<std::string> names;
  names.reserve(ids.size());
  for (const std::string& id : ids) names.push_back(Name("text", client.scope + id));
  return names;
}

std::vector<Record> RecordCodec::TombstonesOf(const RecordRequest& erasure,
                                              const Record& client) const {
  using enum RecordRequest::Kind;
  const std::vector<std::string> clears = client.ClearNames();
  std::vector<Record> tombstones(erasure.kind == kClearOwner ? 2 : 1, client);
  // The last two names are those of the scope and the owner, limited to the model if there is one.
  tombstones[0].name =
      erasure.kind == kDelete ? TextNames(client, erasure.ids).front() : clears[clears.size() - 2];
  if (erasure.kind == kClearOwner) tombstones[1].name = clears.back();
  return tombstones;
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

}  // namespace kvasir
