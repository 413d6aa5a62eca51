#include "kv/block_hash.h"

#include <absl/strings/escaping.h>

// The EVP interface of OpenSSL 3.0 allocates at every EVP_DigestInit, and names are computed inside
// the step; the plain functions work on a context of ours (same code, same SHA instructions).
#define OPENSSL_SUPPRESS_DEPRECATED
#include <openssl/sha.h>

#include <algorithm>
#include <bit>
#include <charconv>
#include <cstring>

#include "base/check.h"

namespace kvasir {
namespace {

// Field tags (docs/dev/KV_DESIGN.md). A new kind of content takes a new tag; tags are never reused, and a
// hash's first tag tells its kind, so that a root, a block and a group's name can never be equal.
enum class Tag : uint8_t {
  kFormatVersion = 0x01,
  kModelDigest = 0x02,
  kBlockTokens = 0x03,
  kKvType = 0x04,
  kLayoutVersion = 0x05,
  kQuantizerVersion = 0x06,
  kNumericsVersion = 0x07,
  kGroup = 0x08,       // u32 index; the fields up to the next kGroup describe it.
  kGroupShape = 0x09,  // u32 kv_heads, head_dim, window.
  kGroupLayers = 0x0A,
  kRopeBase = 0x0B,
  kRopeShape = 0x0C,  // u32 dimensions, pairing.
  kRopeScaling = 0x0D,
  kTenantSalt = 0x0E,
  kGroupValues = 0x0F,  // u32 v_dim; only if it differs from head_dim.
  kState = 0x10,        // u64 bytes, version; only if the layout has states.
  kGroupLatent = 0x11,  // u32 1; only if the values lie in the keys.
  kParent = 0x20,
  kTokens = 0x21,
  kImageOffset = 0x22,
  kImageName = 0x23,
  kAdapterOffset = 0x24,
  kAdapterName = 0x25,
  kMemberOffset = 0x26,
  kMemberName = 0x27,
  kBlock = 0x30,
  kBlockGroup = 0x31,
  kStatePiece = 0x32,
  kPrivateRoot = 0x40,
  kPrivateNumber = 0x41,
  kValueRoot = 0x50,
  kValueName = 0x51,
  kValuePiece = 0x52,
};

constexpr uint32_t kFormatVersion = 1;
constexpr uint32_t kLayoutVersion = 1;  // Raised when k_offset, v_offset or the units change.

static_assert(std::endian::native == std::endian::little,
              "names are defined over little-endian fields");

class Digest {
 public:
  Digest() { KV_CHECK_EQ(SHA256_Init(&context_), 1); }

  void Bytes(const void* bytes, size_t size) {
    KV_CHECK_EQ(SHA256_Update(&context_, bytes, size), 1);
  }

  void Field(Tag tag, const void* payload, size_t size) {
    KV_CHECK_LE(size, size_t{UINT32_MAX});
    const uint32_t length = static_cast<uint32_t>(size);
    uint8_t header[5] = {static_cast<uint8_t>(tag)};
    std::memcpy(header + 1, &length, sizeof(length));
    Bytes(header, sizeof(header));
    if (size != 0) Bytes(payload, size);
  }

  void Number(Tag tag, uint32_t value) { Field(tag, &value, sizeof(value)); }
  void Text(Tag tag, std::string_view text) { Field(tag, text.data(), text.size()); }

  BlockHash Finish() {
    BlockHash hash;
    static_assert(sizeof(hash.bytes) == SHA256_DIGEST_LENGTH);
    KV_CHECK_EQ(SHA256_Final(hash.bytes.data(), &context_), 1);
    return hash;
  }

