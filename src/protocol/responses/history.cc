#include "protocol/responses/history.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"

namespace kvasir {
namespace {

constexpr std::string_view kResponseIdPrefix = "resp_";
constexpr size_t kResponseIdDigits = 16;
constexpr size_t kShownResponseIdBytes = 200;

}  // namespace

std::string_view StoredResponse::previous() const {
  const auto earlier = ArrayMember(request, "earlier");
  return !earlier.empty() && earlier.back().is(jinja::Kind::kString) ? earlier.back().view() : "";
}

jinja::ValueList StoredResponse::Items() const {
  jinja::ValueList items;
  for (const auto list : {ArrayMember(request, "input"), ArrayMember(response, "output")}) {
    items.insert(items.end(), list.begin(), list.end());
  }
  return items;
}

bool StoredResponse::has_strict_text() const {
  return FindMember(request, "strict_text") != nullptr;
}

std::string_view StoredResponse::model() const {
  const std::string_view asked = StringMember(request, "model");
  return asked.empty() ? StringMember(response, "model") : asked;
}

std::optional<StoredResponse> ParseStoredResponse(std::string_view record) {
  if (!IsOldRecord(record) && !record.starts_with(R"({"version":2,)")) return std::nullopt;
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
  // As in a Fenwick tree, the oldest id leads to a longer list. That takes three ids on average.
  const size_t kept = std::min(earlier_ids.size(), std::gcd(earlier_ids.size(), kMaxEarlierIds));
  earlier_ids.erase(earlier_ids.begin(), earlier_ids.end() - static_cast<ptrdiff_t>(kept));
  return Value::Dict({{"version", Value::Int(2)},
                      {"earlier", Value::Sequence(std::move(earlier_ids))},
                      {"input", Value::Sequence(std::move(input))},
                      {"strict_text", Value::Bool(true)}});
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

// The id of an item is KIND_DIGITS_INDEX, with the digits of its response.
std::string ResponseOfItem(std::string_view item_id) {
  return std::string(kResponseIdPrefix)
      .append(item_id.substr(item_id.find('_') + 1, kResponseIdDigits));
}

std::vector<std::string> ReferredResponses(const jinja::Value& body) {
  std::vector<std::string> ids;
  for (const jinja::Value& item : ArrayMember(body, "input")) {
    const std::optional<std::string_view> item_id = ReferenceOf(item);
    if (item_id.has_value()) ids.push_back(ResponseOfItem(*item_id));
  }
  return ids;
}

bool NamesNoModel(const jinja::Value& body) {
  const jinja::Value* const model = FindMember(body, "model");
  return model == nullptr || (model->is(jinja::Kind::kString) && model->view().empty());
}

ApiError PreviousModelNotFound(std::string_view model) {
  ApiError error =
      BadField("model",
               "The previous response is from '{}', which is not served here. To go on "
               "with another model, name it in 'model'; GET /v1/models lists the names",
               model);
  error.code = kNoPreviousModel;
  return error;
}

void ResponseHistory::Add(std::string id, StoredResponse found) {
  responses_.emplace(std::move(id), std::move(found));
}

std::vector<std::string> ResponseHistory::ids() const {
  std::vector<std::string> all;
  for (const auto& [id, response] : responses_) all.push_back(id);
  return all;
}

const StoredResponse* ResponseHistory::Find(std::string_view id) const {
  const auto found = responses_.find(id);
  return found == responses_.end() ? nullptr : &found->second;
}

std::optional<ApiError> ResponseHistory::Continue(std::string_view previous,
                                                  jinja::ValueList* ids) const {
  for (std::string_view id = previous; !id.empty(); id = Find(id)->previous()) {
    ids->push_back(UntrustedString(id));
    if (Find(id) == nullptr || ids->size() > size()) {  // The second would be a cycle.
      ApiError error = BadField(
          "previous_response_id",
          "Previous response with id '{}' not found. {} was not stored, or was deleted or evicted; "
          "send the whole conversation in 'input'.",
          previous.substr(0, kShownResponseIdBytes),
          ids->size() == 1 ? "It" : "A response before it");
      error.code = "previous_response_not_found";
      return error;
    }
  }
  std::reverse(ids->begin(), ids->end());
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
