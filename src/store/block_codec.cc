#include "store/block_codec.h"

#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>
#include <xxhash.h>
#if defined(__x86_64__)
// After xxhash.h: its functions then use the widest instructions that the processor has.
#include <xxh_x86dispatch.h>
#endif

#include <algorithm>
#include <cstring>
#include <memory>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr std::array<char, 8> kMagic = {'K', 'V', 'B', 'L', 'O', 'C', 'K', '\n'};
constexpr uint32_t kVersion = 1;
constexpr uint32_t kChecksum = 0, kAes256Gcm = 1;
constexpr size_t kMethodAt = 64, kNonceAt = 68, kTagAt = 80, kTagEnd = 96;
constexpr int kNonceBytes = 12, kTagBytes = 16;

template <typename Number>
void PutNumber(std::span<std::byte> header, size_t at, Number value) {
  for (size_t i = 0; i < sizeof(Number); ++i) {
    header[at + i] = static_cast<std::byte>(value >> (8 * i) & 0xFF);
  }
}

uint8_t* Raw(std::byte* bytes) { return reinterpret_cast<uint8_t*>(bytes); }

BlockCodec::Key Hmac(const BlockCodec::Key& key, std::span<const uint8_t> text) {
  BlockCodec::Key out;
  unsigned int size = 0;
  KV_CHECK(HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()), text.data(), text.size(),
                out.data(), &size) != nullptr);
  KV_CHECK_EQ(size, out.size());
  return out;
}

BlockCodec::Key Derive(const BlockCodec::Key& key, std::string_view purpose) {
  return Hmac(key, {reinterpret_cast<const uint8_t*>(purpose.data()), purpose.size()});
}

uint64_t Checksum(std::span<const std::byte> sealed) {
  const uint64_t header = XXH3_64bits(sealed.data(), kTagAt);
  const std::span<const std::byte> block = sealed.subspan(BlockCodec::kHeaderBytes);
  return XXH3_64bits_withSeed(block.data(), block.size(), header);
}

// Encrypts or decrypts the block in place; the header before the tag is authenticated with it.
// False: the tag is wrong.
bool Crypt(bool encrypt, const BlockCodec::Key& key, std::span<std::byte> sealed) {
  struct Free {
    void operator()(EVP_CIPHER_CTX* context) const { EVP_CIPHER_CTX_free(context); }
  };
  const std::unique_ptr<EVP_CIPHER_CTX, Free> context(EVP_CIPHER_CTX_new());
  std::byte* block = sealed.data() + BlockCodec::kHeaderBytes;
  const int block_bytes = static_cast<int>(sealed.size() - BlockCodec::kHeaderBytes);
  int written = 0;
  KV_CHECK(context != nullptr);
  KV_CHECK_EQ(EVP_CipherInit_ex(context.get(), EVP_aes_256_gcm(), nullptr, key.data(),
                                Raw(sealed.data() + kNonceAt), encrypt ? 1 : 0),
              1);
  if (!encrypt) {
    KV_CHECK_EQ(
        EVP_CIPHER_CTX_ctrl(context.get(), EVP_CTRL_GCM_SET_TAG, kTagBytes, sealed.data() + kTagAt),
        1);
  }
  KV_CHECK_EQ(EVP_CipherUpdate(context.get(), nullptr, &written, Raw(sealed.data()), kTagAt), 1);
  KV_CHECK_EQ(EVP_CipherUpdate(context.get(), Raw(block), &written, Raw(block), block_bytes), 1);
  if (EVP_CipherFinal_ex(context.get(), Raw(block), &written) != 1) return false;
  if (encrypt) {
    KV_CHECK_EQ(
        EVP_CIPHER_CTX_ctrl(context.get(), EVP_CTRL_GCM_GET_TAG, kTagBytes, sealed.data() + kTagAt),
        1);
  }
  return true;
}

}  // namespace

BlockCodec::BlockCodec(const KvLayout& layout, const std::optional<Key>& key)
    : types_(layout.types),
      block_tokens_(layout.block_tokens),
      group_count_(layout.stored_group_count()) {
  for (uint32_t group = 0; group < group_count_; ++group) {
    block_bytes_[group] = layout.block_bytes(group);
  }
  if (key.has_value()) keys_ = Keys{Derive(*key, "kvasir names"), Derive(*key, "kvasir blocks")};
}

BlockCodec BlockCodec::ForNode() {
  BlockCodec codec;
  codec.for_node_ = true;
  return codec;
}

