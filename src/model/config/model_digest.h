// The model digest: the identity of a model's tensors, on which the name of every KV block depends.
//
// SHA-256 over a list of leaves: each leaf is at most kLeafBytes of one tensor's data, and the root
// hashes, in file order, every tensor's name, type and shape with its leaves' digests. So it can be
// computed by many threads in any order, slice by slice while weights are repacked, or later; and
// it does not depend on padding, metadata or the place of the data in the file. CanonicalText
// (model_settings.h) covers the metadata that change results.
//
// Release 0.3.0 computed IQ1 as Q6_K, with the same results unless it rounded a scale. So IQ1 is hashed
// as Q6_K, and each leaf ends with the scales that Q6_K cannot hold.
// Thread: HashLeaf on distinct leaves from any threads; Root after all of them.
#ifndef KVASIR_MODEL_CONFIG_MODEL_DIGEST_H_
#define KVASIR_MODEL_CONFIG_MODEL_DIGEST_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "gguf/file.h"

namespace kvasir {

using Digest = std::array<std::byte, 32>;

class ModelDigester {
 public:
  static constexpr size_t kLeafBytes = size_t{4} << 20;

  explicit ModelDigester(const GgufFile& file);  // `file` must outlive it. O(bytes / kLeafBytes).

  uint32_t leaf_count() const { return static_cast<uint32_t>(leaves_.size()); }
  std::span<const std::byte> leaf(uint32_t i) const { return leaves_[i].bytes; }  // File order.
  // The whole blocks of weights that HashLeaf reads. They include leaf(i).
  std::span<const std::byte> blocks(uint32_t i) const { return leaves_[i].blocks; }
  const GgufTensor& tensor_of(uint32_t i) const { return *leaves_[i].tensor; }
  void HashLeaf(uint32_t i);                                   // REQUIRES: i < leaf_count().
  void HashLeaf(uint32_t i, std::span<const std::byte> copy);  // Reads a copy of blocks(i) instead.
  Digest Root() const;  // REQUIRES: every leaf has been hashed.

 private:
  struct Leaf {
    const GgufTensor* tensor;
    std::span<const std::byte> bytes;
    std::span<const std::byte> blocks;
    size_t hashed_offset;  // In `blocks`, once they have the hashed format.
    size_t hashed_bytes;
  };

  WeightFormat HashedFormat(const GgufTensor& tensor) const;

  const GgufFile* file_;
  bool widens_only_iq1_;  // Other files have no digest to keep, and save the conversion.
  std::vector<Leaf> leaves_;
  std::vector<Digest> digests_;
  std::vector<uint8_t> hashed_;  // Not vector<bool>: threads write neighbours.
};

std::string HexText(const Digest& digest);  // 64 lower-case characters.

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_MODEL_DIGEST_H_
