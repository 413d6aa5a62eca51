// What guessing costs: steps that verify several rows of one sequence, and a draft head's share of
// guesses and prompts. The tokens are random, and the variants are measured in turns.
#ifndef KVASIR_APP_BENCH_GUESSING_H_
#define KVASIR_APP_BENCH_GUESSING_H_

#include <array>
#include <cstdint>
#include <optional>

#include "base/status.h"
#include "engine/loading/loaded_model.h"

namespace kvasir {

inline constexpr std::array<uint32_t, 5> kCheckedRows = {1, 2, 4, 8, 16};

struct GuessingLoad {
  static constexpr uint32_t kSteps = 4;  // Steps that each variant runs in a round.

  uint32_t prompt_tokens = 0;
  uint32_t context = 0;  // Tokens before the first step.
  int rounds = 0;

  uint64_t longest_sequence() const;
};

// Medians.
struct GuessingCosts {
  struct Step {
    double seconds = 0;
    double bytes = 0;  // Weights and KV that it reads.
  };
  struct Head {
    double guesses_s = 0;  // Three in a row.
    double check_s = 0;    // The step of four rows, in which the head follows the model.
    double prompt_s = 0;
  };

  double prompt_s = 0;  // Without a head.
  double read_gb_s = 0;
  std::array<Step, kCheckedRows.size()> steps;
  std::optional<Head> head;
};

// REQUIRES: the model runs on the CPU, and has room for two sequences with kCheckedRows of logits.
StatusOr<GuessingCosts> MeasureGuessing(LoadedModel& model, const GuessingLoad& load);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_GUESSING_H_
