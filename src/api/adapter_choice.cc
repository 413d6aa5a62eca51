#include "api/adapter_choice.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "base/counted.h"
#include "base/json.h"
#include "base/strings.h"
#include "io/url.h"
#include "protocol/lora_field.h"
#include "protocol/request_fields.h"
#include "protocol/responses/history.h"
#include "wire/body_fields.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

// Null if `model` is no adapter's name.
const Adapter* AdapterNamed(const ApiCall& call, const std::string& model) {
  if (model.empty()) return nullptr;
  const std::string* const known = call.service.FindName(model);
  const std::string& name = known != nullptr ? *known : model;
  const auto found = std::ranges::find(call.model->adapters, name, &Adapter::name);
  return name.empty() || found == call.model->adapters.end() ? nullptr : &*found;
}

// A JSON object with the members of `body` that can choose an adapter.
std::string AdapterMembersOf(std::string_view body) {
  std::map<std::string, std::string_view> members;  // The last one of a name counts.
  ForEachMember(body, [&](std::string_view quoted, std::string_view value) {
    if (quoted.size() > kMaxNameBytes) return;
    const std::string name = Unquoted(quoted).value_or("");
    if (name == "model" || name == "lora" || std::ranges::count(kForeignAdapterFields, name) > 0)
      members[name] = value;
  });
  const auto member = [](const auto& one) {
    return fmt::format(R"("{}":{})", one.first, one.second);
  };
  return "{" + JoinTexts(members, ",", member) + "}";
}

// Routers and parents find an adapter by "model", so these fields may only repeat the choice.
std::optional<ApiError> CheckForeignFields(const ApiCall& call, const RequestFields& fields) {
  const Adapter* const chosen = call.adapter.adapter;
  for (const std::string_view field : kForeignAdapterFields) {
    if (fields.IsOff(field)) continue;
    const std::string_view value = StringMember(fields.body(), field);
    if (chosen != nullptr && (value == chosen->shown() || value == chosen->path)) continue;
    ApiError error = BadField(field,
                              "'{}' cannot choose an adapter on this server; leave it out, and "
                              "give the adapter's name as 'model'. GET /v1/models lists the names",
                              field);
    error.code = "unsupported_parameter";
    return error;
  }
  return std::nullopt;
}

ApiError AdapterNotLoaded(const Adapter& adapter) {
  ApiError error = ErrorFromStatus(Internal(
      "The adapter '{}' could not be loaded: {} (it is read again when its base is next loaded)",
      adapter.shown(), adapter.problem));
  error.code = "adapter_not_loaded";
  return error;
}

std::optional<ApiError> FindChoice(const ApiCall& call, const std::string& model,
                                   std::span<const LoraScale> lora, AdapterChoice* out) {
  const std::span<const Adapter> adapters = call.model->adapters;
  const Adapter* const named = AdapterNamed(call, model);
  if (lora.empty()) {
    *out = named != nullptr ? AdapterChoice{named} : DefaultAdapter(adapters);
    return std::nullopt;
  }
  *out = {};
  for (const auto& [id, scale] : lora) {
    if (id >= adapters.size()) {
      return BadField("lora",
                      "'lora' has the id {}, but this server has {}; see GET /lora-adapters", id,
                      Counted(adapters.size(), "adapter"));
    }
    if (scale != 0) *out = {&adapters[id], scale};
  }
  if (named == nullptr || named == out->adapter) return std::nullopt;
  return BadField("lora",
                  "'model' names the adapter with the id {}, but 'lora' does not choose that one; "
                  "name the base, or leave 'lora' out",
                  named->id);
}

}  // namespace

std::optional<ApiError> ChooseAdapter(ApiCall* call) {
  RequestFields fields(AdapterMembersOf(call->body()));
  // Only the whole body's error says where it is malformed. Without adapters, the reader finds that.
  if (fields.error().has_value())
    return call->model->adapters.empty() ? std::nullopt : RequestFields(call->body()).error();
  std::string model = call->request().method == "GET"
                          ? QueryValue(call->request().query, "model")
                          : std::string(StringMember(fields.body(), "model"));
  if (call->history != nullptr) model = call->history->kept_model;
  std::vector<LoraScale> lora;
  ReadLoraField(fields, &lora);
  if (fields.error().has_value()) return fields.error();
  if (auto error = FindChoice(*call, model, lora, &call->adapter)) return error;
  if (auto error = CheckForeignFields(*call, fields)) return error;
  const Adapter* const adapter = call->adapter.adapter;
  if (adapter == nullptr) return std::nullopt;
  if (!adapter->problem.empty()) {
    call->exchange->reply_headers().Add(kFailedAdapterField, std::to_string(adapter->id));
    return AdapterNotLoaded(*adapter);
  }
  if (!adapter->text_digest.empty()) call->model = call->model->adapted.at(adapter->text_digest);
  return std::nullopt;
}

std::optional<ApiError> CheckInvocationKept(const ApiCall& call, const Invocations& whole,
                                            std::span<const TokenId> cut, std::string_view field) {
  if (whole.SurviveIn(call.adapter.InvocationsIn(cut))) return std::nullopt;
  ApiError error =
      BadField(field,
               "The prompt is too long, and truncation would remove the invocation of the adapter "
               "'{}'; shorten the prompt, or put the invocation in the part that is kept",
               call.adapter.adapter->shown());
  error.code = "context_length_exceeded";
  return error;
}

std::optional<ApiError> CheckInvocationKept(const ApiCall& call, std::string_view whole,
                                            bool parse_special, std::span<const TokenId> cut,
                                            std::string_view field) {
  if (!call.adapter.is_activated()) return std::nullopt;
  const StatusOr<std::vector<TokenId>> tokens = call.model->text->tokenizer().Encode(
      whole, {.parse_special = parse_special, .add_bos = false}, call.stop_check());
  if (!tokens.ok()) return ErrorFromStatus(tokens.status());
  return CheckInvocationKept(call, call.adapter.InvocationsIn(*tokens), cut, field);
}

void ApplyAdapter(const ApiCall& call, Generation* generation) {
  const Adapter* const adapter = generation->adapter.adapter;
  if (adapter == nullptr) return;
  for (Prompt& prompt : generation->prompts) {
    prompt.adapter = generation->adapter.For(prompt.tokens);
    if (prompt.adapter.has_value() || call.service.metrics().CountUninvoked(adapter->id) > 1)
      continue;
    const std::string text = generation->tokenizer->Decode(adapter->invocation, {.special = true});
    call.service.options().warn(fmt::format(
        "warning: a prompt for the adapter {} lacks the tokens of its invocation {}, so the base "
        "answers; later cases are only counted",
        adapter->shown(), DumpJson(text)));
  }
}

}  // namespace kvasir
