// Runtime: the budget of one rendering, and the operations of the template language on values.
//
// Every operation whose cost depends on data spends steps, and every new container or string is
// allocated through the Runtime. So no template can run for long or fill the memory.
//
// Errors returned by the functions below name no line. The interpreter adds it.
// Thread: one rendering.
#ifndef KVASIR_TEXT_JINJA_RUNTIME_H_
#define KVASIR_TEXT_JINJA_RUNTIME_H_

#include <ctime>
#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/jinja/value.h"
#include "text/work_budget.h"

namespace kvasir::jinja {

struct Limits {
  int64_t steps = 20'000'000;         // About a second or two.
  int64_t value_bytes = 512ll << 20;  // All values ever made, not those alive.
  size_t output_bytes = 64u << 20;    // Also of one captured block.
  int call_depth = 100;               // Macros within macros, recursive loops.
  int node_depth = 800;               // Expressions and blocks within each other, across calls.
};

// Arguments of a call, evaluated.
struct Arguments {
  ValueList positional;
  std::vector<std::pair<Value, Value>> named;  // The key is a string.

  const Value* Named(std::string_view name) const;
};

class Runtime {
 public:
  Runtime(const Limits& limits, const std::optional<std::tm>& now, StopCheck stop = {})
      : limits_(limits),
        budget_("the template", static_cast<uint64_t>(limits.steps), std::move(stop)),
        bytes_left_(limits.value_bytes),
        now_(now) {}

  Status Spend(int64_t steps) { return budget_.Pay(static_cast<uint64_t>(steps)); }
  Status Allocate(size_t bytes);

  // The prices of linear work. They are chosen so that a step takes at most about 0.1 us.
  // Hashing or printing `value`.
  Status SpendOn(const Value& value);
  // Copying or comparing bytes, and working on each character.
  Status SpendOnBytes(size_t bytes) { return Spend(static_cast<int64_t>(bytes / 256)); }
  Status SpendOnChars(size_t bytes) { return Spend(static_cast<int64_t>(bytes / 4)); }
  // One FindText.
  Status SpendOnSearch(std::string_view text, std::string_view needle) {
    return Spend(1 + static_cast<int64_t>((text.size() + needle.size()) / 16));
  }
  // One Equals or LessThan.
  Status SpendOnComparison(const Value& a, const Value& b);
  // Calling a built-in function, which may copy or compare every string that it gets.
  Status SpendOnCall(const Value& self, const Arguments& arguments);

  // str(value).
  StatusOr<TracedText> Text(const Value& value);
  StatusOr<Value> String(TracedText text);
  StatusOr<Value> Sequence(ValueList items, SequenceType type = SequenceType::kList);
  StatusOr<Value> Dict(std::shared_ptr<DictObject> dict);
  // The error if a text of this size, made for the output, is beyond Limits::output_bytes.
  Status CheckOutput(size_t bytes) const;

  const Limits& limits() const { return limits_; }
  const std::optional<std::tm>& now() const { return now_; }
  // Unless it is empty, it stands for each date and time. It must outlive the runtime.
  std::string_view date_text() const { return date_text_; }
  void set_date_text(std::string_view text) { date_text_ = text; }
  // Namespaces can hold each other in a cycle, so the interpreter empties them at the end.
  void Register(std::shared_ptr<NamespaceObject> space) { spaces_.push_back(std::move(space)); }
  void ClearNamespaces();

 private:
  const Limits limits_;
  WorkBudget budget_;
  int64_t bytes_left_;
  const std::optional<std::tm> now_;
  std::string_view date_text_;
  std::vector<std::shared_ptr<NamespaceObject>> spaces_;
};

struct NativeEntry;
class Bound;

// A built-in function. `self` is the object of a method, or the input of a filter.
using NativeFunction = StatusOr<Value> (*)(Runtime& runtime, const Value& self, const Bound& bound);

struct NativeEntry {
  std::string_view name;
  NativeFunction function;
  std::vector<std::string_view> parameters = {};  // {"*"}: the function reads Bound::all() itself.
  size_t required = 0;                            // How many of the parameters must be given.
};

// Arguments matched with the parameters of a function, as Python does for f(a, b=1).
class Bound {
 public:
  // Errors: too many arguments, an unknown one, one given twice, a required one missing. `function`
  // and `arguments` must outlive the result.
  static StatusOr<Bound> Make(const NativeEntry& function, const Arguments& arguments);

  bool has(size_t i) const { return i < values_.size() && values_[i] != nullptr; }
  bool has_value(size_t i) const { return has(i) && !values_[i]->is(Kind::kNone); }
  const Value& operator[](size_t i) const { return *values_[i]; }  // REQUIRES: has(i).
  StatusOr<int64_t> Int(size_t i, int64_t fallback) const;
  bool Truthy(size_t i, bool fallback) const;
  // The string argument, or an untrusted `fallback`; another type is an error.
  StatusOr<TracedText> Text(size_t i, std::string_view fallback) const;
  const Arguments& all() const { return *all_; }

 private:
  const NativeEntry* function_ = nullptr;
  const Arguments* all_ = nullptr;
  std::vector<const Value*> values_;  // By parameter; nullptr: not given.
};

StatusOr<Value> CallNative(Runtime& runtime, const NativeEntry& function, const Value& self,
                           const Arguments& arguments);

struct NativeObject : Object {
  const NativeEntry* function = nullptr;
  Value self;
};
// A method bound to `self`, or a global function without one. `function` is never destroyed.
Value MakeNative(const NativeEntry* function, Value self = Value());

// The items of a sequence, the keys of a dict, the characters of a string, nothing for undefined.
// Iterators are consumed. Other types are an error.
StatusOr<ValueList> Iterate(Runtime& runtime, const Value& value);
// len(); an error for types without one.
StatusOr<int64_t> Length(const Value& value);

// value.name and value[key] as in jinja2's sandbox. A missing member is undefined, but a member of
// undefined is an error. A dot looks for methods first, brackets look for items first.
StatusOr<Value> GetAttribute(Runtime& runtime, const Value& value, std::string_view name);
StatusOr<Value> GetItem(Runtime& runtime, const Value& value, const Value& key);
// value[start:stop:step]; each part is None or int.
StatusOr<Value> GetSlice(Runtime& runtime, const Value& value, const Value& start,
                         const Value& stop, const Value& step);

StatusOr<Value> BinaryOperation(Runtime& runtime, std::string_view op, const Value& a,
                                const Value& b);
// `*a = *a + b`. If nothing else refers to a string or list `*a`, the time depends on `b` alone.
Status AddInPlace(Runtime& runtime, Value* a, const Value& b);
StatusOr<Value> Negate(const Value& value);
StatusOr<bool> Contains(Runtime& runtime, const Value& container, const Value& item);
// op: == != < <= > >=.
StatusOr<bool> Compare(Runtime& runtime, std::string_view op, const Value& a, const Value& b);

// Errors: an unknown name (the message lists the known ones), bad arguments.
StatusOr<Value> ApplyFilter(Runtime& runtime, std::string_view name, const Value& input,
                            const Arguments& arguments);
StatusOr<bool> ApplyTest(Runtime& runtime, std::string_view name, const Value& input,
                         const Arguments& arguments);
// A function that every template can call, such as range; nullopt when there is none.
std::optional<Value> FindGlobal(std::string_view name);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_RUNTIME_H_
