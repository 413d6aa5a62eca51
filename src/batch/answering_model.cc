#include "batch/answering_model.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <vector>

#include "base/strings.h"
#include "wire/body_fields.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

constexpr size_t kFingerprintDigits = 8;

bool AreSameWeights(std::string_view one, std::string_view other) {
  if (std::min(one.size(), other.size()) > kFingerprintDigits) return one == other;
  return one.substr(0, kFingerprintDigits) == other.substr(0, kFingerprintDigits);
}

// What `served` is known to have instead; empty if nothing.
std::string DifferenceOf(const AnsweringModel& own, const AnsweringModel& served) {
  const bool has_other_name = !own.name.empty() && !served.name.empty() && own.name != served.name;
  if (!own.answers.empty() && !served.answers.empty()) {
    for (const auto& [lora, tag] : served.adapters) {
      const auto known = own.adapters.find(lora);
      if (known != own.adapters.end() && known->second != tag)
        return "another adapter or named prompt";
    }
    if (own.answers == served.answers) return "";
    return has_other_name ? served.name
                          : "other weights, or another KV type, template or default for sampling";
  }
  const bool has_weights = !own.weights.empty() && !served.weights.empty();
  if (has_weights ? AreSameWeights(own.weights, served.weights) : !has_other_name) return "";
  return has_other_name ? served.name : "other weights or another KV type";
}

}  // namespace

AnsweringModel AnsweringModel::In(const Json& list, std::string_view name) {
  if (!list.contains("data") || !list["data"].is_array()) return {};
  const Json& entries = list["data"];
  auto entry = std::find_if(entries.begin(), entries.end(), [name](const Json& each) {
    return IsSameModelName(TextMember(each, "id"), name, /*is_ollamas=*/false);
  });
  const bool has_one_model = entries.size() == 1 || list.contains("kvasir");
  if (entry == entries.end() && has_one_model) entry = entries.begin();
  if (entry == entries.end() || !entry->is_object()) return {};
  const ModelState model = ReadModelState(list, *entry);
  const bool is_known = model.is_loaded && !model.profile.weights.empty() &&
                        entry->contains("adapter") != model.adapter_tag.empty();
  return {model.name, is_known ? model.profile.weights + model.adapter_tag : "", model.is_loaded};
}

AnsweringModel AnsweringModel::OfReply(std::string_view body, std::string_view name) {
  constexpr std::string_view kProduct = "kvasir-";  // The version, a dash and the weights follow.
  const std::string fingerprint = UnquotedMember(body, "system_fingerprint");
  const size_t dash = fingerprint.find('-', kProduct.size());
  const bool is_known = fingerprint.starts_with(kProduct) && dash != std::string::npos;
  // A reply may repeat the name that was asked for.
  return {name.empty() ? UnquotedMember(body, "model") : "",
          is_known ? fingerprint.substr(dash + 1, kFingerprintDigits) : ""};
}

void AnsweringModel::SetTags(std::string_view tags, std::string_view lora) {
  answers = tags.substr(0, tags.find(' '));
  if (!answers.empty())
    adapters.emplace(lora, tags.substr(std::min(tags.size(), answers.size() + 1)));
}

void AnsweringModel::SetDocument(std::string_view tags) {
  const std::vector<std::string_view> words = SplitWords(tags, " ");
  for (size_t i = 0; i + 1 < words.size(); i += 2) documents.emplace(words[i], words[i + 1]);
}

void AnsweringModel::Learn(const AnsweringModel& same) {
  if (name.empty()) name = same.name;
  if (weights.size() < same.weights.size()) weights = same.weights;
  if (answers.empty()) answers = same.answers;
  adapters.insert(same.adapters.begin(), same.adapters.end());
  documents.insert(same.documents.begin(), same.documents.end());
}

Status AnsweringModel::CheckIs(const AnsweringModel& served) const {
  for (const auto& [document, tag] : served.documents) {
    const auto known = documents.find(document);
    if (known == documents.end() || known->second == tag) continue;
    return InvalidArgument(
        "a document of the library has changed since it answered earlier rows; put its old text "
        "back, or choose another -o");
  }
  const std::string difference = DifferenceOf(*this, served);
  if (difference.empty()) return OkStatus();
  return InvalidArgument(
      "the results so far are from {}, but the server has {}; serve that model again, with its "
      "options and on every server, or choose another -o",
      name.empty() ? "one model" : name, difference);
}

}  // namespace kvasir
