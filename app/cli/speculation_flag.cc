#include "cli/speculation_flag.h"

#include "base/check.h"
#include "cli/model_path.h"

namespace kvasir {
namespace {

std::string SpeculationProblem(const std::string& text) {
  const bool known = text == "off" || text == "ngram" || text == "auto";
  return known ? std::string() : "'" + text + "' is unknown; use off, ngram or auto";
}

}  // namespace

void SpeculationFlag::Register(Options& options) {
  options
      .Add("--speculate", &name,
           "Speculative decoding: off, ngram (always draft from n-grams) or auto (draft when it "
           "helps); the output is the same")
      .Type("off|ngram|auto")
      .Check(SpeculationProblem)
      .ShowDefault()
      .Group("Speculative decoding");
  options
      .Add("--draft", &draft.path,
           "Draft model for speculative decoding: a small model of the same vocabulary or a Gemma "
           "4 assistant, given like MODEL (default: the model's MTP head); the output is the same")
      .Type("MODEL")
      .Group("Speculative decoding");
}

Status SpeculationFlag::FetchDraft(const std::string& models_dir) {
  if (draft.path.empty()) return OkStatus();
  if (value() == Speculation::kOff) {
    return InvalidArgument("--draft does not go with --speculate off; leave one of them out");
  }
  return WithPrefix(FetchModelToLoad(&draft, models_dir), "--draft");
}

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
