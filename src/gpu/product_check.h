// Compares what a device makes of a matrix with what the CPU makes of it, bit by bit.
#ifndef KVASIR_GPU_PRODUCT_CHECK_H_
#define KVASIR_GPU_PRODUCT_CHECK_H_

#include <cstdint>
#include <span>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/kernel_trial.h"
#include "gpu/products.h"
#include "kernels/matmul/matmul.h"

namespace kvasir::gpu {

// Normalizes the rows of `x` [rows][matrix.cols], and multiplies them with each of the variants.
Status CheckProducts(KernelTrial& trial, const Products& products, const PackedMatrix& matrix,
                     std::span<const float> x);

// Looks up each row of `table`.
Status CheckEmbeddings(KernelTrial& trial, const PackedMatrix& table);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PRODUCT_CHECK_H_
