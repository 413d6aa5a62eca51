// MappedParts: a model file, or all parts of one that was split, mapped read-only.
//
// The parts lie in one folder and are called NAME-00001-of-00003.gguf and so on. Opening any of
// them opens all. Their content is not read here: GgufFile::ParseParts checks that they belong
// together.
// Thread: as MappedFile.
#ifndef KVASIR_IO_MAPPED_PARTS_H_
#define KVASIR_IO_MAPPED_PARTS_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "io/mapped_file.h"

namespace kvasir {

inline constexpr uint32_t kMaxFileParts = 1024;

// The name of a part, split up: `stem` is everything before "-00001-of-00003.gguf".
struct PartName {
  std::string stem;
  uint32_t number = 0;  // From 1.
  uint32_t count = 0;
};
std::optional<PartName> ReadPartName(std::string_view path);
// The name of another part of the same model. REQUIRES: 1 <= number <= count.
std::string NameOfPart(const PartName& name, uint32_t number);

class MappedParts {
 public:
  // Fails like MappedFile::Open, and names the part if it is not `path`. kInvalidArgument: more
  // than kMaxFileParts parts.
  static StatusOr<MappedParts> Open(const std::string& path);

  MappedParts() = default;
  // The bytes of all parts in order; one element if the file is not split.
  std::span<const std::span<const std::byte>> parts() const { return parts_; }
  const std::vector<MappedFile>& files() const { return files_; }

 private:
  std::vector<MappedFile> files_;
  std::vector<std::span<const std::byte>> parts_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_MAPPED_PARTS_H_
