#include "text/jinja/runtime.h"

#include <algorithm>

namespace kvasir::jinja {

const Value* Arguments::Named(std::string_view name) const {
  for (const auto& [key, value] : named) {
    if (key.view() == name) return &value;
  }
  return nullptr;
}

Status Runtime::Allocate(size_t bytes) {
  if (bytes > static_cast<size_t>(bytes_left_)) {
    bytes_left_ = 0;
    return ResourceExhausted("the template makes more than {} MiB of values",
                             limits_.value_bytes >> 20);
  }
  bytes_left_ -= static_cast<int64_t>(bytes);
  return OkStatus();
}

Status Runtime::SpendOn(const Value& value) {
  if (value.is(Kind::kString)) return Spend(value.weight() / 16);
  // The hash key of a nested tuple is copied once per level.
  return Spend(value.weight() * value.container_depth());
}

Status Runtime::SpendOnComparison(const Value& a, const Value& b) {
  if (a.kind() != b.kind()) return OkStatus();
  const int64_t weight = std::min(a.weight(), b.weight());
  if (a.is(Kind::kString)) return Spend(weight / 128);
  // Ordering compares the rest of a nested list once per level.
  return Spend(weight * std::max(1, std::min(a.container_depth(), b.container_depth())));
}

Status Runtime::SpendOnCall(const Value& self, const Arguments& arguments) {
  const auto size = [](const Value& value) -> size_t {
    if (!value.is(Kind::kString)) return 0;
    return value.text().size() + value.text().runs().size() * sizeof(TracedText::Run);
  };
  size_t bytes = size(self);
  for (const Value& value : arguments.positional) bytes += size(value) + 16;
  for (const auto& [key, value] : arguments.named) bytes += size(key) + size(value) + 256;
  return SpendOnBytes(bytes);
}

StatusOr<TracedText> Runtime::Text(const Value& value) {
  if (value.is(Kind::kNamespace)) {
    for (const auto& [key, item] :
         static_cast<const NamespaceObject*>(value.object())->members.entries) {
      KV_RETURN_IF_ERROR(Spend(item.weight() / 4));
      KV_RETURN_IF_ERROR(Allocate(static_cast<size_t>(item.weight() + key.weight())));
    }
  }
  KV_RETURN_IF_ERROR(Spend(value.weight() / (value.is(Kind::kString) ? 16 : 4)));
  KV_RETURN_IF_ERROR(Allocate(static_cast<size_t>(value.weight())));
  return ToText(value);
}

StatusOr<Value> Runtime::String(TracedText text) {
  KV_RETURN_IF_ERROR(
      Allocate(sizeof(StringObject) + text.size() + text.runs().size() * sizeof(TracedText::Run)));
  return Value::String(std::move(text));
}

StatusOr<Value> Runtime::Sequence(ValueList items, SequenceType type) {
  KV_RETURN_IF_ERROR(Allocate(sizeof(SequenceObject) + items.size() * sizeof(Value)));
  KV_RETURN_IF_ERROR(Spend(static_cast<int64_t>(items.size() / 8)));
  Value value = Value::Sequence(std::move(items), type);
  if (value.is(Kind::kNone)) {
    return ResourceExhausted("a list is too large or nested more than {} levels deep",
                             kMaxContainerDepth);
  }
  return value;
}

StatusOr<Value> Runtime::Dict(std::shared_ptr<DictObject> dict) {
  // An entry costs two values, its hash key and an index node.
  KV_RETURN_IF_ERROR(Allocate(sizeof(DictObject) + dict->entries.size() * 192));
  KV_RETURN_IF_ERROR(Spend(static_cast<int64_t>(dict->entries.size())));
  Value value = Value::Dict(std::move(dict));
  if (value.is(Kind::kNone)) {
    return ResourceExhausted("a dict is too large or nested more than {} levels deep",
                             kMaxContainerDepth);
  }
  return value;
}

Status Runtime::CheckOutput(size_t bytes) const {
  if (bytes <= limits_.output_bytes) return OkStatus();
  return ResourceExhausted("the output is larger than {} MiB", limits_.output_bytes >> 20);
}

void Runtime::ClearNamespaces() {
  for (const auto& space : spaces_) space->members.entries.clear();
  spaces_.clear();
}

Value MakeNative(const NativeEntry* function, Value self) {
  auto native = std::make_shared<NativeObject>();
  native->function = function;
  native->depth = self.container_depth() + 1;
  native->weight = self.weight() + 1;
  native->self = std::move(self);
  return Value::Wrap(Kind::kNative, std::move(native));
}

StatusOr<Value> CallNative(Runtime& runtime, const NativeEntry& function, const Value& self,
                           const Arguments& arguments) {
  KV_RETURN_IF_ERROR(runtime.SpendOnCall(self, arguments));
  KV_ASSIGN_OR_RETURN(const Bound bound, Bound::Make(function, arguments));
  return function.function(runtime, self, bound);
}

StatusOr<Bound> Bound::Make(const NativeEntry& function, const Arguments& arguments) {
  Bound bound;
  bound.function_ = &function;
  bound.all_ = &arguments;
  const std::vector<std::string_view>& names = function.parameters;
  if (names.size() == 1 && names[0] == "*") return bound;
  if (arguments.positional.size() > names.size()) {
    return InvalidArgument("takes at most {} arguments, got {}", names.size(),
                           arguments.positional.size());
  }
  bound.values_.resize(names.size());
  for (size_t i = 0; i < arguments.positional.size(); ++i) {
    bound.values_[i] = &arguments.positional[i];
  }
  for (const auto& [key, value] : arguments.named) {
    const auto it = std::find(names.begin(), names.end(), key.view());
    if (it == names.end()) return InvalidArgument("has no argument '{}'", key.view());
    const Value*& slot = bound.values_[static_cast<size_t>(it - names.begin())];
    if (slot != nullptr) return InvalidArgument("got argument '{}' twice", key.view());
    slot = &value;
  }
  for (size_t i = 0; i < function.required; ++i) {
    if (!bound.has(i)) return InvalidArgument("needs the argument '{}'", names[i]);
  }
  return bound;
}

StatusOr<int64_t> Bound::Int(size_t i, int64_t fallback) const {
  if (!has_value(i)) return fallback;
  if (values_[i]->is_integral()) return values_[i]->as_int();
  return InvalidArgument("argument '{}' must be an int, not {}", function_->parameters[i],
                         TypeName(*values_[i]));
}

bool Bound::Truthy(size_t i, bool fallback) const {
  return has(i) ? IsTruthy(*values_[i]) : fallback;
}

StatusOr<TracedText> Bound::Text(size_t i, std::string_view fallback) const {
  if (!has_value(i)) return TracedText(std::string(fallback), false);
  if (values_[i]->is(Kind::kString)) return values_[i]->text();
  return InvalidArgument("argument '{}' must be a string, not {}", function_->parameters[i],
                         TypeName(*values_[i]));
}

}  // namespace kvasir::jinja
