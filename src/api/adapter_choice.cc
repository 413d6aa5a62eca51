#include "api/adapter_choice.h"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/counted.h"
#include "base/json.h"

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

}  // namespace

std::optional<ApiError> ChooseAdapter(const ApiCall& call, const std::string& model,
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
        adapter->name.empty() ? adapter->path : adapter->name, DumpJson(text)));
  }
}

}  // namespace kvasir
