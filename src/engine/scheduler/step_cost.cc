#include "engine/scheduler/step_cost.h"

#include <algorithm>
#include <bit>
#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

// Steps without prompts.
constexpr double kSmoothing = 0.2;  // Weight of the newest step.
constexpr uint64_t kFresh =
    256;  // An average that was renewed within so many steps does not drift;
constexpr double kDrift = 1.0 / 512.0;  // others do, by this share a step.
constexpr uint64_t kRenewed = 128;      // A time is known if it was measured within so many steps
constexpr uint32_t kEnough = 3;         // and so many times.
// If unknown, another row adds this share of its arithmetic to a step that waits for memory.
constexpr double kRowShare = 0.8;
constexpr double kMaxSurprise =
    2.0;  // A single step counts for at most so many times its prediction.

// A step of few rows waits for memory while its arithmetic is idle. Prompt rows use that time, except
// for this share: between 0.3 and 0.7 with the kernels for x86.
constexpr double kLostShare = 0.5;
// Most of that loss is the unpacking of weights. This part of it remains without.
constexpr double kLostWithoutUnpacking = 0.3;
// The overhead of a step until it is measured. It is that of a machine with much arithmetic, because
// pieces that are too large cost less than pieces that are too small.
constexpr double kAssumedOverheadRows = 20.0;

// Weight of the newest step in the learned rate of prompt rows. A step that took longer
// than predicted delayed running answers, so it counts at once; a faster one counts after about ten steps.
constexpr double kSlower = 0.6;
constexpr double kFaster = 0.2;
// The depth cost is learned from steps of at least kPromptRows rows, in which arithmetic and not
// memory decides the time. Each step multiplies the weight of the older ones by kKept. The ratio in
// the options counts as much as the share kPrior of what was measured.
constexpr uint32_t kPromptRows = 64;
constexpr double kKept = 0.99;
constexpr double kPrior = 0.001;
constexpr double kMaxOff = 8.0;

}  // namespace

StepCost::StepCost(const Options& options)
    : options_(options), lone_(ShapeOf(2) - 1.0), macs_per_us_(options.initial_macs_per_us) {
  KV_CHECK_GT(options.linear_macs, 0.0);
  KV_CHECK_GT(options.initial_macs_per_us, 0.0);
}

double StepCost::ExpertsRead(double rows) const {
  if (options_.expert_macs == 0.0) return 1.0;
  return (1.0 - std::pow(1.0 - options_.chosen_share, rows)) / options_.chosen_share;
}

double StepCost::ShapeOf(double rows) const {
  const double in_experts = options_.expert_macs / options_.linear_macs;
  const double arithmetic = 1.0 + kRowShare / options_.device.macs_per_read() * (rows - 1);
  return arithmetic + in_experts * std::max(0.0, ExpertsRead(rows) - arithmetic);
}

double StepCost::LinearWork(uint32_t rows) const {
  if (options_.expert_macs == 0.0) return rows * options_.linear_macs;
  const double waiting = std::max(0.0, options_.device.macs_per_read() * ExpertsRead(rows) - rows);
  return rows * options_.linear_macs + waiting * options_.expert_macs;
}

uint32_t StepCost::SizeOf(uint32_t rows) {
  if (rows <= kExactRows) return rows;
  const auto doublings = static_cast<uint32_t>(std::bit_width((rows - 1) / kExactRows)) - 1;
  const uint32_t quarter = ((rows - 1) >> doublings) % kExactRows / (kExactRows / 4);
  return std::min(kExactRows + 1 + 4 * doublings + quarter, kSizes - 1);
}

double StepCost::ContextFactor(uint32_t rows, uint32_t guess_rows) const {
  return 1.0 + options_.context_share * stream_context_ * (rows - guess_rows) / ShapeOf(rows);
}

void StepCost::ObserveDecode(uint32_t rows, TimeUs elapsed_us, uint32_t guess_rows) {
  if (rows == 0 || elapsed_us <= 0) return;
  double elapsed = static_cast<double>(elapsed_us) / ContextFactor(rows, guess_rows);
  // A step that a neighbour disturbed must not spoil its number of rows for long.
  const double expected = decode_measured_ ? PredictWithoutContext(rows) : elapsed;
  elapsed = std::clamp(elapsed, expected / kMaxSurprise, expected * kMaxSurprise);
  Size& own = sizes_[SizeOf(rows)];
  // What drifted is an estimate: the first measurement puts it right at once.
  const bool is_fresh = IsFresh(own);
  own.us = is_fresh ? own.us + kSmoothing * (elapsed - own.us) : elapsed;
  own.rows = is_fresh ? own.rows + kSmoothing * (rows - own.rows) : rows;
  own.count = std::min(own.count + 1, kEnough);
  own.measured_at = ++step_count_;
  decode_measured_ = true;
  for (Size& other : sizes_) {
    if (other.us == 0.0 || IsFresh(other)) continue;
    const double assumed = own.us * ShapeOf(other.rows) / ShapeOf(own.rows);
    other.us += kDrift * (assumed - other.us);
  }
}

bool StepCost::IsFresh(const Size& size) const {
  return size.us > 0.0 && step_count_ - size.measured_at < kFresh;
}

bool StepCost::KnowsDecode(uint32_t rows) const {
  const Size& size = sizes_[SizeOf(rows)];
  return !decode_measured_ || (size.count == kEnough && step_count_ - size.measured_at < kRenewed);
}

double StepCost::PredictDecode(uint32_t rows, uint32_t guess_rows) const {
  KV_CHECK_GT(rows, 0u);
  return PredictWithoutContext(rows) * ContextFactor(rows, guess_rows);
}

