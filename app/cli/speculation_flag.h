// SpeculationFlag: the options --speculate and --draft, for commands that generate text.
#ifndef KVASIR_APP_CLI_SPECULATION_FLAG_H_
#define KVASIR_APP_CLI_SPECULATION_FLAG_H_

#include <string>

#include "base/status.h"
#include "cli/open_model.h"
#include "cli/options.h"
#include "engine/draft/speculation.h"

namespace kvasir {

struct SpeculationFlag {
  std::string name = "auto";
  ModelPath draft;  // Without a path: no draft model.

  void Register(Options& options);
  // Checks the options together, and fetches the model with its draft or its MTP head.
  Status FetchWith(ModelFlags& model);
  Speculation value() const;
  // The needs of one sequence. With speculation, they include logits for the guessed tokens,
  // and the draft.
  OpenNeeds Needs() const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SPECULATION_FLAG_H_
