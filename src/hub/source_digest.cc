#include "hub/source_digest.h"

#include <xxhash.h>

#include <fstream>
#include <vector>

#include "model/weights.h"

namespace kvasir {

Digest HashSource(const ModelSource& source, WorkerTeam& team) {
  WeightsLoadOptions reading;
  source.Connect(reading);
  ModelDigester digester(source.gguf());
  team.Run([&](int) {
    std::vector<std::byte> converted;
    team.For(digester.leaf_count(), 1, [&](uint32_t leaf, uint32_t) {
      const DiskTable tensor(digester.tensor_of(leaf), reading.table);  // It may exceed the memory.
      digester.HashLeaf(leaf, tensor.ReadPart(digester.blocks(leaf), converted));
      reading.release(digester.leaf(leaf));
    });
  });
  return digester.Root();
}

CachedDigest CachedDigest::For(const ModelSource& source, const Digest& digest) {
  // Raise this if a correction converts the same files to other values. tests/compat notices that.
  constexpr uint64_t kConversionVersion = 1;
  std::string text = HexText(digest);
  for (const MappedFile& file : source.files()) text += file.version() + "\n";
  for (const GgufTensor& tensor : source.gguf().tensors()) {
    text += fmt::format("{} {}\n", tensor.name, TraitsOf(tensor.format).name);
  }
  return {digest, XXH3_64bits_withSeed(text.data(), text.size(), kConversionVersion)};
}

std::optional<Digest> CachedDigest::Read(const std::string& path, const ModelSource& source) {
  CachedDigest note;
  std::ifstream(path).read(reinterpret_cast<char*>(&note), sizeof(note));
  return note.HoldsFor(source) ? std::optional(note.digest) : std::nullopt;
}

bool CachedDigest::Write(const std::string& path) const {
  return std::ofstream(path)
      .write(reinterpret_cast<const char*>(this), sizeof(*this))
      .flush()
      .good();
}

}  // namespace kvasir