double StepCost::PredictWithoutContext(uint32_t rows) const {
  if (!decode_measured_) return ShapeOf(rows);
  uint32_t first = SizeOf(rows), last = first;
  while (first > 0 && (sizes_[first].us == 0.0 || sizes_[first].rows > rows)) --first;
  while (last < kSizes && sizes_[last].rows < rows) ++last;
  const Size& below = sizes_[first];
  if (first == last) return below.us;
  if (last == kSizes) {
    // No larger step was ever measured. Assume that rows are cheap up to twice the measured number, so
    // that sizes are tried by doubling, or while the device surely waits for its memory. Beyond that,
    // assume the worst: time grows like the rows.
    const double cheap =
        std::min<double>(rows, std::max(2 * below.rows, options_.device.macs_per_read() / 4));
    return below.us * ShapeOf(cheap) / ShapeOf(below.rows) * rows / cheap;
  }
  const Size& above = sizes_[last];
  if (first == 0) return above.us * ShapeOf(rows) / ShapeOf(above.rows);
  return below.us + (rows - below.rows) / (above.rows - below.rows) * (above.us - below.us);
}

double StepCost::PredictGuessing(uint32_t stream_count, uint32_t rows) const {
  return stream_count == 1 && lone_.is_measured() ? lone_.Predict(rows)
                                                  : PredictDecode(rows, rows - stream_count);
}

double StepCost::Work(uint32_t rows, uint32_t depth) const {
  const double n = rows;
  // Rows see depth, depth + 1, ..., depth + rows - 1 tokens before them.
  return LinearWork(rows) + options_.attention_macs * (n * depth + n * (n - 1) / 2);
}

uint32_t StepCost::RowsWithin(double budget_us, uint32_t depth, uint32_t limit) const {
  const double budget = budget_us * macs_per_us_;
  uint32_t low = 0, high = limit;  // RowsCost grows with the rows: bisect.
  while (low < high) {
    const uint32_t middle = low + (high - low + 1) / 2;
    if (Work(middle, depth) <= budget) {
      low = middle;
    } else {
      high = middle - 1;
    }
  }
  return low;
}

double StepCost::OverheadRows(uint32_t stream_count, double streams_work) const {
  // A step with a piece of a prompt reads about all experts.
  const double experts =
      options_.device.macs_per_read() * options_.expert_macs / options_.chosen_share;
  const double experts_rows = kLostShare * experts / options_.linear_macs;
  if (!decode_measured_ || !rate_measured_) return kAssumedOverheadRows + experts_rows;
  const double alone = PredictDecode(std::max(stream_count, 1u)) * macs_per_us_;
  const double busy = std::min(alone, streams_work);
  return (busy + kLostShare * (alone - busy)) / options_.linear_macs + experts_rows;
}

double StepCost::LoneOverheadRows() const {
  return OverheadRows(0, 0) * (options_.unpacks_weights ? 1.0 : kLostWithoutUnpacking);
}

void StepCost::LearnRate(double work, TimeUs elapsed_us) {
  if (elapsed_us <= 0) return;
  const double rate = work / static_cast<double>(elapsed_us);
  // One absurd measurement (a suspended machine) must not stall prefill for long.
  const double bounded = std::clamp(rate, macs_per_us_ / 4, macs_per_us_ * 4);
  macs_per_us_ += (bounded < macs_per_us_ ? kSlower : kFaster) * (bounded - macs_per_us_);
}

void StepCost::ObservePromptsBesideStreams(double work, TimeUs elapsed_us) {
  LearnRate(work, elapsed_us);
}

void StepCost::ObserveLargeStep(double work, TimeUs elapsed_us) {
  if (!rate_measured_ && elapsed_us > 0) {
    macs_per_us_ = work / static_cast<double>(elapsed_us);
    rate_measured_ = true;
  }
  LearnRate(work, elapsed_us);
}

void StepCost::ObservePrompts(double work, uint32_t rows, TimeUs elapsed_us) {
  if (rows >= kRateRows) ObserveLargeStep(work, elapsed_us);
  if (rows >= kRateRows && elapsed_us > 0)
    alone_macs_per_us_ = work / static_cast<double>(elapsed_us);
  if (rows < kPromptRows || elapsed_us <= 0 || options_.attention_macs <= 0.0) return;
  const double r = LinearWork(rows) / options_.linear_macs;
  const double p = std::max(0.0, (work - LinearWork(rows)) / options_.attention_macs);
  const double t = static_cast<double>(elapsed_us);
  rr_ = kKept * rr_ + r * r;
  rp_ = kKept * rp_ + r * p;
  pp_ = kKept * pp_ + p * p;
  rt_ = kKept * rt_ + r * t;
  pt_ = kKept * pt_ + p * t;
}

double StepCost::depth_cost() const {
  const double assumed = assumed_depth_cost();
  if (pp_ <= 0.0) return assumed;
  // Least squares with a ridge that pulls b towards assumed * a: steps that are all alike cannot
  // tell the two apart.
  const double ridge = kPrior * pp_;
  const double aa = rr_ + ridge * assumed * assumed;
  const double ab = rp_ - ridge * assumed;
  const double bb = pp_ + ridge;
  const double det = aa * bb - ab * ab;
  if (det <= 0.0) return assumed;
  const double a = (rt_ * bb - pt_ * ab) / det;
  const double b = (pt_ * aa - rt_ * ab) / det;
  if (a <= 0.0) return assumed * kMaxOff;
  return std::clamp(b / a, assumed / kMaxOff, assumed * kMaxOff);
}

}  // namespace kvasir
