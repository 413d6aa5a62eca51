#include "protocol/explanation.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <string_view>

#include "base/json.h"

namespace kvasir {
namespace {

double RoundToMicroseconds(double ms) { return std::round(ms * 1000.0) / 1000.0; }

std::string NotSavedMember(const std::vector<UnsavedPlace>& places) {
  Json list;
  for (const auto& [store, address, reason] : places) {
    list.push_back(Json{{"store", store}, {"address", address}, {"reason", reason}});
  }
  return places.empty() ? "" : R"(,"not_saved":)" + DumpJson(list);
}

}  // namespace

std::string ExplanationMember(const Explanation& explanation) {
  if (!explanation.has_block) return NotSavedMember(explanation.not_saved);
  Json json;
  json["prompt_tokens"] = explanation.prompt_tokens;
  // A continued answer may have loaded more than its first attempt had found.
  const uint64_t stored = std::min(explanation.stored_tokens.all(), explanation.cached_tokens);
  json["cached_tokens"] = {{"memory", explanation.cached_tokens - stored},
                           {"host", explanation.stored_tokens.host},
                           {"disk", explanation.stored_tokens.disk},
                           {"remote", explanation.stored_tokens.remote}};
  if (explanation.stateless_tokens.has_value())
    json["tokens_without_state"] = *explanation.stateless_tokens;
  for (size_t kind = 0; kind < explanation.store_skips.size(); ++kind) {
    const std::string_view why =
        kStoreSkipNames[static_cast<size_t>(explanation.store_skips[kind])];
    if (!why.empty()) json["not_loaded"][std::string(kStoreKindNames[kind])] = why;
  }
  if (const ImageTokens& images = explanation.image_tokens; images.all > 0) {
    json["image_tokens"] = {
        {"total", images.all}, {"encoded", images.encoded}, {"loaded", images.loaded}};
  }
  if (const Adapter* const adapter = explanation.adapter.adapter) {
    const std::optional<uint32_t>& start = explanation.adapter_start;
    json["adapter"] = {{"id", adapter->id},
                       {"name", adapter->name.empty() ? Json() : Json(adapter->name)},
                       {"start", start.has_value() ? Json(*start) : Json()}};
  }
  json["last_block"] = nullptr;
  if (!explanation.last_block.empty()) json["last_block"] = explanation.last_block;
  json["diverged_at"] = nullptr;
  if (explanation.diverged_at.has_value()) {
    const Divergence& divergence = *explanation.diverged_at;
    json["diverged_at"] = {{"prompt", divergence.prompt},
                           {"token", divergence.token},
                           {"text_before", divergence.before},
                           {"text_after", divergence.after},
                           {"retokenized", divergence.retokenized}};
  }
  if (const std::optional<ReuseLoss>& lost = explanation.lost) {
    json["lost"] = {
        {"tokens", lost->tokens}, {"cause", WordsOf(lost->cause).name}, {"reason", lost->reason}};
  }
  json["draft_tokens"] = {{"proposed", explanation.draft_tokens},
                          {"accepted", explanation.accepted_draft_tokens}};
  if (explanation.resumed_tokens > 0) json["resumed_tokens"] = explanation.resumed_tokens;
  json["queue_ms"] = RoundToMicroseconds(explanation.queue_ms);
  json["prefill_ms"] = RoundToMicroseconds(explanation.prefill_ms);
  json["decode_ms"] = RoundToMicroseconds(explanation.decode_ms);
  json["saved_ms"] = RoundToMicroseconds(explanation.saved_ms);
  for (const IgnoredField& field : explanation.ignored) {
    json["ignored_fields"].push_back(Json{{"field", field.name}, {"reason", field.reason}});
  }
  for (const IgnoredField& part : explanation.omitted) {
    json["omitted"].push_back(Json{{"field", part.name}, {"reason", part.reason}});
  }
  return NotSavedMember(explanation.not_saved) + R"(,"kvasir":)" + DumpJson(json);
}

std::string WithExplanation(std::string object, const std::optional<Explanation>& explanation) {
  if (explanation.has_value()) object.insert(object.size() - 1, ExplanationMember(*explanation));
  return object;
}

// The first four fields are those of llama-server.
std::string ProgressMember(const PromptProgress& progress) {
  const Json left_ms = progress.left_us.has_value() ? Json(*progress.left_us / 1000) : Json();
  return R"(,"prompt_progress":)" + DumpJson({{"total", progress.prompt_tokens},
                                              {"cache", progress.cached_tokens},
                                              {"processed", progress.read_tokens},
                                              {"time_ms", progress.elapsed_us / 1000},
                                              {"left_ms", left_ms}});
}

}  // namespace kvasir
