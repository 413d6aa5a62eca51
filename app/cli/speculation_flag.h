// SpeculationFlag: the option --speculate, for commands that generate text.
#ifndef KVASIR_APP_CLI_SPECULATION_FLAG_H_
#define KVASIR_APP_CLI_SPECULATION_FLAG_H_

#include <string>

#include "cli/model_flags.h"
#include "cli/options.h"
#include "engine/speculation.h"

namespace kvasir {

struct SpeculationFlag {
  std::string name = "auto";

  void Register(Options& options);
  Speculation value() const;
  // The needs of one sequence. With speculation, they include logits for the guessed tokens.
  OpenNeeds Needs() const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SPECULATION_FLAG_H_
