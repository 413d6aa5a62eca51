#include "engine/relevance_head.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <utility>

#include "base/check.h"
#include "gguf/quoted_text.h"

namespace kvasir {
namespace {

constexpr size_t kMaxChoices = 255;  // In both protocols.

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
    if (with_bare) labels.bare.Add(config, weights, *bare);
    if (with_space) labels.spaced.Add(config, weights, *spaced);
    labels.names.push_back(name);
  }
}

}  // namespace

StatusOr<RelevanceHead> RelevanceHead::Load(const GgufFile& file, const ModelConfig& config,
                                            const Weights& weights,
                                            const WeightsLoadOptions& loading,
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
    for (size_t row = 0; row < classifier->rows(); ++row) {
      DequantizeRow(classifier->format, classifier->bytes.subspan(row * row_bytes, row_bytes),
                    head.rows_.emplace_back(config.d_model));
    }
    if (settings.relevant_label == 1) std::swap(head.rows_.front(), head.rows_.back());
    return head;
  }
  if (settings.pooling.has_value() || !settings.has_head) {
    return InvalidArgument("it is made for embeddings; compare the results of /v1/embeddings");
  }
  if (settings.score_tokens.empty()) {
    return InvalidArgument("it has neither a classifier nor the tokens 'yes' and 'no'");
  }
  for (const TokenId token : settings.score_tokens) {
    if (head.rows_.size() == 2 || head.Add(config, weights, token)) continue;
    return InvalidArgument("its token {} has no logit", Index(token));
  }
  return head;
}

bool RelevanceHead::Add(const ModelConfig& config, const Weights& weights, TokenId token) {
  const auto row = static_cast<uint32_t>(Index(token));
  if (row >= config.vocab_size) return false;
  UnpackRow(weights.head(), row, rows_.emplace_back(config.d_model));
  scale_ = config.logit_scale;
  cap_ = config.logit_cap;
  return true;
}

double RelevanceHead::Logit(size_t row, std::span<const double> hidden) const {
  KV_CHECK_EQ(rows_[row].size(), hidden.size());
  const double sum = std::inner_product(rows_[row].begin(), rows_[row].end(), hidden.begin(), 0.0);
  return cap_ == 0.0 ? scale_ * sum : cap_ * std::tanh(scale_ * sum / cap_);
}

double RelevanceHead::LogOdds(std::span<const double> hidden) const {
  return Logit(0, hidden) - (rows_.size() > 1 ? Logit(1, hidden) : 0.0);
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
          std::ranges::count(names, name) > 0 || !bare.Add(config, weights, tokens[0]))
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
        if (!token.has_value() || !head->Add(config, weights, *token)) break;
      }
    }
    if (type == Index(QuestionType::kChoice))
      AddFurtherLabels(config, weights, tokenizer, space, heads[type]);
  }
  return heads;
}

}  // namespace kvasir
