#include "image/resize.h"

#include <algorithm>
#include <cmath>
#include <numbers>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr int kWeightBits = 22;
constexpr int32_t kHalfOfSum = 1 << (kWeightBits - 1);

// sin(pi x) / (pi x). The C library's sine may differ between machines in its last bit.
double Sinc(double x) {
  if (x == 0) return 1;
  const double whole = std::round(x);
  const double angle = (x - whole) * std::numbers::pi;
  double series = 1;
  for (int n = 24; n > 0; n -= 2) series = 1 - series * angle * angle / (n * (n + 1));
  const double sign = static_cast<int>(whole) % 2 == 0 ? 1 : -1;
  return sign * angle * series / (x * std::numbers::pi);
}

int RadiusOf(ResizeFilter filter) {
  return filter == ResizeFilter::kBilinear ? 1 : filter == ResizeFilter::kBicubic ? 2 : 3;
}

double WeightAt(double distance, ResizeFilter filter) {
  const double x = std::abs(distance);
  if (x >= RadiusOf(filter)) return 0;
  if (filter == ResizeFilter::kBilinear) return 1 - x;
  if (filter == ResizeFilter::kLanczos) return Sinc(x) * Sinc(x / 3);
  return x < 1 ? (1.5 * x - 2.5) * x * x + 1 : (((x - 5) * x + 8) * x - 4) * -0.5;
}

// One pixel of the result is the weighted sum of the source's pixels from `first` on.
struct Taps {
  int first = 0;
  std::vector<int32_t> weights;
};

Taps TapsOf(int index, int from, int to, ResizeFilter filter) {
  const double scale = static_cast<double>(from) / to;
  const double widening = std::max(scale, 1.0);
  const double radius = RadiusOf(filter) * widening;
  const double centre = (index + 0.5) * scale;
  Taps taps{std::max(static_cast<int>(std::floor(centre - radius + 0.5)), 0), {}};
  const int end = std::min(static_cast<int>(std::floor(centre + radius + 0.5)), from);
  std::vector<double> exact;
  double sum = 0;
  for (int i = taps.first; i < end; ++i) {
    sum += exact.emplace_back(WeightAt((i - centre + 0.5) * (1 / widening), filter));
  }
  for (const double weight : exact) {
    taps.weights.push_back(static_cast<int32_t>(std::lround(weight / sum * (1 << kWeightBits))));
  }
  return taps;
}

uint8_t ByteOfSum(int32_t sum) { return std::clamp(sum >> kWeightBits, 0, 255); }

Image ResizeWidth(const Image& image, int width, ResizeFilter filter) {
  std::vector<Taps> columns;
  for (int x = 0; x < width; ++x) columns.push_back(TapsOf(x, image.size.width, width, filter));
  Image result({width, image.size.height});
  uint8_t* out = result.rgb.data();
  for (int y = 0; y < image.size.height; ++y) {
    const uint8_t* line = image.pixel(0, y);
    for (const Taps& taps : columns) {
      const uint8_t* in = line + taps.first * Image::kChannels;
      int32_t red = kHalfOfSum, green = kHalfOfSum, blue = kHalfOfSum;
      for (const int32_t weight : taps.weights) {
        red += *in++ * weight;
        green += *in++ * weight;
        blue += *in++ * weight;
      }
      *out++ = ByteOfSum(red);
      *out++ = ByteOfSum(green);
      *out++ = ByteOfSum(blue);
    }
  }
  return result;
}

Image ResizeHeight(const Image& image, int height, ResizeFilter filter) {
  Image result({image.size.width, height});
  const int count = image.size.width * Image::kChannels;
  std::vector<int32_t> line_sums(count);
  int32_t* const sums = line_sums.data();
  for (int y = 0; y < height; ++y) {
    const Taps taps = TapsOf(y, image.size.height, height, filter);
    std::fill_n(sums, count, kHalfOfSum);
    const uint8_t* in = image.pixel(0, taps.first);
    for (const int32_t weight : taps.weights) {
      for (int i = 0; i < count; ++i) sums[i] += in[i] * weight;
      in += count;
    }
    std::transform(sums, sums + count, result.pixel(0, y), ByteOfSum);
  }
  return result;
}

}  // namespace

Image Resize(const Image& image, ImageSize size, ResizeFilter filter) {
  KV_CHECK(!image.rgb.empty() && size.width > 0 && size.height > 0);
  if (size == image.size) return image;
  if (size.width == image.size.width) return ResizeHeight(image, size.height, filter);
  Image narrowed = ResizeWidth(image, size.width, filter);
  if (size == narrowed.size) return narrowed;
  return ResizeHeight(narrowed, size.height, filter);
}

Image Crop(const Image& image, int left, int top, ImageSize size) {
  KV_CHECK(left >= 0 && left + size.width <= image.size.width);
  KV_CHECK(top >= 0 && top + size.height <= image.size.height);
  Image result(size);
  for (int y = 0; y < size.height; ++y) {
    std::copy_n(image.pixel(left, top + y), size.width * Image::kChannels, result.pixel(0, y));
  }
  return result;
}

}  // namespace kvasir
