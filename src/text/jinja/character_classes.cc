// The classes of characters that Python's str takes from Unicode 14 beyond the general category.
#include <utf8proc.h>

#include <algorithm>
#include <span>

#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

struct CodeRange {
  uint32_t first;
  uint32_t last;
};

// The property Other_Lowercase.
constexpr CodeRange kOtherLowercase[] = {
    {0xaa, 0xaa},       {0xba, 0xba},       {0x2b0, 0x2b8},     {0x2c0, 0x2c1},
    {0x2e0, 0x2e4},     {0x345, 0x345},     {0x37a, 0x37a},     {0x1d2c, 0x1d6a},
    {0x1d78, 0x1d78},   {0x1d9b, 0x1dbf},   {0x2071, 0x2071},   {0x207f, 0x207f},
    {0x2090, 0x209c},   {0x2170, 0x217f},   {0x24d0, 0x24e9},   {0x2c7c, 0x2c7d},
    {0xa69c, 0xa69d},   {0xa770, 0xa770},   {0xa7f8, 0xa7f9},   {0xab5c, 0xab5f},
    {0x10780, 0x10780}, {0x10783, 0x10785}, {0x10787, 0x107b0}, {0x107b2, 0x107ba},
};

// The property Other_Uppercase.
constexpr CodeRange kOtherUppercase[] = {
    {0x2160, 0x216f}, {0x24b6, 0x24cf}, {0x1f130, 0x1f149}, {0x1f150, 0x1f169}, {0x1f170, 0x1f189},
};

// Ideographs with a numeric value.
constexpr CodeRange kNumericLetters[] = {
    {0x3405, 0x3405},   {0x3483, 0x3483},   {0x382a, 0x382a},   {0x3b4d, 0x3b4d},
    {0x4e00, 0x4e00},   {0x4e03, 0x4e03},   {0x4e07, 0x4e07},   {0x4e09, 0x4e09},
    {0x4e5d, 0x4e5d},   {0x4e8c, 0x4e8c},   {0x4e94, 0x4e94},   {0x4e96, 0x4e96},
    {0x4ebf, 0x4ec0},   {0x4edf, 0x4edf},   {0x4ee8, 0x4ee8},   {0x4f0d, 0x4f0d},
    {0x4f70, 0x4f70},   {0x5104, 0x5104},   {0x5146, 0x5146},   {0x5169, 0x5169},
    {0x516b, 0x516b},   {0x516d, 0x516d},   {0x5341, 0x5341},   {0x5343, 0x5345},
    {0x534c, 0x534c},   {0x53c1, 0x53c4},   {0x56db, 0x56db},   {0x58f1, 0x58f1},
    {0x58f9, 0x58f9},   {0x5e7a, 0x5e7a},   {0x5efe, 0x5eff},   {0x5f0c, 0x5f0e},
    {0x5f10, 0x5f10},   {0x62fe, 0x62fe},   {0x634c, 0x634c},   {0x67d2, 0x67d2},
    {0x6f06, 0x6f06},   {0x7396, 0x7396},   {0x767e, 0x767e},   {0x8086, 0x8086},
    {0x842c, 0x842c},   {0x8cae, 0x8cae},   {0x8cb3, 0x8cb3},   {0x8d30, 0x8d30},
    {0x9621, 0x9621},   {0x9646, 0x9646},   {0x964c, 0x964c},   {0x9678, 0x9678},
    {0x96f6, 0x96f6},   {0xf96b, 0xf96b},   {0xf973, 0xf973},   {0xf978, 0xf978},
    {0xf9b2, 0xf9b2},   {0xf9d1, 0xf9d1},   {0xf9d3, 0xf9d3},   {0xf9fd, 0xf9fd},
    {0x20001, 0x20001}, {0x20064, 0x20064}, {0x200e2, 0x200e2}, {0x20121, 0x20121},
    {0x2092a, 0x2092a}, {0x20983, 0x20983}, {0x2098c, 0x2098c}, {0x2099c, 0x2099c},
    {0x20aea, 0x20aea}, {0x20afd, 0x20afd}, {0x20b19, 0x20b19}, {0x22390, 0x22390},
    {0x22998, 0x22998}, {0x23b1b, 0x23b1b}, {0x2626d, 0x2626d}, {0x2f890, 0x2f890},
};

