// DiskTable: a tensor of which a token reads so few rows that it stays in the model's files.
//
// It is neither repacked nor counted as memory: the page cache keeps the rows that are in use. The
// files must stay mapped. Thread: any.
#ifndef KVASIR_MODEL_DISK_TABLE_H_
#define KVASIR_MODEL_DISK_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "gguf/file.h"
#include "kernels/weights/format.h"

namespace kvasir {

class DiskTable {
 public:
  // Each function may be empty. Ranges are whole blocks in the bytes of the tensor.
  struct Access {
    // Starts to read a range from the disk.
    std::function<void(const GgufTensor&, uint64_t offset, size_t size)> request;
    // Returns buffer.size() bytes. Uses `buffer` only if they need conversion.
    std::function<std::span<const std::byte>(const GgufTensor&, uint64_t offset,
                                             std::span<std::byte> buffer)>
        read;
    std::function<void()> check_unchanged;  // Returns only if the files are as they were.
  };

  DiskTable() = default;
  DiskTable(const GgufTensor& tensor, Access access)
      : tensor_(tensor), access_(std::move(access)) {}

  std::string_view name() const { return tensor_.name; }
  size_t byte_count() const { return tensor_.bytes.size(); }  // 0: the model has no table.
  size_t row_bytes() const { return byte_count() / tensor_.rows(); }

  void CheckUnchanged() const {
    if (access_.check_unchanged) access_.check_unchanged();
  }
  void Request(uint64_t row) const {
    if (access_.request) access_.request(tensor_, row * row_bytes(), row_bytes());
  }
  // REQUIRES: `buffer` has at least row_bytes().
  void Read(uint64_t row, std::span<std::byte> buffer, std::span<float> out) const {
    DequantizeRow(tensor_.format, ReadBytes(row * row_bytes(), buffer.first(row_bytes())), out);
  }
  // The content of some whole blocks of the tensor's bytes: itself, or in `scratch`.
  std::span<const std::byte> ReadPart(std::span<const std::byte> part,
                                      std::vector<std::byte>& scratch) const {
    scratch.resize(part.size());
    return ReadBytes(static_cast<size_t>(part.data() - tensor_.bytes.data()), scratch);
  }

 private:
  std::span<const std::byte> ReadBytes(uint64_t offset, std::span<std::byte> buffer) const {
    return access_.read ? access_.read(tensor_, offset, buffer)
                        : tensor_.bytes.subspan(offset, buffer.size());
  }

  GgufTensor tensor_;
  Access access_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DISK_TABLE_H_
