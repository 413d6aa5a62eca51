#include <algorithm>

#include "text/jinja/filters.h"
#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

StatusOr<Value> LengthFilter(Runtime& runtime, const Value& self, const Bound&) {
  KV_RETURN_IF_ERROR(runtime.Spend(self.is(Kind::kString) ? self.weight() / 16 : 1));
  KV_ASSIGN_OR_RETURN(const int64_t length, Length(self));
  return Value::Int(length);
}

StatusOr<Value> First(Runtime& runtime, const Value& self, const Bound&) {
  if (self.is(Kind::kString)) return GetItem(runtime, self, Value::Int(0));
  if (self.is_indexable() && !self.items().empty()) return self.items().front();
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  return items.empty() ? Value::Undefined("no first item, the sequence was empty") : items.front();
}

StatusOr<Value> Last(Runtime& runtime, const Value& self, const Bound&) {
  if (self.is_sequence(SequenceType::kIterator)) {
    return InvalidArgument("'{}' object is not reversible", TypeName(self));
  }
  if (self.is_indexable() && !self.items().empty()) return self.items().back();
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  return items.empty() ? Value::Undefined("no last item, the sequence was empty") : items.back();
}

StatusOr<Value> ListFilter(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime, self));
  return runtime.Sequence(std::move(items));
}

StatusOr<Value> Reverse(Runtime& runtime, const Value& self, const Bound&) {
  if (self.is(Kind::kString)) {
    return GetSlice(runtime, self, Value::None(), Value::None(), Value::Int(-1));
  }
  KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime, self));
  std::reverse(items.begin(), items.end());
  return runtime.Sequence(std::move(items), SequenceType::kIterator);
}

StatusOr<Value> JoinFilter(Runtime& runtime, const Value& self, const Bound& bound) {
  TracedText separator;
  if (bound.has(0)) {
    KV_ASSIGN_OR_RETURN(separator, runtime.Text(bound[0]));
  }
  KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime, self));
  if (bound.has_value(1)) {
    for (Value& item : items) {
      KV_ASSIGN_OR_RETURN(item, ReadPath(runtime, item, bound[1]));
    }
  }
  KV_ASSIGN_OR_RETURN(TracedText out, Join(runtime, separator, items));
  return runtime.String(std::move(out));
}

StatusOr<Value> Batch(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const int64_t size, bound.Int(0, 1));
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  ValueList batches;
  ValueList batch;
  for (const Value& item : items) {
    // jinja2 compares for equality: a size below one never cuts.
    if (static_cast<int64_t>(batch.size()) == size) {
      KV_ASSIGN_OR_RETURN(Value value, runtime.Sequence(std::move(batch)));
      batches.push_back(std::move(value));
      batch.clear();
    }
    batch.push_back(item);
  }
  if (!batch.empty()) {
    if (bound.has_value(1)) {
      KV_RETURN_IF_ERROR(runtime.Spend(std::max<int64_t>(size, 0)));
      while (static_cast<int64_t>(batch.size()) < size) batch.push_back(bound[1]);
    }
    KV_ASSIGN_OR_RETURN(Value value, runtime.Sequence(std::move(batch)));
    batches.push_back(std::move(value));
  }
  return runtime.Sequence(std::move(batches), SequenceType::kIterator);
}

StatusOr<Value> SliceFilter(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const int64_t slices, bound.Int(0, 1));
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  if (slices <= 0) return InvalidArgument("needs at least one slice");
  KV_RETURN_IF_ERROR(runtime.Spend(slices));
  const auto count = static_cast<int64_t>(items.size());
  const int64_t per_slice = count / slices;
  const int64_t with_extra = count % slices;
  ValueList out;
  int64_t begin = 0;
  for (int64_t s = 0; s < slices; ++s) {
    const int64_t end = begin + per_slice + (s < with_extra ? 1 : 0);
    ValueList part(items.begin() + begin, items.begin() + end);
    if (bound.has_value(1) && s >= with_extra) part.push_back(bound[1]);
    KV_ASSIGN_OR_RETURN(Value value, runtime.Sequence(std::move(part)));
    out.push_back(std::move(value));
    begin = end;
  }
  return runtime.Sequence(std::move(out), SequenceType::kIterator);
}

// An item and what it is sorted or compared by.
struct Keyed {
  Value key;
  Value item;
};

