// Row programs: what a part does to each row between its products, written once for both devices.
//
// A program is a struct of plain values and pointers, with these members:
//
//   kName                    the name of its kernel on a GPU
//   columns(), column_step() Run is called for ranges of all these columns, cut at multiples of the step
//   Run(ops, row, columns)   computes with `ops` only, and never reads or writes a float itself
//
// On the CPU, a worker runs a range, and CpuRowOps (model/cpu/row_ops.h) calls the vector kernels.
// On a GPU, all threads of a block run it together, with BlockRowOps (gpu/kernels/block_ops.h).
#ifndef KVASIR_KERNELS_ROWS_ROW_PROGRAM_H_
#define KVASIR_KERNELS_ROWS_ROW_PROGRAM_H_

#include <cstddef>
#include <cstdint>

// For functions that the host and the GPU both compile. CUDA lets kernels call constexpr functions.
// They are inlined, because the emulator's copies may have instructions that other CPUs lack.
#define KVASIR_SHARED [[gnu::always_inline]] constexpr

namespace kvasir {

struct ColumnRange {
  uint32_t begin, end;

  KVASIR_SHARED uint32_t size() const { return end - begin; }
  // Those that lie in [first, last). They may be none.
  KVASIR_SHARED ColumnRange Within(uint32_t first, uint32_t last) const {
    const auto clamped = [&](uint32_t at) { return at < first ? first : at > last ? last : at; };
    return {clamped(begin), clamped(end)};
  }
};

// For Ops::RmsNorms, which normalizes each group of a row by itself.
struct NormedGroups {
  uint32_t width;
  const float* weights;    // Null: 1.
  uint32_t weight_stride;  // From one group's weights to the next one's.
  float epsilon;
};

// Normalizes `width` floats of each row in place, and then scales them. Without weights, they are 1.
struct NormalizeInPlace {
  static constexpr const char* kName = "normalize_in_place";
  float* rows;
  size_t stride;
  uint32_t width;
  const float* weights;
  float epsilon;
  float scale = 1;

  KVASIR_SHARED uint32_t columns() const { return width; }
  KVASIR_SHARED uint32_t column_step() const { return width; }
  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange /*all*/) const {
    ops.RmsNorms(rows + row * stride, width, {width, weights, 0, epsilon});
    if (scale != 1) ops.Scale(rows + row * stride, scale, width);
  }
};

struct AddRows {
  static constexpr const char* kName = "add_rows";
  float* sums;  // [rows][width], as are the terms.
  const float* terms;
  uint32_t width;

  KVASIR_SHARED uint32_t columns() const { return width; }
  KVASIR_SHARED static uint32_t column_step() { return 1; }
  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    const size_t first = size_t{row} * width + own.begin;
    ops.Add(sums + first, terms + first, own.size());
  }
};

// routed = norm(routed) + norm(dense), for experts beside a dense network (model/layers/experts.h).
struct JoinBranches {
  static constexpr const char* kName = "join_branches";
  NormalizeInPlace routed, dense;

  KVASIR_SHARED uint32_t columns() const { return routed.width; }
  KVASIR_SHARED uint32_t column_step() const { return routed.width; }
  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange all) const {
    routed.Run(ops, row, all);
    dense.Run(ops, row, all);
    ops.Add(routed.rows + row * routed.stride, dense.rows + row * dense.stride, routed.width);
  }
};

// Joins the projections of LayerEmbedding with the rows of its table (model/layers/layer_embedding.h).
struct MixLayerEmbeddings {
  static constexpr const char* kName = "mix_layer_embeddings";
  float* projections;  // [rows][layers][width] They become the result.
  float* looked_up;
  size_t looked_up_stride;
  uint32_t layers, width, d_model;
  const float* norm;
  float epsilon;

  KVASIR_SHARED uint32_t columns() const { return layers * width; }
  KVASIR_SHARED uint32_t column_step() const { return width; }
  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    float* const x = projections + size_t{row} * columns() + own.begin;
    float* const table = looked_up + row * looked_up_stride + own.begin;
    ops.Scale(x, 1.0f / __builtin_sqrtf(static_cast<float>(d_model)), own.size());
    ops.RmsNorms(x, own.size(), {width, norm, 0, epsilon});
    ops.Scale(table, __builtin_sqrtf(static_cast<float>(width)), own.size());
    ops.Add(x, table, own.size());
    ops.Scale(x, __builtin_sqrtf(0.5f), own.size());
  }
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_ROW_PROGRAM_H_
