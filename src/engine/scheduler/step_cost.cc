#include "engine/scheduler/step_cost.h"

#include <algorithm>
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
constexpr double kRowShare = 0.1;       // What another row adds to a step of one, if unknown.
constexpr double kMaxSurprise =
    2.0;  // A single step counts for at most so many times its prediction.

// Reading a weight from memory takes about as long as so many multiply-accumulates.
constexpr double kMacsPerRead = 8.0;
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

double StepCost::ExpertsRead(uint32_t rows) const {
  if (options_.expert_macs == 0.0) return 1.0;
  return (1.0 - std::pow(1.0 - options_.chosen_share, rows)) / options_.chosen_share;
}

double StepCost::ShapeOf(uint32_t rows) const {
  const double in_experts = options_.expert_macs / options_.linear_macs;
  const double arithmetic = 1.0 + kRowShare * (rows - 1);
  return arithmetic + in_experts * std::max(0.0, ExpertsRead(rows) - arithmetic);
}

double StepCost::LinearWork(uint32_t rows) const {
  const double waiting = std::max(0.0, kMacsPerRead * ExpertsRead(rows) - rows);
  return rows * options_.linear_macs + waiting * options_.expert_macs;
}

void StepCost::ObserveDecode(uint32_t rows, TimeUs elapsed_us) {
  if (rows == 0 || rows > kMaxRows || elapsed_us <= 0) return;
  // A step that a neighbour disturbed must not spoil its number of rows for long.
  const double expected = decode_measured_ ? PredictDecode(rows) : static_cast<double>(elapsed_us);
  const double elapsed =
      std::clamp(static_cast<double>(elapsed_us), expected / kMaxSurprise, expected * kMaxSurprise);
  double& average = average_us_[rows];
  // What drifted is an estimate: the first measurement puts it right at once.
  average = IsFresh(rows) ? average + kSmoothing * (elapsed - average) : elapsed;
  decode_measured_ = true;
  count_[rows] = std::min(count_[rows] + 1, kEnough);
  measured_at_[rows] = ++step_count_;
  for (uint32_t other = 1; other <= kMaxRows; ++other) {
    if (average_us_[other] == 0.0 || IsFresh(other)) continue;
    const double assumed = average * ShapeOf(other) / ShapeOf(rows);
    average_us_[other] += kDrift * (assumed - average_us_[other]);
  }
}

bool StepCost::IsFresh(uint32_t rows) const {
  return average_us_[rows] > 0.0 && step_count_ - measured_at_[rows] < kFresh;
}

bool StepCost::KnowsDecode(uint32_t rows) const {
  if (!decode_measured_ || rows > kMaxRows) return true;
  return count_[rows] == kEnough && step_count_ - measured_at_[rows] < kRenewed;
}

double StepCost::PredictDecode(uint32_t rows) const {
  KV_CHECK_GT(rows, 0u);
  if (!decode_measured_) return ShapeOf(rows);
  const uint32_t within = std::min(rows, kMaxRows);
  uint32_t below = within, above = within;
  while (below > 0 && average_us_[below] == 0.0) --below;
  while (above <= kMaxRows && average_us_[above] == 0.0) ++above;
  const double beyond = ShapeOf(rows) / ShapeOf(within);  // 1 up to kMaxRows.
  if (below == above) return average_us_[below] * beyond;
  if (below == 0) return average_us_[above] * ShapeOf(rows) / ShapeOf(above);
  if (above > kMaxRows) {
    // No larger step was ever measured. Assume that rows are cheap up to twice the measured number,
    // so that sizes are tried by doubling. Beyond that, assume the worst: time grows like the rows.
    const uint32_t cheap = std::min(rows, 2 * below);
    return average_us_[below] * ShapeOf(cheap) / ShapeOf(below) * rows / cheap;
  }
  const double share = static_cast<double>(within - below) / (above - below);
  return average_us_[below] + share * (average_us_[above] - average_us_[below]);
}

double StepCost::PredictGuessing(uint32_t stream_count, uint32_t rows) const {
  return stream_count == 1 && lone_.is_measured() ? lone_.Predict(rows) : PredictDecode(rows);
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
  const double experts = kMacsPerRead * options_.expert_macs / options_.chosen_share;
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
