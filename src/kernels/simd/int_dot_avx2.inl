// Dot products of bytes and 16-bit coefficients, AVX2. Included inside an anonymous namespace after
// vec16_*.inl; int_dot_scalar.inl is the definition. A row of coefficients is kCoefSpan int16.

constexpr int kCoefSpan = 256;  // Coefficients in a row.
constexpr int kCoefBytes = 2;   // From one to the next.
constexpr int kByteZero = 128;
constexpr int kIntRows = 4;  // 4 x 2 sums, 4 parts of bytes, 2 broadcasts and a product.
constexpr int kIntCols = 1;
constexpr int kLoneRows = 4;
constexpr int kUnitUnroll = 8;  // Steps through a unit that are unrolled: all.

struct Ints {
  __m256i lo, hi;
};
struct Bytes {  // [16][4], widened: even and odd bytes of eight columns, twice.
  __m256i part[4];
};
struct Coef {  // For bytes 0 and 2 of a column, and for bytes 1 and 3.
  __m256i even, odd;
};
using Sums = Ints;

inline Ints LoadInts(const int32_t* p) {
  return {_mm256_loadu_si256(reinterpret_cast<const __m256i*>(p)),
          _mm256_loadu_si256(reinterpret_cast<const __m256i*>(p + 8))};
}
inline void StoreInts(int32_t* p, Ints v) {
  _mm256_storeu_si256(reinterpret_cast<__m256i*>(p), v.lo);
  _mm256_storeu_si256(reinterpret_cast<__m256i*>(p + 8), v.hi);
}
inline Ints ZeroInts() { return {_mm256_setzero_si256(), _mm256_setzero_si256()}; }
inline V ToFloat(Ints v) { return {_mm256_cvtepi32_ps(v.lo), _mm256_cvtepi32_ps(v.hi)}; }

constexpr float kCoefShift = kRoundShift;

inline void StoreCoefs(V shifted, uint8_t* row, int at) {
  const __m256i shift = _mm256_castps_si256(_mm256_set1_ps(kCoefShift));
  const __m256i lo = _mm256_sub_epi32(_mm256_castps_si256(shifted.lo), shift);
  const __m256i hi = _mm256_sub_epi32(_mm256_castps_si256(shifted.hi), shift);
  // Each four coefficients are stored in the order 0, 2, 1, 3.
  const __m256i packed = _mm256_permute4x64_epi64(
      _mm256_shufflehi_epi16(_mm256_shufflelo_epi16(_mm256_packs_epi32(lo, hi), 0xD8), 0xD8), 0xD8);
  _mm256_storeu_si256(reinterpret_cast<__m256i*>(row + 2 * at), packed);
}
inline void StoreCoefGroup(const V* shifted, int vectors, uint8_t* row, int at) {
  for (int i = 0; i < vectors; ++i) StoreCoefs(shifted[i], row, at + i * 16);
}
inline int32_t SumCoefs(const uint8_t* row, int at, int count) {
  const __m256i one = _mm256_set1_epi16(1);
  __m256i sum = _mm256_setzero_si256();
  for (int i = at; i < at + count; i += 16) {
    const __m256i x = _mm256_loadu_si256(reinterpret_cast<const __m256i*>(row + 2 * i));
    sum = _mm256_add_epi32(sum, _mm256_madd_epi16(x, one));
  }
  int32_t lane[8];
  _mm256_storeu_si256(reinterpret_cast<__m256i*>(lane), sum);
  int32_t total = 0;
  for (const int32_t x : lane) total += x;
  return total;
}
inline Coef LoadCoef(const uint8_t* row, int quad) {
  int32_t even, odd;
  __builtin_memcpy(&even, row + 8 * quad, 4);
  __builtin_memcpy(&odd, row + 8 * quad + 4, 4);
  return {_mm256_set1_epi32(even), _mm256_set1_epi32(odd)};
}

// As in int_dot_scalar.inl.
inline void StoreTopHalves(const uint16_t* p, int vectors, float* lanes) {
  V largest = LoadHalf(p);
  for (int j = 1; j < vectors; ++j) largest = Max(LoadHalf(p + j * 16), largest);
  Store(lanes, largest);
}
inline V JoinTopHalves(const float* lanes) { return MaxLanes16(lanes); }

// kBits bits from bit kFrom on of each 16-bit word.
template <int kFrom, int kBits>
inline __m256i Field(__m256i words) {
  if (kFrom != 0) words = _mm256_srli_epi16(words, kFrom);
  return kFrom + kBits == 16 ? words : _mm256_and_si256(words, _mm256_set1_epi16((1 << kBits) - 1));
}
template <int kFrom, int kBits>
inline Bytes Fields(const uint8_t* p) {
  const Ints v = LoadInts(reinterpret_cast<const int32_t*>(p));
  return {{Field<kFrom, kBits>(v.lo), Field<kFrom + 8, kBits>(v.lo), Field<kFrom, kBits>(v.hi),
           Field<kFrom + 8, kBits>(v.hi)}};
}
inline Bytes LoadBytes(const uint8_t* p) { return Fields<0, 8>(p); }
inline Bytes LoadLowNibbles(const uint8_t* p) { return Fields<0, 4>(p); }
inline Bytes LoadHighNibbles(const uint8_t* p) { return Fields<4, 4>(p); }

inline Sums ZeroSums() { return ZeroInts(); }
// In assembly, because g++ 12 would reorder the additions until the registers run out.
inline void AddProducts(__m256i& sum, __m256i a, __m256i b) {
  __asm__("vpaddd %1, %0, %0" : "+x"(sum) : "x"(_mm256_madd_epi16(a, b)));
}
inline void Accumulate(Sums& sums, const Bytes& b, Coef a) {
  AddProducts(sums.lo, b.part[0], a.even);
  AddProducts(sums.hi, b.part[2], a.even);
  AddProducts(sums.lo, b.part[1], a.odd);
  AddProducts(sums.hi, b.part[3], a.odd);
}
inline Ints Total(const Sums& sums, Ints start) {
  return {_mm256_add_epi32(start.lo, sums.lo), _mm256_add_epi32(start.hi, sums.hi)};
}