// The list of what the paths "a,b" read from `item`.
StatusOr<Value> KeysOf(Runtime& runtime, const Value& item, std::string_view paths,
                       bool case_sensitive) {
  ValueList keys;
  for (size_t begin = 0, end = 0; begin <= paths.size(); begin = end + 1) {
    end = std::min(paths.find(',', begin), paths.size());
    KV_ASSIGN_OR_RETURN(
        Value key, ReadPath(runtime, item, Value::String(paths.substr(begin, end - begin), true)));
    KV_ASSIGN_OR_RETURN(keys.emplace_back(), case_sensitive ? key : FoldCase(runtime, key));
  }
  return runtime.Sequence(std::move(keys));
}

// What `path` reads from `item`, or the item itself without a path; strings in lower case unless
// case counts.
StatusOr<Value> KeyOf(Runtime& runtime, const Value& item, const Value* path, bool case_sensitive) {
  if (path != nullptr && path->is(Kind::kString) &&
      path->view().find(',') != std::string_view::npos) {
    return KeysOf(runtime, item, path->view(), case_sensitive);
  }
  Value key = item;
  if (path != nullptr && !path->is(Kind::kNone)) {
    KV_ASSIGN_OR_RETURN(key, ReadPath(runtime, item, *path));
  }
  if (case_sensitive) return key;
  return FoldCase(runtime, key);
}

StatusOr<std::vector<Keyed>> KeyItems(Runtime& runtime, const Value& self, const Value* path,
                                      bool case_sensitive) {
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  std::vector<Keyed> keyed;
  for (const Value& item : items) {
    KV_ASSIGN_OR_RETURN(Value key, KeyOf(runtime, item, path, case_sensitive));
    keyed.push_back({std::move(key), item});
  }
  return keyed;
}

// Sorts by key with Python's order; the first pair without an order is the error.
Status SortKeyed(Runtime& runtime, bool reverse, std::vector<Keyed>* items) {
  Status failed;
  int64_t weight = 0;
  for (const Keyed& keyed : *items) {
    weight += 8 + keyed.key.weight() * (1 + 4 * keyed.key.container_depth());
  }
  KV_RETURN_IF_ERROR(runtime.Spend(weight));
  std::stable_sort(items->begin(), items->end(), [&](const Keyed& a, const Keyed& b) {
    if (!failed.ok()) return false;
    const StatusOr<bool> less = reverse ? LessThan(b.key, a.key) : LessThan(a.key, b.key);
    if (!less.ok()) failed = less.status();
    return less.ok() && *less;
  });
  return failed;
}

// The items in the order of their keys.
StatusOr<Value> SortedItems(Runtime& runtime, bool reverse, std::vector<Keyed> keyed) {
  KV_RETURN_IF_ERROR(SortKeyed(runtime, reverse, &keyed));
  ValueList out;
  for (Keyed& entry : keyed) out.push_back(std::move(entry.item));
  return runtime.Sequence(std::move(out));
}

StatusOr<Value> Sort(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(
      std::vector<Keyed> keyed,
      KeyItems(runtime, self, bound.has(2) ? &bound[2] : nullptr, bound.Truthy(1, false)));
  return SortedItems(runtime, bound.Truthy(0, false), std::move(keyed));
}

template <bool wants_max>
StatusOr<Value> Extreme(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(
      std::vector<Keyed> keyed,
      KeyItems(runtime, self, bound.has(1) ? &bound[1] : nullptr, bound.Truthy(0, false)));
  if (keyed.empty()) return Value::Undefined("no aggregated item, the sequence was empty");
  const Keyed* best = &keyed[0];
  for (size_t i = 1; i < keyed.size(); ++i) {
    const Keyed& entry = keyed[i];
    KV_RETURN_IF_ERROR(runtime.Spend(2));
    KV_RETURN_IF_ERROR(runtime.SpendOnComparison(best->key, entry.key));
    KV_ASSIGN_OR_RETURN(const bool better, wants_max ? LessThan(best->key, entry.key)
                                                     : LessThan(entry.key, best->key));
    if (better) best = &entry;
  }
  return best->item;
}

