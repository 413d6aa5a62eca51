#include "store/records/record_codec.h"

#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>
#include <xxhash.h>

#include <memory>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr size_t kChecksumHeadBytes = 17;  // 'P' and 16 digits.
constexpr int kTextNonceBytes = 12, kTextTagBytes = 16;
constexpr size_t kCipherHeadBytes = 1 + kTextNonceBytes + kTextTagBytes;  // 'E' and these two.

BlockCodec::Key HmacOfText(const BlockCodec::Key& key, std::string_view text) {
  BlockCodec::Key out;
  KV_CHECK(HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()),
                reinterpret_cast<const uint8_t*>(text.data()), text.size(), out.data(),
                nullptr) != nullptr);
  return out;
}

std::string BoundFields(const Record& record) {
  return fmt::format("{} {} {} {} {}", record.name, record.scope, record.owner, record.account,
                     record.stamp);
}

std::string ChecksumHead(const Record& record, std::string_view text) {
  const std::string bound = BoundFields(record);
  return fmt::format("P{:016x}", XXH3_64bits_withSeed(text.data(), text.size(),
                                                      XXH3_64bits(bound.data(), bound.size())));
}

// Encrypts or decrypts in place. False if the tag is wrong.
bool CryptText(bool encrypt, const BlockCodec::Key& key, const std::string& bound,
               std::string& sealed) {
  uint8_t* const nonce = reinterpret_cast<uint8_t*>(sealed.data()) + 1;
  uint8_t* const tag = nonce + kTextNonceBytes;
  uint8_t* const text = tag + kTextTagBytes;
  const std::unique_ptr<EVP_CIPHER_CTX, void (*)(EVP_CIPHER_CTX*)> owner(EVP_CIPHER_CTX_new(),
                                                                         EVP_CIPHER_CTX_free);
  EVP_CIPHER_CTX* const cipher = owner.get();
  int count = 0;
  return (!encrypt || RAND_bytes(nonce, kTextNonceBytes) == 1) &&
         EVP_CipherInit_ex(cipher, EVP_aes_256_gcm(), nullptr, key.data(), nonce,
                           encrypt ? 1 : 0) == 1 &&
         (encrypt || EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_SET_TAG, kTextTagBytes, tag) == 1) &&
         EVP_CipherUpdate(cipher, nullptr, &count, reinterpret_cast<const uint8_t*>(bound.data()),
                          static_cast<int>(bound.size())) == 1 &&
         EVP_CipherUpdate(cipher, text, &count, text,
                          static_cast<int>(sealed.size() - kCipherHeadBytes)) == 1 &&
         EVP_CipherFinal_ex(cipher, text, &count) == 1 &&
         (!encrypt || EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_GET_TAG, kTextTagBytes, tag) == 1);
}

}  // namespace

RecordCodec::RecordCodec(const std::optional<BlockCodec::Key>& key)
    : encrypts_(key.has_value()),
      name_key_(key.has_value() ? HmacOfText(*key, "kvasir record names") : BlockCodec::Key()),
      text_key_(key.has_value() ? HmacOfText(*key, "kvasir record texts") : BlockCodec::Key()) {}

std::string RecordCodec::Name(std::string_view kind, std::string_view value) const {
  return ToHex({HmacOfText(name_key_, fmt::format("{} {}", kind, value))})
      .substr(0, kRecordNameDigits);
}

void RecordCodec::Seal(std::string_view text, Record* record) const {
  record->sealed = encrypts_ ? std::string(kCipherHeadBytes, 'E') : ChecksumHead(*record, text);
  record->sealed += text;
  if (encrypts_)
    KV_CHECK(CryptText(/*encrypt=*/true, text_key_, BoundFields(*record), record->sealed));
}

std::optional<std::string> RecordCodec::Open(const Record& record) const {
  std::string text = record.sealed;
  const size_t head_bytes = encrypts_ ? kCipherHeadBytes : kChecksumHeadBytes;
  if (text.size() < head_bytes) return std::nullopt;
  const bool intact =
      encrypts_
          ? text[0] == 'E' && CryptText(/*encrypt=*/false, text_key_, BoundFields(record), text)
          : text.starts_with(ChecksumHead(record, std::string_view(text).substr(head_bytes)));
  if (!intact) return std::nullopt;
  text.erase(0, head_bytes);
  return text;
}

}  // namespace kvasir