// Numeric_Type=Digit: superscripts, circled digits and the like.
constexpr CodeRange kOtherDigits[] = {
    {0xb2, 0xb3},       {0xb9, 0xb9},       {0x1369, 0x1371},   {0x19da, 0x19da},
    {0x2070, 0x2070},   {0x2074, 0x2079},   {0x2080, 0x2089},   {0x2460, 0x2468},
    {0x2474, 0x247c},   {0x2488, 0x2490},   {0x24ea, 0x24ea},   {0x24f5, 0x24fd},
    {0x24ff, 0x24ff},   {0x2776, 0x277e},   {0x2780, 0x2788},   {0x278a, 0x2792},
    {0x10a40, 0x10a43}, {0x10e60, 0x10e68}, {0x11052, 0x1105a}, {0x1f100, 0x1f10a},
};

bool InRanges(std::span<const CodeRange> ranges, uint32_t c) {
  const auto found = std::partition_point(ranges.begin(), ranges.end(),
                                          [c](const CodeRange& range) { return range.last < c; });
  return found != ranges.end() && found->first <= c;
}

bool HasCategory(uint32_t c, utf8proc_category_t first, utf8proc_category_t last) {
  const utf8proc_category_t category = utf8proc_category(static_cast<utf8proc_int32_t>(c));
  return category >= first && category <= last;
}

bool HasCategory(uint32_t c, utf8proc_category_t category) {
  return HasCategory(c, category, category);
}

}  // namespace

bool IsDecimal(uint32_t c) { return HasCategory(c, UTF8PROC_CATEGORY_ND); }

bool IsDigit(uint32_t c) { return IsDecimal(c) || InRanges(kOtherDigits, c); }

bool IsNumeric(uint32_t c) {
  return HasCategory(c, UTF8PROC_CATEGORY_ND, UTF8PROC_CATEGORY_NO) || InRanges(kNumericLetters, c);
}

int DecimalValue(uint32_t c) {
  if (!IsDecimal(c)) return -1;
  // Scripts have their ten digits in a row; MATHEMATICAL ones follow each other without a gap.
  if (c >= 0x1D7CE && c <= 0x1D7FF) return static_cast<int>((c - 0x1D7CE) % 10);
  int value = 0;
  while (value < 9 && IsDecimal(c - static_cast<uint32_t>(value) - 1)) ++value;
  return value;
}

bool IsUpper(uint32_t c) {
  return HasCategory(c, UTF8PROC_CATEGORY_LU) || (c >= 0x80 && InRanges(kOtherUppercase, c));
}

bool IsLower(uint32_t c) {
  return HasCategory(c, UTF8PROC_CATEGORY_LL) || (c >= 0x80 && InRanges(kOtherLowercase, c));
}

bool IsTitlecase(uint32_t c) { return HasCategory(c, UTF8PROC_CATEGORY_LT); }

bool IsCased(uint32_t c) { return IsLower(c) || IsUpper(c) || IsTitlecase(c); }

bool StartsIdentifier(uint32_t c) {
  return IsAlpha(c) || c == '_' || HasCategory(c, UTF8PROC_CATEGORY_NL) || c == 0x2118 ||
         c == 0x212e;
}

bool ContinuesIdentifier(uint32_t c) {
  return StartsIdentifier(c) || IsDecimal(c) || c == 0xb7 || c == 0x387 ||
         HasCategory(c, UTF8PROC_CATEGORY_MN, UTF8PROC_CATEGORY_MC) ||
         HasCategory(c, UTF8PROC_CATEGORY_PC);
}

}  // namespace kvasir::jinja
