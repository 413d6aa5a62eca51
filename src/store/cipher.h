// The cryptography for KV blocks and stored responses: HMAC-SHA-256 and AES-256-GCM. Thread: any.
#ifndef KVASIR_STORE_CIPHER_H_
#define KVASIR_STORE_CIPHER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

namespace kvasir {

using CipherKey = std::array<uint8_t, 32>;

CipherKey Hmac(const CipherKey& key, std::string_view text);

// The parts of a message, which is encrypted and decrypted in place.
struct GcmMessage {
  std::span<const std::byte> associated;  // Only authenticated. It may include the nonce.
  std::span<std::byte, 12> nonce;
  std::span<std::byte, 16> tag;
  std::span<std::byte> text;
};

// Encrypts the message's text, and writes a random nonce and the authentication tag.
void Encrypt(const CipherKey& key, const GcmMessage& message);
// Decrypts the message's text. Returns false if the tag is wrong, because the key differs or a part
// was changed. The text is overwritten even then, and must not be used.
[[nodiscard]] bool Decrypt(const CipherKey& key, const GcmMessage& message);

}  // namespace kvasir

#endif  // KVASIR_STORE_CIPHER_H_
