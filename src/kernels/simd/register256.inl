// Registers of 256 bits, for kernels that have one source for both widths of x86. register512.inl has
// the same names. Included inside an anonymous namespace.

#define KV_MM(name) _mm256_##name  // An intrinsic that both widths have.
#define KV_IN_REGISTER "+x"        // The constraint of an operand that assembly may change.

using IntRegister = __m256i;
using FloatRegister = __m256;
constexpr int kRegisterLanes = 8;
constexpr int kLineRegisters = 2;  // Registers for a line of 64 bytes, or 16 outputs.

inline IntRegister LoadRegister(const void* p) {
  return _mm256_loadu_si256(static_cast<const __m256i*>(p));
}
inline IntRegister Xor(IntRegister a, IntRegister b) { return _mm256_xor_si256(a, b); }
inline FloatRegister AsFloats(IntRegister x) { return _mm256_castsi256_ps(x); }
inline IntRegister AsInts(FloatRegister x) { return _mm256_castps_si256(x); }