StatusOr<BlockCodec::Key> BlockCodec::ParseKey(std::string_view text) {
  const size_t end = text.find_last_not_of(" \t\r\n");
  text = text.substr(0, end == std::string_view::npos ? 0 : end + 1);
  if (const std::optional<BlockHash> key = BlockHashFromHex(text)) return key->bytes;
  return InvalidArgument(
      "a key is 64 hexadecimal digits; make one with: openssl rand -hex 32 > FILE");
}

BlockHash BlockCodec::StoredName(const BlockHash& name, uint32_t group) const {
  if (for_node_) return name;
  const BlockHash own = GroupHash(name, group);
  return keys_.has_value() ? BlockHash{Hmac(keys_->names, own.bytes)} : own;
}

BlockHash BlockCodec::StoredRoot(const BlockHash& root) const {
  return keys_.has_value() ? BlockHash{Hmac(keys_->names, root.bytes)} : root;
}

size_t BlockCodec::largest_sealed_bytes() const {
  if (for_node_) return kHeaderBytes;
  return kHeaderBytes + *std::max_element(block_bytes_.begin(), block_bytes_.end());
}

std::optional<uint64_t> BlockCodec::SealedBytesOf(std::span<const std::byte, kHeaderBytes> header) {
  uint64_t block_bytes = 0;
  std::memcpy(&block_bytes, header.data() + 24, sizeof(block_bytes));
  const bool is_header = std::memcmp(header.data(), kMagic.data(), kMagic.size()) == 0;
  if (!is_header || block_bytes > UINT32_MAX) return std::nullopt;
  return kHeaderBytes + block_bytes;
}

bool BlockCodec::OpenAtNode(const BlockHash& stored_name, uint32_t block_bytes,
                            std::span<const std::byte> sealed) {
  if (sealed.size() != kHeaderBytes + block_bytes) return false;
  const auto has = [&](size_t at, const auto& wanted) {
    return std::memcmp(sealed.data() + at, &wanted, sizeof(wanted)) == 0;
  };
  if (!has(0, kMagic) || !has(8, kVersion) || !has(24, uint64_t{block_bytes}) ||
      !has(32, stored_name.bytes)) {
    return false;
  }
  return has(kMethodAt, kAes256Gcm) || (has(kMethodAt, kChecksum) && has(kTagAt, Checksum(sealed)));
}

// All of the header that is known without the block. REQUIRES: zeros.
void BlockCodec::WriteHeader(const BlockHash& stored_name, uint32_t group,
                             std::span<std::byte> header) const {
  std::memcpy(header.data(), kMagic.data(), kMagic.size());
  PutNumber(header, 8, kVersion);
  PutNumber(header, 12, group);
  PutNumber(header, 16, static_cast<uint8_t>(types_.k));
  PutNumber(header, 17, static_cast<uint8_t>(types_.v));
  PutNumber(header, 20, block_tokens_);
  PutNumber(header, 24, uint64_t{block_bytes_[group]});
  std::memcpy(header.data() + 32, stored_name.bytes.data(), stored_name.bytes.size());
  PutNumber(header, kMethodAt, keys_.has_value() ? kAes256Gcm : kChecksum);
}

void BlockCodec::Seal(const BlockHash& stored_name, uint32_t group,
                      std::span<std::byte> sealed) const {
  if (for_node_) return;
  KV_CHECK_LT(group, group_count_);
  KV_CHECK_EQ(sealed.size(), sealed_bytes(group));
  const std::span<std::byte> header = sealed.first(kHeaderBytes);
  std::fill(header.begin(), header.end(), std::byte{0});
  WriteHeader(stored_name, group, header);
  if (keys_.has_value()) {
    KV_CHECK_EQ(RAND_bytes(Raw(header.data() + kNonceAt), kNonceBytes), 1);
    KV_CHECK(Crypt(/*encrypt=*/true, keys_->blocks, sealed));
  } else {
    PutNumber(header, kTagAt, Checksum(sealed));
  }
}

bool BlockCodec::Open(const BlockHash& stored_name, uint32_t group,
                      std::span<std::byte> sealed) const {
  if (for_node_) return OpenAtNode(stored_name, group, sealed);
  KV_CHECK_LT(group, group_count_);
  if (sealed.size() != sealed_bytes(group)) return false;
  std::array<std::byte, kTagEnd> wanted{};
  WriteHeader(stored_name, group, wanted);
  if (std::memcmp(wanted.data(), sealed.data(), kNonceAt) != 0) return false;
  if (keys_.has_value()) return Crypt(/*encrypt=*/false, keys_->blocks, sealed);
  PutNumber(std::span(wanted), kTagAt, Checksum(sealed));
  return std::memcmp(wanted.data() + kTagAt, sealed.data() + kTagAt, sizeof(uint64_t)) == 0;
}

}  // namespace kvasir
