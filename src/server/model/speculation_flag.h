// SpeculationFlag: the options --speculate and --draft, for commands that generate text.
#ifndef KVASIR_SERVER_MODEL_SPECULATION_FLAG_H_
#define KVASIR_SERVER_MODEL_SPECULATION_FLAG_H_

#include <string>

#include "base/status.h"
#include "engine/draft/speculation.h"
#include "server/model/open_model.h"

namespace kvasir {

struct SpeculationFlag {
  std::string name = "auto";
  ModelPath draft;  // Without a path: the model's head or the default draft. "off": neither.

  bool names_draft() const { return !draft.path.empty() && draft.path != "off"; }
  Speculation value() const;
  // The needs of one sequence. With speculation, they include logits for the guessed tokens,
  // and the draft.
  OpenNeeds Needs() const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_SPECULATION_FLAG_H_
