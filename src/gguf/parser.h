// GgufParser: one pass over a GGUF header, front to back. Internal to GgufFile::Parse.
//
// A field's name is formatted only for an error message, because a Gemma header has half a million
// strings.
#ifndef KVASIR_GGUF_PARSER_H_
#define KVASIR_GGUF_PARSER_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"
#include "gguf/file.h"

namespace kvasir {

// Limits beyond the format's own. Real files stay below a tenth of each.
inline constexpr uint64_t kMaxGgufEntries = 1u << 16;
inline constexpr uint64_t kMaxGgufTensors = 1u << 16;
inline constexpr uint64_t kMaxGgufKeyBytes = 65535;  // The specification's.
inline constexpr uint64_t kMaxTensorNameBytes = 64;  // The specification's.
inline constexpr uint32_t kMaxArrayDepth = 4;        // Arrays of arrays of ...
// Strings and arrays inside arrays, in the whole file. The time for reading grows with them.
inline constexpr uint64_t kMaxGgufElements = uint64_t{1} << 22;
inline constexpr uint64_t kMaxAlignment = 1u << 20;
inline constexpr uint64_t kDefaultAlignment = 32;

class GgufParser {
 public:
  GgufParser(std::span<const std::byte> file, NarrowTensors narrow)
      : file_(file), narrow_(narrow) {}

  StatusOr<GgufFile> Run();

 private:
  Status ReadVersion();
  Status ReadCounts();
  Status ReadEntries();
  Status ReadEntry(uint64_t index);
  Status ReadValue(GgufEntry& entry);
  Status ReadArrayHeader(const GgufEntry& entry, GgufType& element_type, uint64_t& count);
  Status SkipElements(const GgufEntry& entry, GgufType type, uint64_t count, uint32_t depth);
  Status ReadAlignment();
  Status ReadTensors();
  Status ReadTensorEntry(uint64_t index);
  Status ReadTensorDims(GgufTensor& tensor);
  Status ReadTensorFormat(GgufTensor& tensor);
  Status RefuseUnsupportedTypes() const;
  Status RefuseRotatedWeights() const;
  Status RefuseGroupsOf128() const;
  Status PlaceTensors();
  Status PlaceTensor(GgufTensor& tensor);
  Status IndexKeys();
  Status IndexTensors();
  Status RefuseOverlaps() const;

  uint64_t left() const { return file_.size() - at_; }

  // Reads a little-endian number; false when the file ends first.
  template <typename T>
  [[nodiscard]] bool Read(T& value);

  Status EndsInside(std::string_view field) const;

  std::span<const std::byte> file_;
  NarrowTensors narrow_;
  uint64_t at_ = 0;
  uint64_t entry_count_ = 0;
  uint64_t tensor_count_ = 0;
  uint64_t elements_left_ = kMaxGgufElements;
  std::map<uint32_t, uint64_t> unsupported_;  // Tensors that have no kernels here, by type.
  Status first_unsupported_;
  GgufFile out_;
};

}  // namespace kvasir

#endif  // KVASIR_GGUF_PARSER_H_
