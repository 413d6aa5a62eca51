#include "protocol/lora_field.h"

#include <algorithm>
#include <cmath>

#include "protocol/request_fields.h"

namespace kvasir {

void ReadLoraField(RequestFields& fields, std::vector<LoraScale>* out) {
  constexpr size_t kMaxEntries = 1024;
  const jinja::Value* const list = fields.IsOff("lora") ? nullptr : fields.ReadArray("lora");
  if (list == nullptr) return;
  if (list->items().size() > kMaxEntries) {
    return fields.Fail(BadField("lora", "'lora' may have at most {} entries", kMaxEntries));
  }
  size_t index = 0;
  for (const jinja::Value& item : list->items()) {
    const jinja::Value* const id = FindMember(item, "id");
    const jinja::Value* const scale = FindMember(item, "scale");
    const std::string path = fmt::format("lora[{}]", index++);
    if (id == nullptr || !id->is(jinja::Kind::kInt) || id->as_int() < 0 ||
        id->as_int() > INT32_MAX) {
      return fields.Fail(
          BadField(path + ".id", "{} needs an \"id\" from GET /lora-adapters", path));
    }
    const bool is_number =
        scale != nullptr && (scale->is(jinja::Kind::kInt) || scale->is(jinja::Kind::kFloat));
    if (!is_number || !(std::abs(scale->as_double()) <= kMaxLoraScale)) {
      return fields.Fail(
          BadField(path + ".scale", "{0} needs a \"scale\" from -{1} to {1}", path, kMaxLoraScale));
    }
    const auto number = static_cast<uint32_t>(id->as_int());
    std::erase_if(*out,
                  [number](const LoraScale& one) { return one.id == number; });  // The last counts.
    out->push_back({number, static_cast<float>(scale->as_double())});
  }
  if (std::ranges::count_if(*out, [](const LoraScale& one) { return one.scale != 0; }) > 1) {
    fields.Fail(BadField("lora", "'lora' may give only one adapter a scale other than 0"));
  }
}

}  // namespace kvasir