 private:
  SHA256_CTX context_;
};

struct MarkTags {
  Tag offset;
  Tag name;
};
constexpr MarkTags kMarkTags[] = {  // By KvMark::Kind.
    {Tag::kImageOffset, Tag::kImageName},
    {Tag::kAdapterOffset, Tag::kAdapterName},
    {Tag::kMemberOffset, Tag::kMemberName}};

}  // namespace

std::string ToHex(const BlockHash& hash) {
  return absl::BytesToHexString(
      {reinterpret_cast<const char*>(hash.bytes.data()), hash.bytes.size()});
}

std::optional<BlockHash> BlockHashFromHex(std::string_view text) {
  BlockHash hash;
  if (text.size() != 2 * hash.bytes.size()) return std::nullopt;
  for (size_t i = 0; i < hash.bytes.size(); ++i) {
    const char* digits = text.data() + 2 * i;
    const auto [end, error] = std::from_chars(digits, digits + 2, hash.bytes[i], 16);
    if (error != std::errc() || end != digits + 2) return std::nullopt;
  }
  return hash;
}

BlockHash RootHash(const KvFormat& format) {
  const KvLayout& layout = format.layout;
  KV_CHECK(layout.Validate().ok());
  KV_CHECK_EQ(format.rope.size(), layout.groups.size());
  Digest digest;
  digest.Number(Tag::kFormatVersion, kFormatVersion);
  digest.Field(Tag::kModelDigest, format.model_digest.data(), format.model_digest.size());
  digest.Number(Tag::kBlockTokens, layout.block_tokens);
  digest.Text(Tag::kKvType, KvTypesName(layout.types));
  digest.Number(Tag::kLayoutVersion, kLayoutVersion);
  digest.Number(Tag::kQuantizerVersion, format.quantizer_version);
  digest.Number(Tag::kNumericsVersion, format.numerics_version);
  for (uint32_t index = 0; index < layout.group_count(); ++index) {
    const KvGroup& group = layout.groups[index];
    const KvRope& rope = format.rope[index];
    digest.Number(Tag::kGroup, index);
    const uint32_t shape[] = {group.kv_heads, group.head_dim, group.window};
    digest.Field(Tag::kGroupShape, shape, sizeof(shape));
    if (group.value_channels() != group.head_dim) digest.Number(Tag::kGroupValues, group.v_dim);
    if (group.latent) digest.Number(Tag::kGroupLatent, 1u);
    digest.Field(Tag::kGroupLayers, group.layers.data(), group.layers.size() * sizeof(uint32_t));
    digest.Field(Tag::kRopeBase, &rope.base, sizeof(rope.base));
    const uint32_t pairing[] = {rope.dimensions, rope.neox ? 1u : 0u};
    digest.Field(Tag::kRopeShape, pairing, sizeof(pairing));
    digest.Text(Tag::kRopeScaling, rope.scaling);
  }
  if (layout.has_states()) {
    const uint64_t state[] = {layout.state.bytes, layout.state.version};
    digest.Field(Tag::kState, state, sizeof(state));
  }
  digest.Text(Tag::kTenantSalt, format.tenant_salt);
  return digest.Finish();
}

BlockHash PrivateRoot(const BlockHash& root, uint64_t number) {
  Digest digest;
  digest.Field(Tag::kPrivateRoot, root.bytes.data(), root.bytes.size());
  digest.Field(Tag::kPrivateNumber, &number, sizeof(number));
  return digest.Finish();
}

std::span<const KvMark> MarksWithin(std::span<const KvMark> marks, size_t begin, size_t count) {
  const auto before = [](const KvMark& mark, size_t at) { return mark.offset < at; };
  const auto first = std::lower_bound(marks.begin(), marks.end(), begin, before);
  return {first, std::lower_bound(first, marks.end(), begin + count, before)};
}

size_t TokensBeforeMark(std::span<const KvMark> marks, size_t begin, size_t count) {
  marks = MarksWithin(marks, begin, count);
  return marks.empty() ? count : marks.front().offset - begin;
}

const KvMark* FindMemberMark(std::span<const KvMark> marks) {
  const auto found = std::ranges::find(marks, KvMark::Kind::kMember, &KvMark::kind);
  return found == marks.end() ? nullptr : &*found;
}

BlockHash ChildHash(const BlockHash& parent, std::span<const TokenId> tokens,
                    std::span<const KvMark> marks) {
  KV_CHECK(!tokens.empty());
  static_assert(sizeof(TokenId) == 4);
  Digest digest;
  digest.Field(Tag::kParent, parent.bytes.data(), parent.bytes.size());
  digest.Field(Tag::kTokens, tokens.data(), tokens.size_bytes());
  for (const KvMark& mark : marks) {
    const MarkTags& tags = kMarkTags[static_cast<size_t>(mark.kind)];
    digest.Number(tags.offset, mark.offset);
    digest.Field(tags.name, mark.name.bytes.data(), mark.name.bytes.size());
  }
  return digest.Finish();
}

BlockHash GroupHash(const BlockHash& block, uint32_t group) {
  KV_CHECK_LT(group, kMaxKvGroups);
  Digest digest;
  digest.Field(Tag::kBlock, block.bytes.data(), block.bytes.size());
  digest.Number(Tag::kBlockGroup, group);
  return digest.Finish();
}

BlockHash StatePieceHash(const BlockHash& block, uint32_t piece) {
  if (piece == 0) return block;
  Digest digest;
  digest.Field(Tag::kBlock, block.bytes.data(), block.bytes.size());
  digest.Number(Tag::kStatePiece, piece);
  return digest.Finish();
}

BlockHash ValuePieceHash(const BlockHash& root, const BlockHash& name, uint32_t piece) {
  Digest digest;
  digest.Field(Tag::kValueRoot, root.bytes.data(), root.bytes.size());
  digest.Field(Tag::kValueName, name.bytes.data(), name.bytes.size());
  digest.Number(Tag::kValuePiece, piece);
  return digest.Finish();
}

std::vector<BlockHash> HashBlocks(const BlockHash& root, std::span<const TokenId> tokens,
                                  uint32_t block_tokens, std::span<const KvMark> marks) {
  KV_CHECK_GT(block_tokens, 0u);
  std::vector<BlockHash> hashes;
  hashes.reserve(tokens.size() / block_tokens);
  BlockHash parent = root;
  for (size_t begin = 0; begin + block_tokens <= tokens.size(); begin += block_tokens) {
    parent = ChildHash(parent, tokens.subspan(begin, block_tokens),
                       MarksWithin(marks, begin, block_tokens));
    hashes.push_back(parent);
  }
  return hashes;
}

BlockHash DigestOf(std::span<const std::byte> bytes) {
  Digest digest;
  digest.Bytes(bytes.data(), bytes.size());
  return digest.Finish();
}

}  // namespace kvasir
