#include "protocol/rerank/rerank.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <numeric>
#include <set>
#include <utility>

#include "base/json.h"
#include "protocol/generation_fields.h"
#include "protocol/openai/embedding_request.h"
#include "protocol/request_fields.h"
#include "protocol/shared_fields.h"

namespace kvasir {
namespace {

// The query is tokenized with each document, so a small request could take minutes.
constexpr size_t kMaxRepeatedBytes = size_t{64} << 20;
// About what a result takes in the reply, without its document.
constexpr size_t kResultBytes = 80;
constexpr size_t kMaxRankFields = 64;

// The members that an object has of those in `names`, one on each line. nullopt if it has none.
std::optional<std::string> JoinedMembers(const jinja::Value& object,
                                         const std::vector<std::string>& names) {
  std::vector<std::string> texts;
  for (const std::string& name : names) {
    if (const jinja::Value* member = FindMember(object, name))
      texts.push_back(jinja::ToText(*member).bytes());
  }
  if (texts.empty()) return std::nullopt;
  return fmt::to_string(fmt::join(texts, "\n"));
}

// Each is a string, or an object with a "text" or with the members that "rank_fields" names.
void ReadDocuments(RequestFields& fields, const char* name, RerankRequest* out) {
  const jinja::Value* list = fields.ReadArray(name);
  if (list == nullptr) return fields.Fail(BadField(name, "'{}' is missing", name));
  if (list->items().empty() || list->items().size() > kMaxEmbeddingInputs) {
    return fields.Fail(BadField(name, "'{}' has {} entries, must have 1 to {}", name,
                                list->items().size(), kMaxEmbeddingInputs));
  }
  std::vector<std::string> ranked;
  if (!fields.IsOff("rank_fields")) fields.ReadStrings("rank_fields", kMaxRankFields, &ranked);
  if (std::set(ranked.begin(), ranked.end()).size() < ranked.size())
    return fields.Fail(BadField("rank_fields", "'rank_fields' names a member twice"));
  for (const jinja::Value& item : list->items()) {
    const bool is_object = item.is(jinja::Kind::kDict);
    const jinja::Value* member = is_object ? FindMember(item, "text") : &item;
    std::optional<std::string> text;
    if (member != nullptr && member->is(jinja::Kind::kString)) text = member->view();
    const bool has_fields = is_object && !ranked.empty();
    std::optional<std::string> document = has_fields ? JoinedMembers(item, ranked) : text;
    if (!document.has_value()) {
      const std::string path = fmt::format("{}[{}]", name, out->documents.size());
      return fields.Fail(BadField(
          path, "'{}' must be a string, or an object {}", path,
          ranked.empty() ? "whose \"text\" is one" : "with a member that 'rank_fields' names"));
    }
    if (!ranked.empty()) out->shown.push_back(text.value_or(*document));
    out->documents.push_back(*std::move(document));
  }
}

void ReadRerankForm(RequestFields& fields, RerankForm* out) {
  out->of_texts = fields.Has("texts") && !fields.Has("documents");
  out->with_documents = !out->of_texts;
  fields.ReadBool(out->of_texts ? "return_text" : "return_documents", &out->with_documents);
  fields.ReadBool("use_activation", &out->probabilities);
  if (bool raw = false; fields.ReadBool("raw_scores", &raw)) out->probabilities = !raw;
  int64_t count = 0;
  fields.ReadInteger("top_k", 0, INT32_MAX, &count);
  fields.ReadInteger("top_n", 0, INT32_MAX, &count);
  out->top_count = static_cast<size_t>(count);
}

}  // namespace

std::optional<ApiError> ParseRerankRequest(std::string_view body, RerankRequest* out) {
  RequestFields fields(body, "rerank");
  ReadDelivery(fields, {}, &out->generation);
  if (out->generation.stream) fields.Fail(BadField("stream", "A ranking cannot be streamed"));
  if (!fields.ReadString("query", SIZE_MAX, &out->query)) {
    fields.Fail(BadField("query", "'query' is missing"));
  }
  ReadRerankForm(fields, &out->form);
  ReadDocuments(fields, out->form.field(), out);
  for (const char* name : {"chat_template_kwargs.instruction", "instruction"}) {
    if (std::string text; fields.ReadString(name, SIZE_MAX, &text))
      out->instruction = std::move(text);
  }
  ReadTextOptions(fields, &out->texts);
  if (int64_t count = 0; fields.ReadInteger("max_tokens_per_doc", -1, INT64_MAX, &count)) {
    out->max_document_tokens = count > 0 && count <= INT32_MAX ? static_cast<uint32_t>(count) : 0;
    if (count > 0) out->texts.cuts = out->texts.cuts.value_or(true);
  }
  // These two mark a client of Cohere's first API, which cuts long documents.
  if (!fields.IsOff("max_chunks_per_doc") || !fields.IsOff("rank_fields"))
    out->texts.cuts = out->texts.cuts.value_or(true);
  fields.Accept("max_chunks_per_doc");
  fields.ReadBool("kvasir", &out->generation.explain);
  ReadPromptLimit(fields, &out->generation);
  out->generation.ignored = fields.Ignored();
  const size_t repeated = out->query.size() + out->instruction.value_or("").size();
  if (repeated * out->documents.size() > kMaxRepeatedBytes) {
    fields.Fail(BadField("query",
                         "A query of {} bytes can have at most {} documents in one request",
                         repeated, kMaxRepeatedBytes / repeated));
  }
  return fields.error();
}

RerankWriter::RerankWriter(const Generation& generation, const RelevanceHead* head,
                           const RerankForm& form, std::vector<std::string> documents)
    : model_(generation.model_name),
      random_(generation.random),
      head_(head),
      form_(form),
      log_odds_(documents.size()),
      bytes_(documents.size() * kResultBytes) {
  if (!form.with_documents) return;
  documents_ = std::move(documents);
  for (const std::string& document : documents_) bytes_ += 2 * document.size();
}

void RerankWriter::AddVector(size_t prompt, std::vector<double>&& vector) {
  const double log_odds = head_ != nullptr ? head_->LogOdds(vector) : vector.front();
  // A damaged file may give NaN, which has no place in an order.
  log_odds_[prompt] = std::isnan(log_odds) ? -HUGE_VAL : log_odds;
}

std::string RerankWriter::Finish(const UsageCounts& usage) {
  std::vector<size_t> order(log_odds_.size());
  std::iota(order.begin(), order.end(), size_t{0});
  std::stable_sort(order.begin(), order.end(),
                   [this](size_t a, size_t b) { return log_odds_[a] > log_odds_[b]; });
  if (form_.top_count > 0) order.resize(std::min(order.size(), form_.top_count));
  Json results = Json::array();
  for (const size_t index : order) {
    Json& result = results.emplace_back();
    result["index"] = index;
    result[form_.of_texts ? "score" : "relevance_score"] =
        form_.probabilities ? 1.0 / (1.0 + std::exp(-log_odds_[index])) : log_odds_[index];
    if (!form_.with_documents) continue;
    (form_.of_texts ? result : result["document"])["text"] = std::move(documents_[index]);
  }
  if (form_.of_texts) return DumpJson(results);
  Json reply;
  reply["id"] = fmt::format("rerank-{:016x}", random_);
  reply["object"] = "list";
  reply["model"] = model_;
  reply["results"] = std::move(results);
  reply["usage"] = {{"prompt_tokens", usage.prompt_tokens},
                    {"total_tokens", usage.prompt_tokens},
                    {"prompt_tokens_details", {{"cached_tokens", usage.cached_tokens}}}};
  return WithExplanation(DumpJson(reply), explanation_);
}

}  // namespace kvasir
