#include "store/node/node_protocol.h"

#include <openssl/crypto.h>

#include <span>

namespace kvasir {

bool IsSamePassword(std::string_view given, std::string_view right) {
  const BlockHash one = DigestOf(std::as_bytes(std::span(given)));
  const BlockHash other = DigestOf(std::as_bytes(std::span(right)));
  return CRYPTO_memcmp(one.bytes.data(), other.bytes.data(), one.bytes.size()) == 0;
}

bool IsAcceptedPassword(std::string_view given, const std::vector<std::string>& passwords) {
  bool accepted = passwords.empty();
  for (const std::string& password : passwords) accepted |= IsSamePassword(given, password);
  return accepted;
}

}  // namespace kvasir
