// The functions that every template can call.
#include <algorithm>
#include <ctime>

#include "text/jinja/filters.h"
#include "text/jinja/strings.h"

namespace kvasir::jinja {
namespace {

// As jinja2's sandbox: enough for any template, too few to exhaust the memory.
constexpr int64_t kMaxRange = 100'000;

StatusOr<Value> RangeGlobal(Runtime& runtime, const Value&, const Bound& bound) {
  if (!bound.all().named.empty()) return InvalidArgument("takes no keyword arguments");
  KV_ASSIGN_OR_RETURN(const int64_t first, bound.Int(0, 0));
  KV_ASSIGN_OR_RETURN(const int64_t second, bound.Int(1, 0));
  KV_ASSIGN_OR_RETURN(const int64_t step, bound.Int(2, 1));
  const int64_t start = bound.has(1) ? first : 0;
  const int64_t stop = bound.has(1) ? second : first;
  if (step == 0) return InvalidArgument("the step must not be zero");
  // 128 bits: the difference of two ints may not fit in 64.
  const __int128 span =
      step > 0 ? static_cast<__int128>(stop) - start : static_cast<__int128>(start) - stop;
  const __int128 stride = step > 0 ? static_cast<__int128>(step) : -static_cast<__int128>(step);
  const __int128 count = span <= 0 ? 0 : (span + stride - 1) / stride;
  if (count > kMaxRange) return ResourceExhausted("a range is limited to {} items", kMaxRange);
  KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(count)));
  ValueList items;
  items.reserve(static_cast<size_t>(count));
  for (int64_t i = 0; i < count; ++i) items.push_back(Value::Int(start + i * step));
  return runtime.Sequence(std::move(items), SequenceType::kRange);
}

StatusOr<std::shared_ptr<DictObject>> DictOf(Runtime& runtime, const Arguments& arguments) {
  auto dict = std::make_shared<DictObject>();
  if (arguments.positional.size() > 1) return InvalidArgument("takes at most one argument");
  for (const Value& source : arguments.positional) {
    if (source.is(Kind::kUndefined)) return InvalidArgument("{}", source.undefined_hint());
    if (source.is(Kind::kDict)) {
      KV_RETURN_IF_ERROR(runtime.SpendOn(source));
      for (const auto& [key, value] : source.dict().entries) dict->Set(key, value);
      continue;
    }
    KV_ASSIGN_OR_RETURN(const ValueList pairs, Iterate(runtime, source));
    for (const Value& item : pairs) {
      KV_ASSIGN_OR_RETURN(const ValueList pair, Iterate(runtime, item));
      if (pair.size() != 2) return InvalidArgument("needs pairs of key and value");
      KV_RETURN_IF_ERROR(runtime.SpendOn(pair[0]));
      if (!dict->Set(pair[0], pair[1])) {
        return InvalidArgument("unhashable type: '{}'", TypeName(pair[0]));
      }
    }
  }
  for (const auto& [key, value] : arguments.named) dict->Set(key, value);
  return dict;
}

StatusOr<Value> Dict(Runtime& runtime, const Value&, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(auto dict, DictOf(runtime, bound.all()));
  return runtime.Dict(std::move(dict));
}

StatusOr<Value> Namespace(Runtime& runtime, const Value&, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const auto dict, DictOf(runtime, bound.all()));
  KV_RETURN_IF_ERROR(runtime.Allocate(sizeof(NamespaceObject) + 160 + dict->entries.size() * 192));
  auto space = std::make_shared<NamespaceObject>();
  for (const auto& [key, value] : dict->entries) space->members.Set(key, value);
  runtime.Register(space);
  return Value::Wrap(Kind::kNamespace, std::move(space));
}

// A cycler is a namespace with the members of jinja2's class: items, pos and current.
void MoveCycler(const Value& cycler, size_t position) {
  DictObject& members = static_cast<NamespaceObject*>(cycler.object())->members;
  const ValueList& items = members.Find("items")->items();
  position %= items.size();
  members.Set(Value::String("pos", true), Value::Int(static_cast<int64_t>(position)));
  members.Set(Value::String("current", true), items[position]);
}

