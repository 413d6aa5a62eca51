// Products: the kernels that multiply matrices of one format, and the choice among them.
//
// All of them give the same bits. Large tiles need the fewest loads, and small ones keep more
// multiprocessors busy. Thread: that of the device.
#ifndef KVASIR_GPU_PRODUCTS_H_
#define KVASIR_GPU_PRODUCTS_H_

#include <cstdint>
#include <span>
#include <vector>

#include "gpu/device.h"
#include "gpu/product_params.h"

namespace kvasir::gpu {

class Products {
 public:
  struct Variant {
    Kernel<ProductParams> kernel;
    uint32_t panels, rows;  // The share of a thread block.
    uint32_t warps;
    uint32_t shared_bytes;
  };

  // Requires the kernels that fit the device and suit up to `max_rows` rows. `device` must outlive
  // this object.
  Products(Device& device, WeightFormat format, uint32_t max_rows);

  std::span<const Variant> variants() const { return variants_; }
  // For so many products of `rows` rows each.
  const Variant& Choose(const Matrix& weights, uint32_t rows, uint32_t count = 1) const;
  // out[row * out_stride + output] = the product, for whole panels.
  void Launch(const Variant& variant, const Matrix& weights, Activations x, float* out,
              uint32_t out_stride, const ExpertGroups& groups = {}) const;

 private:
  Device* device_;
  std::vector<Variant> variants_;
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PRODUCTS_H_
