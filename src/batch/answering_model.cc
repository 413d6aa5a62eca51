#include "batch/answering_model.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "wire/profile.h"

namespace kvasir {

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
  const bool is_known =
      !model.profile.weights.empty() && entry->contains("adapter") != model.adapter_tag.empty();
  return {model.name, is_known ? model.profile.weights + model.adapter_tag : ""};
}

Status AnsweringModel::CheckIs(const AnsweringModel& served) const {
  const bool is_same = !weights.empty() && !served.weights.empty()
                           ? weights == served.weights
                           : name.empty() || served.name.empty() || name == served.name;
  if (is_same) return OkStatus();
  return InvalidArgument(
      "the results so far are from {}, but the server has {}; serve that model again, or choose "
      "another -o",
      name, name == served.name ? "other weights or another KV type" : served.name);
}

}  // namespace kvasir