StatusOr<Value> CyclerNext(Runtime&, const Value& self, const Bound&) {
  const DictObject& members = static_cast<const NamespaceObject*>(self.object())->members;
  Value current = *members.Find("current");
  MoveCycler(self, static_cast<size_t>(members.Find("pos")->as_int()) + 1);
  return current;
}

StatusOr<Value> CyclerReset(Runtime&, const Value& self, const Bound&) {
  MoveCycler(self, 0);
  return Value::None();
}

StatusOr<Value> Cycler(Runtime& runtime, const Value&, const Bound& bound) {
  static const NativeEntry kMethods[] = {{"next", CyclerNext}, {"reset", CyclerReset}};
  if (bound.all().positional.empty()) return InvalidArgument("needs at least one item");
  KV_ASSIGN_OR_RETURN(Value items, runtime.Sequence(bound.all().positional, SequenceType::kTuple));
  KV_RETURN_IF_ERROR(runtime.Allocate(sizeof(NamespaceObject) + 2048));
  auto space = std::make_shared<NamespaceObject>();
  space->is_cycler = true;
  runtime.Register(space);  // Its methods hold it.
  Value cycler = Value::Wrap(Kind::kNamespace, space);
  space->members.Set(Value::String("items", true), std::move(items));
  for (const NativeEntry& method : kMethods) {
    space->members.Set(Value::String(method.name, true), MakeNative(&method, cycler));
  }
  MoveCycler(cycler, 0);
  return cycler;
}

// The separator is an iterator of one item that keeps whether it was used.
StatusOr<Value> JoinerCall(Runtime&, const Value& self, const Bound&) {
  auto* state = static_cast<SequenceObject*>(self.object());
  if (std::exchange(state->consumed, true)) return state->items[0];
  return Value::String(TracedText());
}

StatusOr<Value> Joiner(Runtime& runtime, const Value&, const Bound& bound) {
  static const NativeEntry kCall = {"joiner", JoinerCall};
  const Value separator = bound.has(0) ? bound[0] : Value::String(", ", false);
  KV_ASSIGN_OR_RETURN(Value state, runtime.Sequence({separator}, SequenceType::kIterator));
  return MakeNative(&kCall, std::move(state));
}

StatusOr<Value> RaiseException(Runtime& runtime, const Value&, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText message, runtime.Text(bound[0]));
  return InvalidArgument("the template refuses: {}", message.view());
}

StatusOr<Value> StrftimeNow(Runtime& runtime, const Value&, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText format, bound.Text(0, ""));
  if (!runtime.date_text().empty()) return Value::String(runtime.date_text(), false);
  if (!runtime.now()) return InvalidArgument("the caller gave no time");
  if (format.size() > 1024) return InvalidArgument("a format over 1024 bytes");
  if (format.empty()) return Value::String(TracedText());
  KV_RETURN_IF_ERROR(runtime.Spend(8 * static_cast<int64_t>(format.size())));
  // Widths such as %1000000d are a GNU extension that Python does not promise.
  for (size_t i = 0; i + 1 < format.size(); ++i) {
    if (format.view()[i] != '%') continue;
    ++i;
    if (format.view()[i] == '-' && i + 1 < format.size()) ++i;
    if (format.view()[i] >= '0' && format.view()[i] <= '9') {
      return InvalidArgument("a width in '{}'", format.view());
    }
  }
  const std::tm now = *runtime.now();
  std::string buffer(format.size() * 64 + 64, '\0');
  buffer.resize(std::strftime(buffer.data(), buffer.size(), format.bytes().c_str(), &now));
  return runtime.String(TracedText(std::move(buffer), false));
}

const std::vector<NativeEntry>& Globals() {
  static const std::vector<NativeEntry> kGlobals = {
      {"range", RangeGlobal, {"start", "stop", "step"}, 1},
      {"dict", Dict, {"*"}},
      {"namespace", Namespace, {"*"}},
      {"cycler", Cycler, {"*"}},
      {"joiner", Joiner, {"sep"}},
      {"raise_exception", RaiseException, {"message"}, 1},
      {"strftime_now", StrftimeNow, {"format"}, 1},
  };
  return kGlobals;
}

}  // namespace

std::optional<Value> FindGlobal(std::string_view name) {
  const NativeEntry* const function = FindNative(Globals(), name);
  if (function == nullptr) return std::nullopt;
  return MakeNative(function);
}

}  // namespace kvasir::jinja
