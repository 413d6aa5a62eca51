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

Status SpeculationFlag::FetchWith(ModelFlags& model) {
  if (draft.path.empty()) return model.Fetch(value() != Speculation::kOff && model.device == "cpu");
  if (value() == Speculation::kOff) {
    return InvalidArgument("--draft does not go with --speculate off; leave one of them out");
  }
  const std::string typed = draft.path;
  const bool is_own_repo = model.path == typed || model.path.starts_with(typed + ":") ||
                           model.path.starts_with("hf:" + typed + "/");
  KV_RETURN_IF_ERROR(model.Fetch(is_own_repo));
  // The model's own repository stands for its head, and so does one that has no whole model.
  if (is_own_repo && !model.head.empty()) draft.path = model.head;
  const Status fetched = FetchModelToLoad(&draft, model.models_dir);
  if (fetched.code() != StatusCode::kUnimplemented) return WithPrefix(fetched, "--draft");
  KV_ASSIGN_OR_RETURN(draft.path, FetchHead(typed, model.path));
  return draft.path.empty() ? WithPrefix(fetched, "--draft") : OkStatus();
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
