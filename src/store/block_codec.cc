#include "store/block_codec.h"

#include <xxhash.h>
#if defined(__x86_64__) && __has_include(<xxh_x86dispatch.h>)
// After xxhash.h: its functions then use the widest instructions that the processor has.
#include <xxh_x86dispatch.h>
#endif

#include <algorithm>
#include <cstring>

#include "base/check.h"
#include "store/cipher.h"

namespace kvasir {
namespace {

constexpr std::array<char, 8> kMagic = {'K', 'V', 'B', 'L', 'O', 'C', 'K', '\n'};
constexpr uint32_t kVersion = 1;
constexpr uint32_t kChecksum = 0, kAes256Gcm = 1;
constexpr size_t kMethodAt = 64, kNonceAt = 68, kTagAt = 80, kTagEnd = 96;

template <typename Number>
void PutNumber(std::span<std::byte> header, size_t at, Number value) {
  for (size_t i = 0; i < sizeof(Number); ++i) {
    header[at + i] = static_cast<std::byte>(value >> (8 * i) & 0xFF);
  }
}

BlockHash HiddenName(const CipherKey& key, const BlockHash& name) {
  return {Hmac(key, {reinterpret_cast<const char*>(name.bytes.data()), name.bytes.size()})};
}

uint64_t Checksum(std::span<const std::byte> sealed) {
  const uint64_t header = XXH3_64bits(sealed.data(), kTagAt);
  const std::span<const std::byte> block = sealed.subspan(BlockCodec::kHeaderBytes);
  return XXH3_64bits_withSeed(block.data(), block.size(), header);
}

GcmMessage BlockMessage(std::span<std::byte> sealed) {
  return {sealed.first(kTagAt), sealed.subspan<kNonceAt, kTagAt - kNonceAt>(),
          sealed.subspan<kTagAt, kTagEnd - kTagAt>(), sealed.subspan(BlockCodec::kHeaderBytes)};
}

}  // namespace

BlockCodec::BlockCodec(const KvLayout& layout, const std::optional<Key>& key)
    : types_(layout.types),
      block_tokens_(layout.block_tokens),
      group_count_(layout.stored_group_count()) {
  for (uint32_t group = 0; group < group_count_; ++group) {
    block_bytes_[group] = layout.block_bytes(group);
  }
  if (key.has_value()) keys_ = Keys{Hmac(*key, "kvasir names"), Hmac(*key, "kvasir blocks")};
}

BlockCodec BlockCodec::ForNode() {
  BlockCodec codec;
  codec.for_node_ = true;
  return codec;
}

BlockCodec BlockCodec::ForValue(size_t sealed_bytes, const std::optional<Key>& key) {
  BlockCodec codec;
  codec.types_.k = codec.types_.v = {};
  codec.block_bytes_[codec.group_count_++] = sealed_bytes - kHeaderBytes;
  if (key.has_value()) codec.keys_ = Keys{{}, *key};
  return codec;
}

StatusOr<BlockCodec::Key> BlockCodec::ParseKey(std::string_view text) {
  const size_t end = text.find_last_not_of(" \t\r\n");
  text = text.substr(0, end == std::string_view::npos ? 0 : end + 1);
  if (const std::optional<BlockHash> key = BlockHashFromHex(text)) return key->bytes;
  return InvalidArgument(
      "a key is 64 hexadecimal digits; make one with: openssl rand -hex 32 > FILE");
}

BlockHash BlockCodec::StoredName(const BlockHash& name, Kind kind) const {
  if (for_node_) return name;
  const BlockHash own = GroupHash(name, kind);
  return keys_.has_value() ? HiddenName(keys_->names, own) : own;
}

BlockHash BlockCodec::StoredRoot(const BlockHash& root) const {
  return keys_.has_value() ? HiddenName(keys_->names, root) : root;
}

std::vector<BlockHash> BlockCodec::ClearedRoots(const BlockHash& root) const {
  if (!keys_.has_value()) return {root};
  return {StoredRoot(root), root};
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

void BlockCodec::Seal(const BlockHash& stored_name, Kind kind, std::span<std::byte> sealed) const {
  if (for_node_) return;
  KV_CHECK_LT(kind, group_count_);
  KV_CHECK_EQ(sealed.size(), sealed_bytes(kind));
  const std::span<std::byte> header = sealed.first(kHeaderBytes);
  std::fill(header.begin(), header.end(), std::byte{0});
  WriteHeader(stored_name, kind, header);
  if (keys_.has_value()) {
    Encrypt(keys_->blocks, BlockMessage(sealed));
  } else {
    PutNumber(header, kTagAt, Checksum(sealed));
  }
}

bool BlockCodec::Open(const BlockHash& stored_name, Kind kind, std::span<std::byte> sealed) const {
  if (for_node_) return OpenAtNode(stored_name, kind, sealed);
  KV_CHECK_LT(kind, group_count_);
  if (sealed.size() != sealed_bytes(kind)) return false;
  std::array<std::byte, kTagEnd> wanted{};
  WriteHeader(stored_name, kind, wanted);
  if (std::memcmp(wanted.data(), sealed.data(), kNonceAt) != 0) return false;
  if (keys_.has_value()) return Decrypt(keys_->blocks, BlockMessage(sealed));
  PutNumber(std::span(wanted), kTagAt, Checksum(sealed));
  return std::memcmp(wanted.data() + kTagAt, sealed.data() + kTagAt, sizeof(uint64_t)) == 0;
}

}  // namespace kvasir
