#include "store/cipher.h"

#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>

#include <memory>

#include "base/check.h"

namespace kvasir {
namespace {

bool RunGcm(bool encrypt, const CipherKey& key, const GcmMessage& message) {
  const std::unique_ptr<EVP_CIPHER_CTX, void (*)(EVP_CIPHER_CTX*)> cipher(EVP_CIPHER_CTX_new(),
                                                                          EVP_CIPHER_CTX_free);
  auto* const nonce = reinterpret_cast<uint8_t*>(message.nonce.data());
  auto* const text = reinterpret_cast<uint8_t*>(message.text.data());
  int count = 0;
  const auto update = [&](uint8_t* out, std::span<const std::byte> in) {
    return EVP_CipherUpdate(cipher.get(), out, &count, reinterpret_cast<const uint8_t*>(in.data()),
                            static_cast<int>(in.size())) == 1;
  };
  const auto copy_tag = [&](int command) {
    return EVP_CIPHER_CTX_ctrl(cipher.get(), command, static_cast<int>(message.tag.size()),
                               message.tag.data()) == 1;
  };
  KV_CHECK(cipher != nullptr &&
           (!encrypt || RAND_bytes(nonce, static_cast<int>(message.nonce.size())) == 1));
  KV_CHECK(EVP_CipherInit_ex(cipher.get(), EVP_aes_256_gcm(), nullptr, key.data(), nonce, encrypt));
  return (encrypt || copy_tag(EVP_CTRL_GCM_SET_TAG)) && update(nullptr, message.associated) &&
         update(text, message.text) && EVP_CipherFinal_ex(cipher.get(), text, &count) == 1 &&
         (!encrypt || copy_tag(EVP_CTRL_GCM_GET_TAG));
}

}  // namespace

CipherKey Hmac(const CipherKey& key, std::string_view text) {
  CipherKey out;
  KV_CHECK(HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()),
                reinterpret_cast<const uint8_t*>(text.data()), text.size(), out.data(),
                nullptr) != nullptr);
  return out;
}

void Encrypt(const CipherKey& key, const GcmMessage& message) {
  KV_CHECK(RunGcm(/*encrypt=*/true, key, message));
}

bool Decrypt(const CipherKey& key, const GcmMessage& message) {
  return RunGcm(/*encrypt=*/false, key, message);
}

}  // namespace kvasir
