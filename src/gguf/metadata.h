// GgufMetadata: collects keys and values, and writes them as a GGUF file without tensors.
//
// Keys are written in alphabetical order, and setting one again replaces its value. Thread: one.
#ifndef KVASIR_GGUF_METADATA_H_
#define KVASIR_GGUF_METADATA_H_

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

class GgufMetadata {
 public:
  void Uint(std::string_view key, uint32_t value);
  void Float(std::string_view key, double value);  // Rounded to float32.
  void Bool(std::string_view key, bool value);
  void String(std::string_view key, std::string_view value);
  void Bytes(std::string_view key, const std::vector<uint8_t>& values);
  void Ints(std::string_view key, const std::vector<int32_t>& values);
  void Longs(std::string_view key, const std::vector<uint64_t>& values);
  void Floats(std::string_view key, const std::vector<float>& values);
  void Bools(std::string_view key, const std::vector<bool>& values);
  void Strings(std::string_view key, const std::vector<std::string>& values);
  void Erase(std::string_view key) { values_.erase(std::string(key)); }

  // Sets all keys of `other`, each with `prefix` in front.
  void Add(const GgufMetadata& other, std::string_view prefix);

  std::string FileBytes() const;

 private:
  std::map<std::string, std::string> values_;  // The type, then the value, as in a file.
};

}  // namespace kvasir

#endif  // KVASIR_GGUF_METADATA_H_
