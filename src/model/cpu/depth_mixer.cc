#include "model/cpu/depth_mixer.h"

#include <algorithm>
#include <cmath>
#include <variant>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/routing.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuDepthMixer::CpuDepthMixer(const ModelConfig& config, std::span<const BoundPart> parts,
                             StateStaging& states, CpuStep& step, CpuStream& stream)
    : states_(states),
      step_(step),
      stream_(stream),
      sum_count_(config.Largest<DepthMixer>(&DepthMixer::sum_count)),
      rank_(config.Largest<DepthMixer>(&DepthMixer::rank)),
      width_(config.d_model),
      norm_eps_(config.norm_eps) {
  for (const BoundPart& part : parts) {
    const auto* mixer = std::get_if<DepthMixer>(&part.part.operation);
    if (mixer == nullptr || mixer->is_first()) continue;
    blends_[&part].Append(part.vector(DepthMixer::kIntakeRole), mixer->taps, width_);
  }
}

void CpuDepthMixer::LayOut(ScratchLayout& scratch) {
  if (sum_count_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  const auto floats = [&](uint32_t cols) {
    return Buffer{cols, scratch.Take<float>(size_t{rows} * cols)};
  };
  const auto both = [&](uint32_t cols) {
    return Buffer{cols, floats(cols).values, scratch.Take<std::byte>(ActivationBytes(rows, cols))};
  };
  sum_ = floats(width_);
  normed_ = floats(sum_count_ * width_);
  for (size_t i = 0; i < inputs_.size(); ++i) {
    inputs_[i] = {i == 0 ? Buffer{width_, stream_.x(0).data()} : both(width_), floats(width_),
                  both(2 * width_), both(rank_)};
    if (i == 0 || !stream_.rotates()) continue;
    inputs_[i].mixture.rotated = scratch.Take<std::byte>(ActivationBytes(rows, width_));
  }
  stream_.set_results(states_.records());
}

template <typename Body>
void CpuDepthMixer::ShareInputs(const Site& site, Body body) {
  const uint32_t count = site.mixer.input_count();
  step_.ShareRows(site.worker, StepPhase::kNorm, step_.rows() * count,
                  [&](uint32_t begin, uint32_t end) {
                    for (uint32_t i = begin; i < end; ++i) body(i / count, i % count);
                  });
}

void CpuDepthMixer::Run(int worker, const DepthMixer& mixer, const BoundPart& part,
                        const BoundPart* /*before*/) {
  const Site site = {worker, mixer, part};
  step_.ShareRows(worker, StepPhase::kNorm, step_.rows(), [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) AddResultToSum(site, row);
  });
  ShareInputs(site, [&](uint32_t row, uint32_t input) {
    if (mixer.is_first()) {
      std::ranges::copy(sum_[row], inputs_[input].mixture[row].begin());
    } else {
      states_.Keep(worker, states_.SiteOf(part), row, {input, input + 1, mixer.input_count()});
      MixInput(site, row, input);
    }
    if (mixer.messages.empty()) NormalizeInput(site, row, input);
  });
  if (mixer.messages.empty()) return;
  MultiplyGates(site);
  ShareInputs(site, [&](uint32_t row, uint32_t input) {
    Gate(row, input);
    NormalizeInput(site, row, input);
  });
}

void CpuDepthMixer::AddResultToSum(const Site& site, uint32_t row) const {
  const std::span<float> sum = Normed(row, site.mixer.sum);
  if (site.mixer.is_first()) {
    RmsNorm(stream_.x(row), site.part.vector(DepthMixer::kIntakeRole), norm_eps_, sum);
  } else {
    blends_.at(&site.part).Apply(states_, site.part, step_.place(row), 0, {}, sum);
    if (!site.mixer.begins_sum) Add(sum, sum_[row]);
  }
  std::ranges::copy(sum, sum_[row].begin());
  RmsNormUnweighted(sum, DepthMixer::kSumEps);
}

