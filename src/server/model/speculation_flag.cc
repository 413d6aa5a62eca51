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
  needs.draft = draft;
  needs.own_head = value() != Speculation::kOff;
  return needs;
}

}  // namespace kvasir
