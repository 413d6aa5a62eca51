#include "api/protocols/responses/history.h"

#include <utility>

#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"

namespace kvasir {
namespace {

constexpr std::string_view kResponseIdPrefix = "resp_";
constexpr size_t kResponseIdDigits = 16;
constexpr size_t kShownResponseIdBytes = 200;

// The id of an item is KIND_DIGITS_INDEX, with the digits of its response.
std::string ResponseOfItem(std::string_view item_id) {
  return std::string(kResponseIdPrefix)
      .append(item_id.substr(item_id.find('_') + 1, kResponseIdDigits));
}

}  // namespace

std::optional<StoredResponse> ParseStoredResponse(std::string_view record) {
  if (!record.starts_with(R"({"version":1,)")) return std::nullopt;
  StatusOr<jinja::Value> request = jinja::ParseJson(record.substr(0, record.find('\n')));
  StatusOr<jinja::Value> response = jinja::ParseJson(ResponseOfRecord(record));
  if (!request.ok() || !response.ok()) return std::nullopt;
  return StoredResponse{*std::move(request), *std::move(response)};
}

std::string_view ResponseOfRecord(std::string_view record) {
  return record.substr(record.find('\n') + 1);
}

jinja::Value RequestOfRecord(jinja::ValueList earlier_ids, jinja::ValueList input) {
  using jinja::Value;
  return Value::Dict({{"version", Value::Int(1)},
                      {"earlier", Value::Sequence(std::move(earlier_ids))},
                      {"input", Value::Sequence(std::move(input))}});
}

StatusOr<TracedText> CompactJson(const jinja::Value& value) {
  jinja::Runtime runtime({}, std::nullopt);
  jinja::JsonStyle compact;
  compact.item_separator = TracedText(",", false);
  compact.key_separator = TracedText(":", false);
  return jinja::DumpJson(runtime, value, compact);
}

bool IsResponseId(std::string_view id) {
  return id.starts_with(kResponseIdPrefix) &&
         id.size() == kResponseIdPrefix.size() + kResponseIdDigits &&
         id.find_first_not_of("0123456789abcdef", kResponseIdPrefix.size()) ==
             std::string_view::npos;
}

std::optional<std::string_view> ReferenceOf(const jinja::Value& item) {
  const std::string_view type = StringMember(item, "type");
  const bool has_only_id =
      type.empty() && FindMember(item, "role") == nullptr && FindMember(item, "id") != nullptr;
  if (type != "item_reference" && !has_only_id) return std::nullopt;
  return StringMember(item, "id");
}

std::vector<std::string> ReferredResponses(const jinja::Value& body) {
  std::vector<std::string> ids;
  for (const jinja::Value& item : ArrayMember(body, "input")) {
    const std::optional<std::string_view> item_id = ReferenceOf(item);
    if (item_id.has_value()) ids.push_back(ResponseOfItem(*item_id));
  }
  return ids;
}

void ResponseHistory::Add(std::string id, StoredResponse found) {
  responses_.emplace(std::move(id), std::move(found));
}

std::optional<ApiError> ResponseHistory::Continue(std::string_view previous,
                                                  jinja::ValueList* items,
                                                  jinja::ValueList* ids) const {
  if (const auto last = responses_.find(previous); last != responses_.end()) {
    const auto earlier = ArrayMember(last->second.request, "earlier");
    ids->assign(earlier.begin(), earlier.end());
  }
  ids->push_back(UntrustedString(previous));
  for (const jinja::Value& id : *ids) {
    const auto found = id.is(jinja::Kind::kString) ? responses_.find(id.view()) : responses_.end();
    if (found == responses_.end()) {
      ApiError error = BadField(
          "previous_response_id",
          "Previous response with id '{}' not found. {} was not stored, or was deleted or evicted; "
          "send the whole conversation in 'input'.",
          previous.substr(0, kShownResponseIdBytes),
          ids->size() == 1 ? "It" : "A response before it");
      error.code = "previous_response_not_found";
      return error;
    }
    for (const auto list : {ArrayMember(found->second.request, "input"),
                            ArrayMember(found->second.response, "output")}) {
      items->insert(items->end(), list.begin(), list.end());
    }
  }
  return std::nullopt;
}

const jinja::Value* ResponseHistory::FindItem(std::string_view id) const {
  const auto found = responses_.find(ResponseOfItem(id));
  if (found == responses_.end()) return nullptr;
  for (const jinja::Value& item : ArrayMember(found->second.response, "output")) {
    if (StringMember(item, "id") == id) return &item;
  }
  return nullptr;
}

}  // namespace kvasir
