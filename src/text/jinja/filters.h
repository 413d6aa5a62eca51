// The tables of filters and methods, one function per topic.
//
// Internal to this folder; the interpreter calls ApplyFilter, ApplyTest, GetAttribute and
// FindGlobal of runtime.h. docs/dev/TOKENIZERS.md says which exist.
#ifndef KVASIR_TEXT_JINJA_FILTERS_H_
#define KVASIR_TEXT_JINJA_FILTERS_H_

#include <initializer_list>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/jinja/runtime.h"

namespace kvasir::jinja {

// Filters of strings: upper, replace, indent ...
const std::vector<NativeEntry>& TextFilters();
// Filters of sequences: sort, first, join ...
const std::vector<NativeEntry>& SequenceFilters();
// Filters that are generators in Python and do nothing before their result is used: map, select ...
const std::vector<NativeEntry>& GeneratorFilters();
// Numbers, conversion, tojson.
const std::vector<NativeEntry>& ValueFilters();
// Filters for HTML and URLs: escape, striptags, urlencode ...
const std::vector<NativeEntry>& MarkupFilters();
// jinja2's Markup: the results of `safe` and `escape`. Adding a string to one escapes that string.
bool IsMarkup(const Value& value);
StatusOr<Value> AddMarkup(Runtime& runtime, const Value& a, const Value& b);
bool IsFilterName(std::string_view name);

// Methods of strings: those that make a new text, that search and split, and isdigit with its kin.
const std::vector<NativeEntry>& StringMethods();
const std::vector<NativeEntry>& SearchMethods();
const std::vector<NativeEntry>& ClassMethods();

// A member of a namespace, a part of a group or a number, a method; nullopt when there is none.
std::optional<Value> FindAttribute(const Value& value, std::string_view name);

// The filter pprint (pprint.cc).
StatusOr<Value> PrettyPrint(Runtime& runtime, const Value& self, const Bound& bound);

// The function called `name` in `table`, or nullptr.
const NativeEntry* FindNative(const std::vector<NativeEntry>& table, std::string_view name);

// The names in `tables` in alphabetical order, for messages.
std::string NamesIn(std::initializer_list<const std::vector<NativeEntry>*> tables);

// Runs the generator filter that ApplyFilter postponed, and returns its items.
StatusOr<ValueList> RunPostponed(Runtime& runtime, const SequenceObject& call);

// value.a.b.0 for the attribute "a.b.0" (or an int), as map(attribute=...) reads it.
StatusOr<Value> ReadPath(Runtime& runtime, const Value& value, const Value& path);

// What jinja2 compares when case does not matter: strings in lower case, the rest as it is.
StatusOr<Value> FoldCase(Runtime& runtime, const Value& value);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_FILTERS_H_