void CpuDepthMixer::Mix(std::span<const uint32_t> sums, std::span<const float> query, uint32_t row,
                        std::span<float> out) const {
  const auto count = static_cast<uint32_t>(sums.size());
  std::array<float, DepthMixer::kMaxSums> scores{};
  std::array<ExpertChoice, DepthMixer::kMaxSums> shares{};
  for (uint32_t i = 0; i < count; ++i) {
    scores[i] = Dot(query, Normed(row, sums[i])) / std::sqrt(static_cast<float>(width_));
  }
  // A router that chooses everything is a softmax with the same bits on every machine.
  ChooseExperts({.count = count, .used = count}, std::span(scores).first(count), {},
                std::span(shares).first(count));
  std::ranges::fill(out, 0.0f);
  for (const auto& [i, weight] : std::span(shares).first(count))
    AddScaled(out, weight, Normed(row, sums[i]));
}

void CpuDepthMixer::MixInput(const Site& site, uint32_t row, uint32_t input) const {
  const DepthMixer& mixer = site.mixer;
  const InputBuffers& own = inputs_[input];
  const auto query = [&](DepthMixer::Tensor tensor, size_t index) {
    return site.part.vector(DepthMixer::role(input, tensor)).subspan(index * width_, width_);
  };
  Mix(mixer.sources, query(DepthMixer::kQuery, mixer.inputs[input].query.index), row,
      own.mixture[row]);
  if (mixer.messages.empty()) return;
  Mix(mixer.messages, query(DepthMixer::kMessageQuery, mixer.inputs[input].message_query.index),
      row, own.message[row]);
  const std::span<float> pair = own.pair[row];
  std::ranges::copy(own.mixture[row], pair.begin());
  std::ranges::copy(own.message[row], pair.begin() + width_);
  RmsNormUnweighted(pair.first(width_), norm_eps_);
  RmsNormUnweighted(pair.last(width_), norm_eps_);
  if (IsQuantized(site.matrix(input, DepthMixer::kDown).format))
    QuantizeRow(pair, row, Shaped(own.pair));
}

void CpuDepthMixer::MultiplyGates(const Site& site) {
  constexpr size_t kMax = DepthMixer::kMaxInputs;
  std::array<Activations, kMax> pairs{};
  std::array<Activations, kMax> lows{};
  std::array<CpuStep::Product, kMax> downs{};
  std::array<CpuStep::Product, 2 * kMax> ups{};
  size_t up_count = 0;
  bool quantizes = false;
  for (uint32_t i = 0; i < site.mixer.input_count(); ++i) {
    const InputBuffers& own = inputs_[i];
    pairs[i] = Shaped(own.pair);
    lows[i] = Shaped(own.low);
    downs[i] = {
        &site.matrix(i, DepthMixer::kDown), own.low.values, rank_, Store::kAssign, {}, &pairs[i]};
    for (const DepthMixer::Tensor tensor : {DepthMixer::kGain, DepthMixer::kForget}) {
      float* const out = own.pair.values + (tensor == DepthMixer::kGain ? 0 : width_);
      ups[up_count++] = {&site.matrix(i, tensor), out, own.pair.cols, Store::kAssign, {}, &lows[i]};
      quantizes = quantizes || IsQuantized(site.matrix(i, tensor).format);
    }
  }
  step_.Multiply(site.worker, StepPhase::kNorm, pairs[0],
                 std::span(downs).first(site.mixer.input_count()));
  if (quantizes) {
    ShareInputs(site,
                [&](uint32_t row, uint32_t i) { QuantizeRow(inputs_[i].low[row], row, lows[i]); });
  }
  step_.Multiply(site.worker, StepPhase::kNorm, lows[0], std::span(ups).first(up_count));
}

void CpuDepthMixer::Gate(uint32_t row, uint32_t input) const {
  const InputBuffers& own = inputs_[input];
  const std::span<float> gained = own.pair[row].first(width_);
  const std::span<float> forgotten = own.pair[row].last(width_);
  SoftCap(own.pair[row], 1.0f);
  MultiplyBy(gained, own.message[row]);
  MultiplyBy(forgotten, own.mixture[row]);
  AddScaled(own.mixture[row], -1.0f, forgotten);
  Add(own.mixture[row], gained);
}

void CpuDepthMixer::NormalizeInput(const Site& site, uint32_t row, uint32_t input) const {
  if (input == 0) return;
  const Buffer& mixture = inputs_[input].mixture;
  RmsNorm(mixture[row], site.part.vector(DepthMixer::role(input, DepthMixer::kNorm)), norm_eps_,
          mixture[row]);
  QuantizeRow(mixture[row], row, Shaped(mixture));
}

}  // namespace kvasir
