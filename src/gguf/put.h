// Appends numbers and strings in the form that they have in a GGUF file. Internal to the writers.
#ifndef KVASIR_GGUF_PUT_H_
#define KVASIR_GGUF_PUT_H_

#include <cstdint>
#include <cstring>
#include <string>
#include <string_view>

namespace kvasir {

inline constexpr uint32_t kWrittenGgufVersion = 3;

template <typename T>
void Put(std::string& to, T value) {
  char bytes[sizeof(T)];
  std::memcpy(bytes, &value, sizeof(T));
  to.append(bytes, sizeof(T));
}

inline void PutString(std::string& to, std::string_view text) {
  Put(to, static_cast<uint64_t>(text.size()));
  to += text;
}

}  // namespace kvasir

#endif  // KVASIR_GGUF_PUT_H_
