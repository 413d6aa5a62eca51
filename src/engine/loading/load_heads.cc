#include "engine/loading/load_heads.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "gguf/quoted_text.h"

namespace kvasir {
namespace {

constexpr size_t kMaxChoices = 255;  // In both protocols.

// Appends the token's row of the output matrix. False if it has none.
bool AddTokenRow(const ModelConfig& config, const Weights& weights, TokenId token,
                 RelevanceHead& head) {
  const auto index = static_cast<uint32_t>(Index(token));
  if (index >= config.vocab_size) return false;
  std::vector<float> row(config.d_model);
  UnpackRow(weights.head(), index, row);
  head.Add(std::move(row), config.logit_scale, config.logit_cap);
  return true;
}

// The candidates for labels after A to Z. Small letters come late, since they resemble the capitals.
std::vector<std::string> FurtherLabels() {
  std::vector<std::string> names;
  for (char first = 'A'; first <= 'Z'; ++first) {
    for (char second = 'A'; second <= 'Z'; ++second) names.push_back({first, second});
  }
  for (const char c : std::string_view("abcdefghijklmnopqrstuvwxyz0123456789"))
    names.emplace_back(1, c);
  return names;
}

// Appends those that are one token in each spelling that has all labels so far.
void AddFurtherLabels(const ModelConfig& config, const Weights& weights, const Tokenizer& tokenizer,
                      const std::string& space, DecisionLabels& labels) {
  const bool with_bare = labels.bare.row_count() == labels.names.size();
  const bool with_space = labels.spaced.row_count() == labels.names.size();
  const auto has_logit = [&](std::optional<TokenId> token) {
    return token.has_value() && static_cast<uint32_t>(Index(*token)) < config.vocab_size;
  };
  for (const std::string& name : FurtherLabels()) {
    if (labels.names.size() == kMaxChoices) break;
    const auto bare = tokenizer.Find(name), spaced = tokenizer.Find(space + name);
    if ((with_bare && !has_logit(bare)) || (with_space && !has_logit(spaced))) continue;
    if (with_bare) AddTokenRow(config, weights, *bare, labels.bare);
    if (with_space) AddTokenRow(config, weights, *spaced, labels.spaced);
    labels.names.push_back(name);
  }
}

}  // namespace

StatusOr<RelevanceHead> LoadRelevanceHead(const GgufFile& file, const ModelConfig& config,
                                          const Weights& weights, const WeightsLoadOptions& loading,
                                          const VectorSettings& settings) {
  if (!settings.problem.empty()) return InvalidArgument("{}", settings.problem);
  RelevanceHead head;
  if (const GgufTensor* classifier = file.FindTensor(kClassifierTensor)) {
    if (classifier->cols() != config.d_model || classifier->rows() > 2) {
      return InvalidArgument("its classifier has {} rows of {} numbers, not 1 or 2 rows of {}",
                             classifier->rows(), classifier->cols(), config.d_model);
    }
    if (loading.prepare) loading.prepare(*classifier);
    const size_t row_bytes = FileRowBytes(classifier->format, config.d_model);
    std::vector<std::vector<float>> rows;
    for (size_t row = 0; row < classifier->rows(); ++row) {
      DequantizeRow(classifier->format, classifier->bytes.subspan(row * row_bytes, row_bytes),
                    rows.emplace_back(config.d_model));
      // The probe at loading computes only the logits, so it never reads these rows.
      if (!std::ranges::all_of(rows.back(), [](float weight) { return std::isfinite(weight); })) {
        return InvalidArgument(
            "its classifier has weights that are not finite numbers; the file may be damaged, so "
            "try another file or type of it");
      }
    }
    if (settings.relevant_label == 1) std::swap(rows.front(), rows.back());
    for (std::vector<float>& row : rows) head.Add(std::move(row));
    return head;
  }
  if (settings.pooling.has_value() || !settings.has_head) {
    return InvalidArgument("it is made for embeddings; compare the results of /v1/embeddings");
  }
  if (settings.score_tokens.empty()) {
    return InvalidArgument("it has neither a classifier nor the tokens 'yes' and 'no'");
  }
  for (const TokenId token : settings.score_tokens) {
    if (head.row_count() == 2 || AddTokenRow(config, weights, token, head)) continue;
    return InvalidArgument("its token {} has no logit", Index(token));
  }
  return head;
}

StatusOr<DecisionHead> LoadDecisionHead(const GgufFile& file, const ModelConfig& config,
                                        const Weights& weights, const Tokenizer& tokenizer) {
  const std::string architecture(file.FindString("general.architecture").value_or(""));
  if (const auto type = file.FindString(architecture + ".decision.type"))
    return Unimplemented("its decision type {} is not supported; use a chat model", Quoted(*type));
  if (const auto why = file.FindString(kDecisionProblemKey)) return InvalidArgument("{}", *why);
  if (file.FindBool(kHeadlessKey).value_or(false)) return InvalidArgument("{}", kNoHeadRefusal);
  const bool by_bytes = tokenizer.vocabulary().model() == TokenizerModel::kByteLevelBpe;
  const char* const space = by_bytes ? "\u0120" : "\u2581";  // As the vocabulary spells it.
  DecisionHead heads;
  for (size_t type = 0; type < heads.size(); ++type) {
    auto& [names, bare, spaced, temperature] = heads[type];
    const std::string prefix = fmt::format("{}{}", kDecisionKeys, kQuestionTypes[type]);
    temperature = file.FindFloat(prefix + ".temperature").value_or(1.0);
    if (!(temperature > 0)) return InvalidArgument("its temperatures must be above 0");
    KV_ASSIGN_OR_RETURN(const GgufStrings own, file.GetStrings(prefix + ".labels"));
    for (const std::string_view name : own.ToVector()) {
      const std::vector<TokenId> tokens = tokenizer.Encode(name, {.add_bos = false});
      if (tokens.size() != 1 || tokens[0] == tokenizer.unk() ||
          std::ranges::count(names, name) > 0 || !AddTokenRow(config, weights, tokens[0], bare))
        return InvalidArgument("its label {} is not one token, or occurs twice", Quoted(name));
      names.emplace_back(name);
    }
    spaced = bare;  // A model's own labels are the tokens that it was trained with.
    if (!names.empty()) continue;
    for (char letter = 'A'; letter <= 'Z'; ++letter) names.emplace_back(1, letter);
    if (type == Index(QuestionType::kPredicate)) names = {"Yes", "No"};
    for (RelevanceHead* head : {&bare, &spaced}) {
      for (const std::string& name : names) {
        const std::optional<TokenId> token = tokenizer.Find(head == &bare ? name : space + name);
        if (!token.has_value() || !AddTokenRow(config, weights, *token, *head)) break;
      }
    }
    if (type == Index(QuestionType::kChoice))
      AddFurtherLabels(config, weights, tokenizer, space, heads[type]);
  }
  return heads;
}

}  // namespace kvasir
