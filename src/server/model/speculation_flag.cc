#include "server/model/speculation_flag.h"

#include "base/check.h"

namespace kvasir {

Speculation SpeculationFlag::value() const {
  if (name == "off") return Speculation::kOff;
  if (name == "ngram") return Speculation::kNgram;
  KV_CHECK(name == "auto");  // The option's check has seen to that.
  return Speculation::kAuto;
}

OpenNeeds SpeculationFlag::Needs() const {
  OpenNeeds needs;
  if (value() != Speculation::kOff) needs.max_logits_rows = 1 + kMaxDraftTokens;
  if (names_draft()) needs.draft = draft;
  needs.own_head = value() != Speculation::kOff && draft.path.empty();
  needs.default_draft = value() == Speculation::kAuto && draft.path.empty();
  return needs;
}

}  // namespace kvasir
