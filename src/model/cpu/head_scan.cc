#include "model/cpu/head_scan.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <limits>
#include <utility>

#include "base/check.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

constexpr float kInfinity = std::numeric_limits<float>::infinity();
// Bounds of a claim's panels stay in L1 until their tops are found: 64 * 16 floats a row.
constexpr uint32_t kGrain = 64;

constexpr double kMaxCredit = 4;
constexpr double kCreditOfRest = 1.0 / 64;  // So scans that never pay cost 1/64 of the head a step.

// Four maxima, so that the compiler may use vectors: this passes over all bounds.
float TopOfPanel(const float* x, uint32_t count) {
  if (count < kPanelRows) return *std::max_element(x, x + count);
  float most[4] = {x[0], x[1], x[2], x[3]};
  for (size_t i = 4; i < kPanelRows; i += 4) {
    for (size_t j = 0; j < 4; ++j) most[j] = most[j] < x[i + j] ? x[i + j] : most[j];
  }
  return std::max(std::max(most[0], most[1]), std::max(most[2], most[3]));
}

}  // namespace

StatusOr<HeadScan> HeadScan::Create(const PackedMatrix& head, const HeadSketch& sketch,
                                    WorkerTeam& team, float logit_cap) {
  HeadScan scan(head, sketch, team, logit_cap);
  KV_ASSIGN_OR_RETURN(scan.prepared_, HugeBuffer::Allocate(sketch.PreparedBytes(kMaxRows)));
  return scan;
}

HeadScan::HeadScan(const PackedMatrix& head, const HeadSketch& sketch, WorkerTeam& team,
                   float logit_cap)
    : head_(&head), sketch_(&sketch), team_(&team), logit_cap_(logit_cap) {
  tops_.resize(size_t{kMaxRows} * head.panel_count());
  selection_.resize(tops_.size());
  below_.resize(kMaxRows);
  proven_.resize(kMaxRows);
  read_.resize(static_cast<size_t>(team.worker_count()));
}

bool HeadScan::Plan(uint32_t rows, uint32_t largest) {
  uint64_t read = 0;
  for (uint64_t& bytes : read_) read += std::exchange(bytes, 0);
  if (read != 0) {
    const double heads = static_cast<double>(read) / static_cast<double>(PackedBytes(*head_));
    credits_[kind_] = std::min(credits_[kind_] + 1 - heads, kMaxCredit);
  }
  if (rows > kMaxRows || largest > kMaxLargest) return false;
  kind_ = (rows > 1 ? 2 : 0) + (largest > 1 ? 1 : 0);
  if (credits_[kind_] >= 0) return true;
  credits_[kind_] += kCreditOfRest;
  return false;
}

std::span<float> HeadScan::TopsOf(uint32_t row) {
  return std::span(tops_).subspan(size_t{row} * head_->panel_count(), head_->panel_count());
}

uint64_t HeadScan::Run(const Activations& input, uint32_t largest, float* logits, size_t stride,
                       int worker) {
  KV_CHECK_LE(input.rows, kMaxRows);
  KV_CHECK(largest >= 1 && largest <= kMaxLargest);
  team_->For(input.rows, 1, [&](uint32_t row, uint32_t) {
    const std::span<const float> h(input.values + size_t{row} * input.cols, input.cols);
    proven_[row] = sketch_->PrepareRow(h, row, input.rows, prepared_.data()) ? 1 : 0;
  });
  uint64_t bytes = 0;
  const Slice node = team_->NodeOf(worker);
  const Slice panels = node.Of(head_->panel_count(), kGrain);
  team_->ClaimAmong(node, worker, WorkerTeam::Help::kAll, panels.size(), kGrain,
                    [&](uint32_t begin, uint32_t end) {
                      bytes += Bound(input.rows, panels.begin + begin, panels.begin + end, logits,
                                     stride);
                    });
  team_->Barrier();
  team_->For(input.rows, 1,
             [&](uint32_t row, uint32_t) { bytes += FindFloor(input, row, largest); });
  team_->Claim(head_->panel_count(), kGrain, [&](uint32_t begin, uint32_t end) {
    bytes += Rescore(input, begin, end, logits, stride);
  });
  read_[static_cast<size_t>(worker)] += bytes;
  team_->Barrier();
  return bytes;
}

