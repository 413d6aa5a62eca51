// DrawToken: cuts the distribution of a row of logits and draws a token from the rest. sampler.h
// lists the cuts.
//
// Each cut leaves a contiguous range of the ranking. The ranking is read through TopK in windows of
// 16, 128, ... until the draw is decided, usually in the first window. top_n_sigma reads the whole
// row, and so does typical_p if no other cut comes before it.
//
// The best logits alone give the same token, if the draw ends among them for the least and for the
// largest mass that the others can have. Thread: pure functions.
//
// Sources: Tang et al., "Top-n-sigma: not all logits are you need", arXiv:2411.07641; Meister et al.,
// "Locally typical sampling", arXiv:2202.00666; Weidmann, "Exclude top choices (XTC)", 2024.
#ifndef KVASIR_ENGINE_SAMPLING_DRAW_H_
#define KVASIR_ENGINE_SAMPLING_DRAW_H_

#include <cstdint>
#include <optional>

#include "base/ids.h"
#include "engine/sampling/sampler.h"

namespace kvasir {

// Draws from scratch.adjusted, whose largest value is `max`. REQUIRES: `max` is finite, and the
// options are not greedy.
TokenId DrawToken(const SamplingOptions& options, float max, uint64_t position,
                  SamplerScratch& scratch);

// The sum of e^((logit - max) / temperature), good to 1e-5. REQUIRES: at most kLogitsBlock logits.
double MassOf(std::span<const float> logits, float max, float temperature);

// What is known of the tokens that a short row (BestLogits) lacks, after bias, penalties and mask.
struct Unlisted {
  float ceiling = 0;  // None has a larger logit.
  // Bounds of their weights' sum. The best token weighs 1.
  double least_mass = 0, most_mass = 0;
};

// The same token as DrawToken gives on the whole row, or nullopt if that might depend on the unlisted ones.
// REQUIRES: `max` is above their ceiling; the options have neither top_n_sigma nor typical_p.
std::optional<TokenId> DrawListedToken(const SamplingOptions& options, float max,
                                       const Unlisted& unlisted, uint64_t position,
                                       SamplerScratch& scratch);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SAMPLING_DRAW_H_
