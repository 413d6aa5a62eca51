// The instructions of PTX that compute a value from the registers of one thread.
//
// They follow NVIDIA's "Parallel Thread Execution ISA". Only the forms whose results it defines to the
// last bit exist: `add.rn.f32` does, while `add.f32`, which the assembler may fuse, does not.
#ifndef KVASIR_TESTS_GPU_PTX_ARITHMETIC_H_
#define KVASIR_TESTS_GPU_PTX_ARITHMETIC_H_

#include <array>
#include <cstdint>
#include <string_view>

namespace kvasir::ptx {

inline constexpr uint32_t kLanes = 32;

// One register in all lanes of a warp. The bits above its width have any value.
using Register = std::array<uint64_t, kLanes>;

using Arithmetic = Register (*)(const Register& a, const Register& b, const Register& c);

// Null if there is no such instruction. An example of a name is "setp.lt.u32".
Arithmetic FindArithmetic(std::string_view name);

// The sum of the four products of the unsigned bytes of `a` and the signed bytes of `b`.
inline uint32_t DotOfBytes(uint64_t a, uint64_t b) {
  int32_t sum = 0;
  for (int i = 0; i < 32; i += 8) sum += static_cast<uint8_t>(a >> i) * static_cast<int8_t>(b >> i);
  return static_cast<uint32_t>(sum);
}

}  // namespace kvasir::ptx

#endif  // KVASIR_TESTS_GPU_PTX_ARITHMETIC_H_
