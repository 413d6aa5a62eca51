// Resizing and cropping. Resize() gives the bytes of Pillow's Image.resize, with which models were
// trained. They are the same on every processor, because pixels name cached KV.
#ifndef KVASIR_IMAGE_RESIZE_H_
#define KVASIR_IMAGE_RESIZE_H_

#include "image/image.h"

namespace kvasir {

enum class ResizeFilter { kBilinear, kBicubic, kLanczos };

// Besides the result, it holds at most `size.width` x `image.size.height` pixels meanwhile.
// REQUIRES: neither size is empty.
Image Resize(const Image& image, ImageSize size, ResizeFilter filter);

// REQUIRES: the rectangle lies inside the image.
Image Crop(const Image& image, int left, int top, ImageSize size);

}  // namespace kvasir

#endif  // KVASIR_IMAGE_RESIZE_H_
