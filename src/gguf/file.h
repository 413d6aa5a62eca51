// GgufFile: the parsed header of a GGUF model file (versions 2 and 3, little endian).
//
// Does no I/O and copies nothing: names, strings, arrays and tensor data are views into the span given
// to Parse, which must outlive the GgufFile and everything obtained from it. It describes the
// container. ReadModelConfig (model_config.h) and ReadTokenizerFields (tokenizer_fields.h) interpret
// the content.
//
// The bytes are input from outside. Every count, length, offset, dimension and alignment is
// checked, in arithmetic that cannot overflow, before anything is allocated in proportion to it.
// An error is one line with the field and its byte offset; the caller adds the file's name. Invariant:
// every view lies inside the span; keys and tensor names are unique; no two tensors share a byte.
// Thread: immutable. Source: the GGUF specification (ggml repository, docs/gguf.md);
// docs/MODELS.md.
#ifndef KVASIR_GGUF_FILE_H_
#define KVASIR_GGUF_FILE_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/value.h"
#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr uint32_t kMaxTensorDims = 4;

struct NarrowFormat;

// What parsing does with tensors in a NarrowFormat (kernels/weights/narrow_formats.h). If they are
// accepted, their `bytes` are the file's, and the caller must replace them with SetWidenedBytes.
enum class NarrowTensors : uint8_t { kRefuse, kAccept };

struct GgufTensor {
  std::string_view name;
  WeightFormat format = WeightFormat::kF32;
  uint32_t dim_count = 0;                // 1..4.
  uint64_t dims[kMaxTensorDims] = {};    // dims[0] is contiguous; 1 beyond dim_count; none is 0.
  uint64_t entry_offset = 0;             // Where the tensor's entry in the header is, for messages.
  uint64_t data_offset = 0;              // Where its data begins, from the start of its file.
  std::span<const std::byte> bytes;      // rows() rows of FileRowBytes(format, cols()).
  const NarrowFormat* narrow = nullptr;  // The format in the file, if `format` is a wider one.

  uint64_t cols() const { return dims[0]; }
  uint64_t rows() const { return dims[1] * dims[2] * dims[3]; }
};

class GgufFile {
 public:
  // O(header). kInvalidArgument if the file is malformed or only a part of a split file;
  // kUnimplemented if it is valid but not supported (big endian, version 1, a tensor type without
  // kernels).
  static StatusOr<GgufFile> Parse(std::span<const std::byte> file,
                                  NarrowTensors narrow = NarrowTensors::kRefuse);

  // All parts of a split file, in order. The metadata come from the first part, the tensors from all.
  // kInvalidArgument, with the number of the part, if they do not belong together. A single part is
  // parsed as by Parse. REQUIRES: at least one part.
  static StatusOr<GgufFile> ParseParts(std::span<const std::span<const std::byte>> parts,
                                       NarrowTensors narrow = NarrowTensors::kRefuse);

  // The metadata of `header`, a file without tensors, together with tensors that lie anywhere. This is
  // how a hub folder is presented; version() is 0. REQUIRES: the tensors are as Parse would give them.
  static StatusOr<GgufFile> Assemble(std::span<const std::byte> header,
                                     std::vector<GgufTensor> tensors, uint64_t file_bytes);

  // Gives tensors()[index] other bytes. REQUIRES: they have the size of its `format`.
  void SetWidenedBytes(size_t index, std::span<const std::byte> bytes);

  // Invalidates all pointers to tensors. REQUIRES: `names` is sorted.
  void RemoveTensors(std::span<const std::string_view> names);

  // These tensors with the metadata of `other`, whose bytes must outlive the result as well.
  GgufFile WithMetadataOf(const GgufFile& other) const;

  // Calls `read` with a copy of this file, and returns the keys that it did not ask for.
  std::vector<std::string_view> KeysUnreadBy(void (*read)(const GgufFile&)) const;

  uint32_t version() const { return version_; }
  uint64_t alignment() const { return alignment_; }
  uint64_t data_begin() const { return data_begin_; }      // Where tensor data starts (first part).
  uint64_t file_bytes() const { return file_bytes_; }      // Sum over all parts.
  uint64_t tensor_bytes() const { return tensor_bytes_; }  // Sum over tensors, without padding.

  std::span<const GgufEntry> entries() const { return entries_; }   // In file order.
  std::span<const GgufTensor> tensors() const { return tensors_; }  // In file order.
  const GgufEntry* FindEntry(std::string_view key) const;           // nullptr when absent.
  const GgufTensor* FindTensor(std::string_view name) const;        // nullptr when absent.

  // nullopt when the key is absent or its value is not of the kind (an integer that is not
  // negative; a float or double; a bool; a string).
  std::optional<uint64_t> FindUint(std::string_view key) const;
  std::optional<double> FindFloat(std::string_view key) const;
  std::optional<bool> FindBool(std::string_view key) const;
  std::optional<std::string_view> FindString(std::string_view key) const;

  // The same, but a missing key or another kind is an error that names the key and its offset.
  StatusOr<uint64_t> GetUint(std::string_view key) const;
  StatusOr<double> GetFloat(std::string_view key) const;
  StatusOr<std::string_view> GetString(std::string_view key) const;

  // The same, `fallback` when the key is absent; another kind is still an error.
  StatusOr<uint64_t> GetUintOr(std::string_view key, uint64_t fallback) const;
  StatusOr<double> GetFloatOr(std::string_view key, double fallback) const;
  StatusOr<bool> GetBoolOr(std::string_view key, bool fallback) const;
  StatusOr<std::string_view> GetStringOr(std::string_view key, std::string_view fallback) const;

  // Arrays; an absent key gives an empty view, elements of another kind an error.
  StatusOr<GgufStrings> GetStrings(std::string_view key) const;
  StatusOr<GgufNumbers> GetNumbers(std::string_view key) const;

 private:
  friend class GgufParser;
  GgufFile() = default;
  Status IndexParts();

  uint64_t file_bytes_ = 0;
  uint32_t version_ = 0;
  uint64_t alignment_ = 0;
  uint64_t data_begin_ = 0;
  uint64_t tensor_bytes_ = 0;
  std::vector<GgufEntry> entries_;
  std::vector<GgufTensor> tensors_;
  std::vector<uint32_t> entries_by_key_;   // Indices into entries_, sorted by key.
  std::vector<uint32_t> tensors_by_name_;  // Indices into tensors_, sorted by name.
  std::vector<bool>* is_read_ = nullptr;   // By entry; only in the copy of KeysUnreadBy.
};

}  // namespace kvasir

#endif  // KVASIR_GGUF_FILE_H_