uint64_t HeadScan::Bound(uint32_t rows, uint32_t begin, uint32_t end, float* logits,
                         size_t stride) {
  sketch_->BoundPanels(rows, prepared_.data(), begin, end, logits, stride);
  for (uint32_t row = 0; row < rows; ++row) {
    const std::span<float> tops = TopsOf(row);
    for (uint32_t panel = begin; panel < end; ++panel) {
      const uint32_t first = panel * kPanelRows;
      tops[panel] = TopOfPanel(logits + row * stride + first, head_->rows - first);
    }
  }
  return (end - begin) * sketch_->panel_bytes();
}

// Values up to this are below `largest` in the end, capped or not. SoftCap is near the true
// function to a few units in the last place and not quite monotone, hence the margin.
float HeadScan::LargestLoser(float largest) const {
  if (logit_cap_ == 0.0f) return std::nextafter(largest, -kInfinity);
  constexpr double kMargin = 0x1p-19;
  constexpr float kLeast = 1e-30f;  // Nearer to zero everything may round to it.
  const double capped = SoftCapReference(largest, logit_cap_);
  const double below = capped * (capped > 0 ? 1 - kMargin : 1 + kMargin) / logit_cap_;
  if (below <= -1.0) return -kInfinity;
  const auto loser = static_cast<float>(logit_cap_ * std::atanh(below));
  if (std::abs(loser) < kLeast) return -kLeast;
  return std::min(std::nextafter(loser, -kInfinity), std::nextafter(largest, -kInfinity));
}

uint64_t HeadScan::FindFloor(const Activations& input, uint32_t row, uint32_t largest) {
  below_[row] = -kInfinity;
  if (proven_[row] == 0) return 0;
  const std::span<const float> tops = TopsOf(row);
  uint32_t panels[kMaxLargest];
  const uint32_t panel_count =
      TopK(tops, largest, std::span(selection_).subspan(row * tops.size(), tops.size()), panels);
  float exact[kMaxLargest * kPanelRows];
  float* end = exact;
  for (const uint32_t panel : std::span(panels, panel_count)) {
    const uint32_t first = panel * kPanelRows;
    const PackedMatrix one = MatrixRows(*head_, first, std::min(kPanelRows, head_->rows - first));
    float all_rows[kMaxRows * kPanelRows];
    MatMulPanels(one, input, 0, 1, Store::kAssign, all_rows, kPanelRows);
    end = std::copy_n(all_rows + row * kPanelRows, one.rows, end);
  }
  if (end >= exact + largest && std::all_of(exact, end, [](float x) { return std::isfinite(x); })) {
    std::nth_element(exact, exact + largest - 1, end, std::greater<>());
    below_[row] = LargestLoser(exact[largest - 1]);
  }
  return panel_count * PackedPanelBytes(*head_);
}

uint64_t HeadScan::Rescore(const Activations& input, uint32_t begin, uint32_t end, float* logits,
                           size_t stride) {
  const auto wanted = [&](uint32_t panel) {
    for (uint32_t row = 0; row < input.rows; ++row) {
      if (below_[row] == -kInfinity || TopsOf(row)[panel] > below_[row]) return true;
    }
    return false;
  };
  uint32_t panels = 0;
  for (uint32_t from = begin; from < end; ++from) {
    if (!wanted(from)) continue;
    uint32_t to = from + 1;
    while (to < end && wanted(to)) ++to;
    // As a matrix of their own, so that the product does not prefetch the panels behind them.
    const uint32_t first = from * kPanelRows;
    const PackedMatrix run =
        MatrixRows(*head_, first, std::min(to * kPanelRows, head_->rows) - first);
    PrefetchMatrix(run);
    MatMulPanels(run, input, 0, to - from, Store::kAssign, logits + first, stride);
    panels += to - from;
    from = to;  // Panel `to` is not wanted, or it is `end`.
  }
  for (uint32_t row = 0; logit_cap_ != 0.0f && row < input.rows; ++row) {
    const uint32_t first = begin * kPanelRows;
    const uint32_t last = std::min(end * kPanelRows, head_->rows);
    SoftCap({logits + row * stride + first, last - first}, logit_cap_);
  }
  return panels * PackedPanelBytes(*head_);
}

}  // namespace kvasir