StatusOr<Value> Unique(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(
      std::vector<Keyed> keyed,
      KeyItems(runtime, self, bound.has(1) ? &bound[1] : nullptr, bound.Truthy(0, false)));
  DictObject seen;
  ValueList out;
  for (Keyed& entry : keyed) {
    KV_RETURN_IF_ERROR(runtime.Spend(2));
    KV_RETURN_IF_ERROR(runtime.SpendOn(entry.key));
    if (!HashKey(entry.key)) return InvalidArgument("unhashable type: '{}'", TypeName(entry.key));
    if (seen.Find(entry.key) != nullptr) continue;
    seen.Set(entry.key, Value::None());
    out.push_back(std::move(entry.item));
  }
  return runtime.Sequence(std::move(out), SequenceType::kIterator);
}

StatusOr<Value> DictSort(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText by, bound.Text(1, "key"));
  if (by.view() != "key" && by.view() != "value") {
    return InvalidArgument("can only sort by 'key' or 'value', not '{}'", by.view());
  }
  if (!self.is(Kind::kDict)) return InvalidArgument("needs a dict, not {}", TypeName(self));
  std::vector<Keyed> keyed;
  for (const auto& [key, value] : self.dict().entries) {
    const Value& sorted = by.view() == "key" ? key : value;
    KV_ASSIGN_OR_RETURN(Value folded, KeyOf(runtime, sorted, nullptr, bound.Truthy(0, false)));
    KV_ASSIGN_OR_RETURN(Value pair, runtime.Sequence({key, value}, SequenceType::kTuple));
    keyed.push_back({std::move(folded), std::move(pair)});
  }
  return SortedItems(runtime, bound.Truthy(2, false), std::move(keyed));
}

StatusOr<Value> GroupBy(Runtime& runtime, const Value& self, const Bound& bound) {
  const bool case_sensitive = bound.Truthy(2, false);
  KV_ASSIGN_OR_RETURN(std::vector<Keyed> keyed, KeyItems(runtime, self, &bound[0], case_sensitive));
  for (Keyed& entry : keyed) {
    if (!entry.key.is(Kind::kUndefined) || !bound.has(1)) continue;
    KV_ASSIGN_OR_RETURN(entry.key, KeyOf(runtime, bound[1], nullptr, case_sensitive));
  }
  KV_RETURN_IF_ERROR(SortKeyed(runtime, false, &keyed));
  ValueList groups;
  for (size_t begin = 0, end = 0; begin < keyed.size(); begin = end) {
    ValueList members;
    do {
      members.push_back(keyed[end++].item);
    } while (end < keyed.size() && Equals(keyed[begin].key, keyed[end].key));
    // The group gets the key as its first member spells it.
    KV_ASSIGN_OR_RETURN(Value key, ReadPath(runtime, members[0], bound[0]));
    if (key.is(Kind::kUndefined) && bound.has(1)) key = bound[1];
    KV_ASSIGN_OR_RETURN(Value list, runtime.Sequence(std::move(members)));
    KV_ASSIGN_OR_RETURN(Value group,
                        runtime.Sequence({std::move(key), std::move(list)}, SequenceType::kTuple));
    static_cast<SequenceObject*>(group.object())->is_group = true;
    groups.push_back(std::move(group));
  }
  return runtime.Sequence(std::move(groups));
}

StatusOr<Value> Sum(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  Value total = bound.has(1) ? bound[1] : Value::Int(0);
  if (total.is(Kind::kString)) return InvalidArgument("cannot sum strings; use join");
  for (const Value& item : items) {
    Value term = item;
    if (bound.has_value(0)) {
      KV_ASSIGN_OR_RETURN(term, ReadPath(runtime, item, bound[0]));
    }
    KV_ASSIGN_OR_RETURN(total, BinaryOperation(runtime, "+", total, term));
  }
  return total;
}

StatusOr<Value> Items(Runtime& runtime, const Value& self, const Bound&) {
  ValueList pairs;
  if (self.is(Kind::kDict)) {
    for (const auto& [key, value] : self.dict().entries) {
      KV_ASSIGN_OR_RETURN(Value pair, runtime.Sequence({key, value}, SequenceType::kTuple));
      pairs.push_back(std::move(pair));
    }
  } else if (!self.is(Kind::kUndefined)) {
    return InvalidArgument("needs a dict, not {}", TypeName(self));
  }
  return runtime.Sequence(std::move(pairs), SequenceType::kIterator);
}

// The arguments after the first `count` positional ones.
Arguments Rest(const Arguments& arguments, size_t count) {
  Arguments rest;
  rest.positional.assign(arguments.positional.begin() + static_cast<std::ptrdiff_t>(count),
                         arguments.positional.end());
  rest.named = arguments.named;
  return rest;
}

