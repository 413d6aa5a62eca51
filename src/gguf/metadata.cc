#include "gguf/metadata.h"

#include <type_traits>

#include "gguf/put.h"
#include "gguf/value.h"

namespace kvasir {
namespace {

template <typename T>
void PutValue(std::string& to, const T& value) {
  if constexpr (std::is_arithmetic_v<T>) {
    Put(to, value);
  } else {
    PutString(to, value);
  }
}

template <typename T>
std::string ScalarBytes(GgufType type, const T& value) {
  std::string bytes;
  Put(bytes, type);
  PutValue(bytes, value);
  return bytes;
}

template <typename T>
std::string ArrayBytes(GgufType type, const std::vector<T>& values) {
  std::string bytes;
  Put(bytes, GgufType::kArray);
  Put(bytes, type);
  Put(bytes, static_cast<uint64_t>(values.size()));
  for (const auto& value : values) PutValue<T>(bytes, value);
  return bytes;
}

}  // namespace

void GgufMetadata::Uint(std::string_view key, uint32_t value) {
  values_[std::string(key)] = ScalarBytes(GgufType::kUint32, value);
}

void GgufMetadata::Float(std::string_view key, double value) {
  values_[std::string(key)] = ScalarBytes(GgufType::kFloat32, static_cast<float>(value));
}

void GgufMetadata::Bool(std::string_view key, bool value) {
  values_[std::string(key)] = ScalarBytes(GgufType::kBool, value);
}

void GgufMetadata::String(std::string_view key, std::string_view value) {
  values_[std::string(key)] = ScalarBytes(GgufType::kString, value);
}

void GgufMetadata::Bytes(std::string_view key, const std::vector<uint8_t>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kUint8, values);
}

void GgufMetadata::Ints(std::string_view key, const std::vector<int32_t>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kInt32, values);
}

void GgufMetadata::Longs(std::string_view key, const std::vector<uint64_t>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kUint64, values);
}

void GgufMetadata::Floats(std::string_view key, const std::vector<float>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kFloat32, values);
}

void GgufMetadata::Bools(std::string_view key, const std::vector<bool>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kBool, values);
}

void GgufMetadata::Strings(std::string_view key, const std::vector<std::string>& values) {
  values_[std::string(key)] = ArrayBytes(GgufType::kString, values);
}

void GgufMetadata::Add(const GgufMetadata& other, std::string_view prefix) {
  for (const auto& [key, value] : other.values_) values_[std::string(prefix) + key] = value;
}

std::string GgufMetadata::FileBytes() const {
  std::string bytes = "GGUF";
  Put(bytes, kWrittenGgufVersion);
  Put(bytes, uint64_t{0});  // Tensors.
  Put(bytes, static_cast<uint64_t>(values_.size()));
  for (const auto& [key, value] : values_) {
    PutString(bytes, key);
    bytes += value;
  }
  return bytes;
}

}  // namespace kvasir
