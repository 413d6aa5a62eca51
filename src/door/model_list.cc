#include "door/model_list.h"

#include <ctime>
#include <nlohmann/json.hpp>

#include "base/unix_time.h"
#include "wire/fields.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

// A router also passes on entries of other servers, so each member may be missing.
Json WithAnthropicFields(Json entry) {
  const Json created = entry.value("created", Json());
  const std::time_t seconds = created.is_number_integer() ? created.get<std::time_t>() : 0;
  const Json context = entry.value("max_model_len", Json());
  const Json fields = {{"type", "model"},
                       {"display_name", entry.value("id", Json())},
                       {"created_at", FormatUtcTime(seconds)},
                       {"lifecycle", "active"},
                       {"max_input_tokens", context},
                       {"max_tokens", context}};
  for (const auto& [name, value] : fields.items()) entry.emplace(name, Json(value));
  return entry;
}

// A parent's entry has the defaults that a model last ran with. Its next start follows the card.
void AddMembersOfCard(Json& entry) {
  const Json card = entry.value(kCardMember, Json());
  const bool sleeps = TextMember(entry.value("status", Json()), "value") == "unloaded";
  for (const char* name : {"default_sampling", "decoder_task"}) {
    if (card.contains(name) && (sleeps || !entry.contains(name))) entry[name] = card[name];
  }
}

}  // namespace

bool IsOfAnthropicClient(const HttpRequest& request) {
  return request.headers.Find("Anthropic-Version") != nullptr;
}

void TellRouterFeatures(const HttpRequest& request, bool has_prompts, HttpHeaders* reply) {
  if (has_prompts && request.headers.Find(kRouterField) != nullptr) reply->Add(kPromptsField, "1");
}

const Json* FindModelEntry(const Json& entries, std::string_view name) {
  for (const std::string& spelling : {std::string(name), OtherSpelling(name)}) {
    for (const Json& entry : entries) {
      if (TextMember(entry, "id") == spelling) return &entry;
    }
  }
  for (const Json& entry : entries) {
    const bool is_ollamas = entry.value(kCardMember, Json()).contains("digest") ||
                            entry.value("prompt", Json()).contains("ignores_case");
    if (IsSameModelName(TextMember(entry, "id"), name, is_ollamas)) return &entry;
  }
  return nullptr;
}

std::string FormatModel(const HttpRequest& request, const Json& entry) {
  Json shown = IsOfAnthropicClient(request) ? WithAnthropicFields(entry) : entry;
  AddMembersOfCard(shown);
  shown.erase(kCardMember);
  return DumpJson(shown);
}

std::string FormatModelList(const HttpRequest& request, const Json& entries, const Json* profile) {
  Json list = {{"object", "list"}, {"data", entries}};
  if (profile != nullptr) list["kvasir"] = *profile;
  for (Json& entry : list["data"]) {
    AddMembersOfCard(entry);
    if (request.headers.Find(kRouterField) == nullptr) entry.erase(kCardMember);
  }
  if (!IsOfAnthropicClient(request)) return DumpJson(list);
  for (Json& entry : list["data"]) entry = WithAnthropicFields(entry);
  list["has_more"] = false;
  list["first_id"] = entries.empty() ? Json() : entries.front().value("id", Json());
  list["last_id"] = entries.empty() ? Json() : entries.back().value("id", Json());
  return DumpJson(list);
}

}  // namespace kvasir
