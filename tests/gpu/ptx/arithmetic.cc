#include "tests/gpu/ptx/arithmetic.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <functional>
#include <map>
#include <string>
#include <type_traits>

#include "kernels/rows/row_ops.h"

namespace kvasir::ptx {
namespace {

template <typename T>
T ValueOf(uint64_t bits) {
  if constexpr (std::is_same_v<T, float>) {
    return std::bit_cast<float>(static_cast<uint32_t>(bits));
  } else {
    return static_cast<T>(bits);
  }
}

template <typename T>
uint64_t BitsOf(T value) {
  if constexpr (std::is_same_v<T, float>) {
    return std::isnan(value) ? 0x7FFFFFFF : std::bit_cast<uint32_t>(value);  // The GPU's only NaN.
  } else {
    return static_cast<uint64_t>(value);
  }
}

// The instruction that reads its one to three operands as T, and applies `Function` in each lane.
template <typename T, typename Function>
Arithmetic Each(Function /*function*/) {
  return [](const Register& a, const Register& b, const Register& c) {
    Register result;
    for (uint32_t i = 0; i < kLanes; ++i) {
      if constexpr (std::is_invocable_v<Function, T>) {
        result[i] = BitsOf(Function{}(ValueOf<T>(a[i])));
      } else if constexpr (std::is_invocable_v<Function, T, T>) {
        result[i] = BitsOf(Function{}(ValueOf<T>(a[i]), ValueOf<T>(b[i])));
      } else {
        result[i] = BitsOf(Function{}(ValueOf<T>(a[i]), ValueOf<T>(b[i]), ValueOf<T>(c[i])));
      }
    }
    return result;
  };
}

using Table = std::map<std::string, Arithmetic, std::less<>>;

// The low bits of these results depend only on the low bits of the operands, so one form serves all types.
void AddBitwise(Table& table, const std::string& type) {
  using Bits = uint64_t;
  table["mov." + type] = Each<Bits>([](Bits a) { return a; });
  table["selp." + type] = Each<Bits>([](Bits a, Bits b, Bits c) { return (c & 1) != 0 ? a : b; });
  if (type == "f32") return;
  table["add." + type] = Each<Bits>(std::plus());
  table["sub." + type] = Each<Bits>(std::minus());
  table["neg." + type] = Each<Bits>(std::negate());
  table["mul.lo." + type] = Each<Bits>(std::multiplies());
  table["mad.lo." + type] = Each<Bits>([](Bits a, Bits b, Bits c) { return a * b + c; });
  table["and." + type] = Each<Bits>(std::bit_and());
  table["or." + type] = Each<Bits>(std::bit_or());
  table["xor." + type] = Each<Bits>(std::bit_xor());
  table["not." + type] = Each<Bits>(std::bit_not());
  table["shl." + type] =
      Each<Bits>([](Bits a, Bits b) { return static_cast<uint32_t>(b) < 64 ? a << (b & 63) : 0; });
}

template <typename T>
void AddComparisons(Table& table, const std::string& type) {
  table["setp.eq." + type] = Each<T>(std::equal_to());
  table["setp.ne." + type] = Each<T>([](T a, T b) { return a < b || b < a; });
  table["setp.lt." + type] = Each<T>(std::less());
  table["setp.le." + type] = Each<T>(std::less_equal());
  table["setp.gt." + type] = Each<T>(std::greater());
  table["setp.ge." + type] = Each<T>(std::greater_equal());
}

template <typename T>
void AddIntegers(Table& table, const std::string& type) {
  using Wide = std::conditional_t<std::is_signed_v<T>, int64_t, uint64_t>;
  AddComparisons<T>(table, type);
  table["min." + type] = Each<T>([](T a, T b) { return std::min(a, b); });
  table["max." + type] = Each<T>([](T a, T b) { return std::max(a, b); });
  table["mul.wide." + type] = Each<T>([](T a, T b) { return Wide{a} * b; });
  table["div." + type] = Each<T>([](T a, T b) { return b == 0 ? ~Wide{} : Wide{a} / b; });
  table["rem." + type] = Each<T>([](T a, T b) { return b == 0 ? ~Wide{} : Wide{a} % b; });
  table["shr." + type] = Each<uint64_t>([](uint64_t a, uint64_t b) {
    const Wide value = static_cast<T>(a);
    return static_cast<uint32_t>(b) < 64 ? value >> (b & 63) : value >> 63 >> 1;
  });
  table["cvt.rn.f32." + type] = Each<T>([](T a) { return static_cast<float>(a); });
  for (const char* to : {"cvt.u16.", "cvt.s16.", "cvt.u32.", "cvt.s32.", "cvt.u64.", "cvt.s64."}) {
    table[to + type] = Each<T>([](T a) { return a; });
  }
}

// A NaN is ignored, and +0 is larger than -0.
float Larger(float a, float b) {
  return a == b && std::signbit(a) ? b : a == b ? a : std::fmax(a, b);
}

void AddFloats(Table& table) {
  AddComparisons<float>(table, "f32");
  table["setp.leu.f32"] = Each<float>([](float a, float b) { return !(a > b); });
  table["setp.geu.f32"] = Each<float>([](float a, float b) { return !(a < b); });
  table["setp.neu.f32"] = Each<float>(std::not_equal_to());
  table["setp.num.f32"] = Each<float>([](float a, float b) { return !std::isunordered(a, b); });
  table["setp.nan.f32"] = Each<float>([](float a, float b) { return std::isunordered(a, b); });
  table["add.rn.f32"] = Each<float>(std::plus());
  table["sub.rn.f32"] = Each<float>(std::minus());
  table["mul.rn.f32"] = Each<float>(std::multiplies());
  table["div.rn.f32"] = Each<float>(std::divides());
  table["neg.f32"] = Each<float>(std::negate());
  table["abs.f32"] = Each<float>([](float a) { return std::fabs(a); });
  table["fma.rn.f32"] = Each<float>([](float a, float b, float c) { return std::fma(a, b, c); });
  table["rcp.rn.f32"] = Each<float>([](float a) { return 1.0f / a; });
  table["sqrt.rn.f32"] = Each<float>([](float a) { return std::sqrt(a); });
  table["max.f32"] = Each<float>([](float a, float b) { return Larger(a, b); });
  table["min.f32"] = Each<float>([](float a, float b) { return -Larger(-a, -b); });
  table["max.NaN.f32"] =
      Each<float>([](float a, float b) { return std::isunordered(a, b) ? NAN : Larger(a, b); });
  table["min.NaN.f32"] =
      Each<float>([](float a, float b) { return std::isunordered(a, b) ? NAN : -Larger(-a, -b); });
  table["cvt.f32.f16"] = Each<uint16_t>([](uint16_t a) { return FloatFromHalf(a); });
  table["cvt.rn.f16.f32"] =
      Each<float>([](float a) { return std::isnan(a) ? 0x7FFF : HalfFromFloat(a); });
}

// Each nibble of `selector` chooses one of the eight bytes. Its top bit asks for the byte's sign instead.
uint32_t PermuteBytes(uint32_t low, uint32_t high, uint32_t selector) {
  const uint64_t bytes = low | uint64_t{high} << 32;
  uint32_t result = 0;
  for (uint32_t i = 0; i < 4; ++i, selector >>= 4) {
    const auto byte = static_cast<int8_t>(bytes >> (selector & 7) * 8);
    result |= uint32_t{static_cast<uint8_t>((selector & 8) != 0 ? byte >> 7 : byte)} << 8 * i;
  }
  return result;
}

uint64_t BitField(uint64_t value, uint8_t first, uint8_t count) {
  return first > 63 ? 0 : value >> first & (count > 63 ? ~uint64_t{0} : (uint64_t{1} << count) - 1);
}

// The field's top bit is its sign. A field that reaches beyond the word ends with the word.
int64_t SignedBitField(int32_t value, uint8_t first, uint8_t count) {
  if (count == 0) return 0;
  const int above = 64 - std::min<int>(count, 32);
  return int64_t{value} >> std::min<int>(first, 31) << above >> above;
}

Table MakeTable() {
  Table table;
  for (const char* type :
       {"pred", "b16", "b32", "b64", "s16", "s32", "s64", "u16", "u32", "u64", "f32"}) {
    AddBitwise(table, type);
  }
  AddIntegers<int16_t>(table, "s16");
  AddIntegers<int32_t>(table, "s32");
  AddIntegers<int64_t>(table, "s64");
  AddIntegers<uint16_t>(table, "u16");
  AddIntegers<uint32_t>(table, "u32");
  AddIntegers<uint64_t>(table, "u64");
  AddFloats(table);
  using Word = uint32_t;
  table["setp.eq.b32"] = table["setp.eq.u32"];
  // A generic address of global memory is its global address.
  table["cvta.global.u64"] = table["cvta.to.global.u64"] = table["mov.u64"];
  table["bfe.u32"] = Each<Word>([](Word a, Word b, Word c) { return BitField(a, b, c); });
  table["bfe.s32"] = Each<int32_t>([](int a, int b, int c) { return SignedBitField(a, b, c); });
  table["prmt.b32"] = Each<Word>([](Word a, Word b, Word c) { return PermuteBytes(a, b, c); });
  table["dp4a.u32.s32"] = Each<Word>([](Word a, Word b, Word c) { return DotOfBytes(a, b) + c; });
  return table;
}

}  // namespace

Arithmetic FindArithmetic(std::string_view name) {
  static const Table table = MakeTable();
  const auto found = table.find(name);
  return found == table.end() ? nullptr : found->second;
}

}  // namespace kvasir::ptx
