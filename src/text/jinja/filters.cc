#include "text/jinja/filters.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>

#include "text/jinja/strings.h"

namespace kvasir::jinja {
namespace {

// An iterator that holds the input and the arguments of a generator filter, which runs when the
// iterator is used.
StatusOr<Value> Postpone(Runtime& runtime, const NativeEntry& filter, const Value& input,
                         const Arguments& arguments) {
  KV_ASSIGN_OR_RETURN(Value positional,
                      runtime.Sequence(arguments.positional, SequenceType::kTuple));
  auto dict = std::make_shared<DictObject>();
  for (const auto& [key, value] : arguments.named) dict->Set(key, value);
  KV_ASSIGN_OR_RETURN(Value named, runtime.Dict(std::move(dict)));
  KV_ASSIGN_OR_RETURN(Value call, runtime.Sequence({input, std::move(positional), std::move(named)},
                                                   SequenceType::kIterator));
  static_cast<SequenceObject*>(call.object())->filter = &filter;
  return call;
}

StatusOr<Value> CallFilter(Runtime& runtime, const NativeEntry& filter, const Value& input,
                           const Arguments& arguments) {
  StatusOr<Value> result = CallNative(runtime, filter, input, arguments);
  if (!result.ok()) return WithPrefix(result.status(), fmt::format("filter '{}'", filter.name));
  return result;
}

// A filter that is no generator, or nullptr.
const NativeEntry* FindPlainFilter(std::string_view name) {
  for (const auto* table :
       {&TextFilters(), &SequenceFilters(), &ValueFilters(), &MarkupFilters()}) {
    if (const NativeEntry* const filter = FindNative(*table, name)) return filter;
  }
  return nullptr;
}

}  // namespace

bool IsFilterName(std::string_view name) {
  return FindNative(GeneratorFilters(), name) != nullptr || FindPlainFilter(name) != nullptr;
}

const NativeEntry* FindNative(const std::vector<NativeEntry>& table, std::string_view name) {
  for (const NativeEntry& entry : table) {
    if (entry.name == name) return &entry;
  }
  return nullptr;
}

std::string NamesIn(std::initializer_list<const std::vector<NativeEntry>*> tables) {
  std::vector<std::string_view> names;
  for (const auto* table : tables) {
    for (const NativeEntry& entry : *table) names.push_back(entry.name);
  }
  std::sort(names.begin(), names.end());
  return fmt::format("{}", fmt::join(names, ", "));
}

StatusOr<Value> ApplyFilter(Runtime& runtime, std::string_view name, const Value& input,
                            const Arguments& arguments) {
  KV_RETURN_IF_ERROR(runtime.Spend(1));
  if (const NativeEntry* const generator = FindNative(GeneratorFilters(), name)) {
    // Postponed calls that hold each other are run and freed recursively, so chains stay short.
    if (input.container_depth() < kMaxContainerDepth / 2) {
      return Postpone(runtime, *generator, input, arguments);
    }
    return CallFilter(runtime, *generator, input, arguments);
  }
  if (const NativeEntry* const filter = FindPlainFilter(name)) {
    return CallFilter(runtime, *filter, input, arguments);
  }
  return InvalidArgument("unknown filter '{}' (known: {})", name,
                         NamesIn({&TextFilters(), &SequenceFilters(), &GeneratorFilters(),
                                  &ValueFilters(), &MarkupFilters()}));
}

StatusOr<ValueList> RunPostponed(Runtime& runtime, const SequenceObject& call) {
  const Arguments arguments = {call.items[1].items(), call.items[2].dict().entries};
  KV_ASSIGN_OR_RETURN(const Value result,
                      CallFilter(runtime, *call.filter, call.items[0], arguments));
  return result.items();
}

StatusOr<Value> FoldCase(Runtime& runtime, const Value& value) {
  if (!value.is(Kind::kString)) return value;
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(value.view().size()));
  KV_RETURN_IF_ERROR(runtime.Allocate(value.view().size()));
  return Value::String(ChangeCase(value.text(), CaseChange::kLower));
}

StatusOr<Value> ReadPath(Runtime& runtime, const Value& value, const Value& path) {
  if (path.is_integral()) return GetItem(runtime, value, path);
  if (!path.is(Kind::kString)) {
    return InvalidArgument("an attribute must be a string or an int, not {}", TypeName(path));
  }
  Value result = value;
  std::string_view rest = path.view();
  while (true) {
    const size_t dot = std::min(rest.find('.'), rest.size());
    const std::string_view part = rest.substr(0, dot);
    KV_RETURN_IF_ERROR(runtime.Spend(1 + static_cast<int64_t>(dot / 16)));
    const bool is_index = !part.empty() && part.size() < 10 &&
                          part.find_first_not_of("0123456789") == std::string_view::npos;
    const Value key =
        is_index ? Value::Int(std::stoll(std::string(part))) : Value::String(part, true);
    KV_ASSIGN_OR_RETURN(result, GetItem(runtime, result, key));
    if (dot == rest.size()) return result;
    rest.remove_prefix(dot + 1);
  }
}

}  // namespace kvasir::jinja