StatusOr<Value> Map(Runtime& runtime, const Value& self, const Bound& bound) {
  const Arguments& arguments = bound.all();
  // jinja2 asks `if value` first, so none gives no items instead of an error.
  if (!IsTruthy(self)) return runtime.Sequence({}, SequenceType::kIterator);
  KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime, self));
  const Value* attribute = arguments.Named("attribute");
  if (arguments.positional.empty() && attribute != nullptr) {
    const Value* fallback = arguments.Named("default");
    if (arguments.named.size() > (fallback == nullptr ? 1u : 2u)) {
      return InvalidArgument("takes only 'default' besides 'attribute'");
    }
    for (Value& item : items) {
      KV_ASSIGN_OR_RETURN(item, ReadPath(runtime, item, *attribute));
      if (item.is(Kind::kUndefined) && fallback != nullptr) item = *fallback;
    }
    return runtime.Sequence(std::move(items), SequenceType::kIterator);
  }
  if (arguments.positional.empty() || !arguments.positional[0].is(Kind::kString)) {
    return InvalidArgument("needs the name of a filter or attribute=");
  }
  const Arguments rest = Rest(arguments, 1);
  for (Value& item : items) {
    KV_ASSIGN_OR_RETURN(item, ApplyFilter(runtime, arguments.positional[0].view(), item, rest));
  }
  return runtime.Sequence(std::move(items), SequenceType::kIterator);
}

template <bool by_attribute, bool keeps>
StatusOr<Value> Select(Runtime& runtime, const Value& self, const Bound& bound) {
  const Arguments& arguments = bound.all();
  if (!IsTruthy(self)) return runtime.Sequence({}, SequenceType::kIterator);
  const size_t first = by_attribute ? 1 : 0;
  if (arguments.positional.size() < first) return InvalidArgument("needs an attribute");
  const bool has_test = arguments.positional.size() > first;
  if (has_test && !arguments.positional[first].is(Kind::kString)) {
    return InvalidArgument("needs the name of a test");
  }
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
  const Arguments rest = has_test ? Rest(arguments, first + 1) : Arguments();
  ValueList out;
  for (const Value& item : items) {
    Value subject = item;
    if (by_attribute) {
      KV_ASSIGN_OR_RETURN(subject, ReadPath(runtime, item, arguments.positional[0]));
    }
    bool holds = IsTruthy(subject);
    if (has_test) {
      KV_ASSIGN_OR_RETURN(holds,
                          ApplyTest(runtime, arguments.positional[first].view(), subject, rest));
    }
    if (holds == keeps) out.push_back(item);
  }
  return runtime.Sequence(std::move(out), SequenceType::kIterator);
}

}  // namespace

const std::vector<NativeEntry>& SequenceFilters() {
  static const std::vector<NativeEntry> kFilters = {
      {"length", LengthFilter},
      {"count", LengthFilter},
      {"first", First},
      {"last", Last},
      {"list", ListFilter},
      {"reverse", Reverse},
      {"join", JoinFilter, {"d", "attribute"}},
      {"sort", Sort, {"reverse", "case_sensitive", "attribute"}},
      {"min", Extreme<false>, {"case_sensitive", "attribute"}},
      {"max", Extreme<true>, {"case_sensitive", "attribute"}},
      {"dictsort", DictSort, {"case_sensitive", "by", "reverse"}},
      {"groupby", GroupBy, {"attribute", "default", "case_sensitive"}, 1},
      {"sum", Sum, {"attribute", "start"}},
  };
  return kFilters;
}

const std::vector<NativeEntry>& GeneratorFilters() {
  static const std::vector<NativeEntry> kFilters = {
      {"map", Map, {"*"}},
      {"select", Select<false, true>, {"*"}},
      {"reject", Select<false, false>, {"*"}},
      {"selectattr", Select<true, true>, {"*"}},
      {"rejectattr", Select<true, false>, {"*"}},
      {"unique", Unique, {"case_sensitive", "attribute"}},
      {"batch", Batch, {"linecount", "fill_with"}, 1},
      {"slice", SliceFilter, {"slices", "fill_with"}, 1},
      {"items", Items},
  };
  return kFilters;
}

}  // namespace kvasir::jinja
