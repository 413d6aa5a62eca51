#include "model/config/model_digest.h"

#include <openssl/evp.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <string_view>

#include "base/check.h"
#include "kernels/weights/narrow_formats.h"

namespace kvasir {
namespace {

// Changes whenever the same tensors would get another digest.
constexpr std::string_view kDomain = "kvasir model digest 1";

class Sha256 {
 public:
  Sha256() : context_(EVP_MD_CTX_new(), EVP_MD_CTX_free) {
    KV_CHECK(context_ != nullptr);
    KV_CHECK_EQ(EVP_DigestInit_ex(context_.get(), EVP_sha256(), nullptr), 1);
  }

  void Bytes(const void* data, size_t size) {
    KV_CHECK_EQ(EVP_DigestUpdate(context_.get(), data, size), 1);
  }
  void Number(uint64_t value) {
    std::array<uint8_t, 8> bytes;
    for (size_t i = 0; i < bytes.size(); ++i) bytes[i] = static_cast<uint8_t>(value >> (8 * i));
    Bytes(bytes.data(), bytes.size());
  }
  // Length first, so that neighbouring texts cannot trade characters.
  void Text(std::string_view text) {
    Number(text.size());
    Bytes(text.data(), text.size());
  }

  Digest Finish() {
    Digest digest;
    unsigned int size = 0;
    KV_CHECK_EQ(
        EVP_DigestFinal_ex(context_.get(), reinterpret_cast<unsigned char*>(digest.data()), &size),
        1);
    KV_CHECK_EQ(size, digest.size());
    return digest;
  }

 private:
  std::unique_ptr<EVP_MD_CTX, void (*)(EVP_MD_CTX*)> context_;
};

bool IsPlainOrIq1(const GgufTensor& tensor) {
  return tensor.narrow == nullptr || tensor.narrow->name.starts_with("IQ1");
}

}  // namespace

ModelDigester::ModelDigester(const GgufFile& file)
    : file_(&file), widens_only_iq1_(std::ranges::all_of(file.tensors(), IsPlainOrIq1)) {
  for (const GgufTensor& tensor : file.tensors()) {
    const size_t own = TraitsOf(tensor.format).block_bytes;
    const size_t hashed = TraitsOf(HashedFormat(tensor)).block_bytes;
    const size_t size = tensor.bytes.size() / own * hashed;
    for (size_t at = 0; at < size; at += kLeafBytes) {
      const size_t end = std::min(at + kLeafBytes, size);
      leaves_.push_back(
          {&tensor, tensor.bytes.first(end * own / hashed).subspan(at * own / hashed),
           tensor.bytes.first((end + hashed - 1) / hashed * own).subspan(at / hashed * own),
           at % hashed, end - at});
    }
  }
  digests_.resize(leaves_.size());
  hashed_.assign(leaves_.size(), 0);
}

WeightFormat ModelDigester::HashedFormat(const GgufTensor& tensor) const {
  const bool is_iq1 = widens_only_iq1_ && tensor.format == WeightFormat::kIQ_WIDE && tensor.narrow;
  return is_iq1 ? WeightFormat::kQ6_K : tensor.format;
}

void ModelDigester::HashLeaf(uint32_t i) { HashLeaf(i, blocks(i)); }

void ModelDigester::HashLeaf(uint32_t i, std::span<const std::byte> copy) {
  KV_CHECK_LT(i, leaf_count());
  const Leaf& own = leaves_[i];
  KV_CHECK_EQ(copy.size(), own.blocks.size());
  Iq1InQ6K converted;
  if (HashedFormat(*own.tensor) != own.tensor->format) {
    converted = ConvertIq1ToQ6K(copy);
    copy = std::as_bytes(std::span(converted.blocks));
  }
  Sha256 sha;
  sha.Bytes(copy.data() + own.hashed_offset, own.hashed_bytes);
  for (const uint64_t scale : converted.rounded_scales) sha.Number(scale);
  digests_[i] = sha.Finish();
  hashed_[i] = 1;
}

Digest ModelDigester::Root() const {
  Sha256 sha;
  sha.Text(kDomain);
  sha.Number(file_->tensors().size());
  size_t leaf = 0;
  for (const GgufTensor& tensor : file_->tensors()) {
    sha.Text(tensor.name);
    sha.Text(TraitsOf(HashedFormat(tensor)).name);
    sha.Number(tensor.dim_count);
    for (uint32_t d = 0; d < tensor.dim_count; ++d) sha.Number(tensor.dims[d]);
    for (; leaf < leaves_.size() && leaves_[leaf].tensor == &tensor; ++leaf) {
      KV_CHECK_EQ(hashed_[leaf], 1);
      sha.Bytes(digests_[leaf].data(), digests_[leaf].size());
    }
  }
  return sha.Finish();
}

std::string HexText(const Digest& digest) {
  std::string text;
  for (const std::byte byte : digest) text += fmt::format("{:02x}", std::to_integer<int>(byte));
  return text;
}

}  // namespace kvasir
