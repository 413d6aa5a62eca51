#include "text/grammar/one_of.h"

#include <algorithm>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <tuple>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

namespace kvasir::json_schema {
namespace {

using Keys = std::set<std::string>;  // See KeyOf.

// What the schemas of one value allow.
struct Shape {
  Together flat;
  uint8_t written_types = kNoType;  // The grammar writes values of these types,
  uint8_t allowed_types = kNoType;  // and values of these types may be valid.
  std::optional<Keys> literals;
};

StatusOr<Shape> ShapeOf(SchemaReader& reader, const Together& schemas, const Together& common) {
  Shape shape;
  shape.flat = common;
  KV_RETURN_IF_ERROR(reader.Flatten(schemas, &shape.flat).status());
  const auto never = [](const Located& located) { return IsFalse(*located.schema); };
  if (std::any_of(shape.flat.begin(), shape.flat.end(), never)) return shape;
  KV_ASSIGN_OR_RETURN(shape.written_types, reader.TypesOf(shape.flat, /*implied=*/true));
  KV_ASSIGN_OR_RETURN(shape.allowed_types, reader.TypesOf(shape.flat, /*implied=*/false));
  KV_ASSIGN_OR_RETURN(const Literals literals, reader.LiteralsOf(shape.flat));
  if (!literals.has_value()) return shape;
  uint8_t types = kNoType;
  shape.literals.emplace();
  for (const jinja::Value* const literal : *literals) {
    types |= TypeOf(*literal);
    shape.literals->insert(KeyOf(*literal));
  }
  shape.allowed_types &= types;
  shape.written_types = shape.allowed_types;
  return shape;
}

// True if no text that is written for `made` satisfies `other`; false if one may.
StatusOr<bool> NeverSatisfies(SchemaReader& reader, const Shape& made, const Shape& other,
                              int depth) {
  const uint8_t shared = made.written_types & other.allowed_types;
  if (shared == kNoType) return true;
  if (made.literals.has_value() && other.literals.has_value()) {
    return std::none_of(made.literals->begin(), made.literals->end(),
                        [&](const std::string& key) { return other.literals->contains(key); });
  }
  if (shared != kObject || made.literals.has_value() || depth == kMaxReferences) return false;
  KV_ASSIGN_OR_RETURN(const Properties own, reader.PropertiesOf(made.flat));
  KV_ASSIGN_OR_RETURN(const Properties needed, reader.PropertiesOf(other.flat));
  // The other schema needs a property that these texts do not have.
  const auto lacks = [&](std::string_view name) { return !own.listed_by.contains(name); };
  if (!own.others && std::any_of(needed.required.begin(), needed.required.end(), lacks))
    return true;
  for (const std::string_view name : own.names) {
    if (!own.required.contains(name)) continue;
    KV_ASSIGN_OR_RETURN(const Shape value,
                        ShapeOf(reader, SchemaReader::SchemasOfProperty(made.flat, own, name), {}));
    KV_ASSIGN_OR_RETURN(
        const Shape wanted,
        ShapeOf(reader, SchemaReader::SchemasOfProperty(other.flat, needed, name), {}));
    KV_ASSIGN_OR_RETURN(const bool never, NeverSatisfies(reader, value, wanted, depth + 1));
    if (never) return true;
  }
  return false;
}

class BranchComparison {
 public:
  BranchComparison(SchemaReader& reader, const Together& branches, const Together& common,
                   std::string_view path)
      : reader_(reader), schemas_(branches), common_(common), path_(path) {}

  Status Run() {
    for (const Located& schema : schemas_) KV_RETURN_IF_ERROR(Read(schema));
    std::map<GroupKey, Group> groups;
    for (size_t i = 0; i < branches_.size(); ++i) {
      const Branch& branch = branches_[i];
      const Tag tag = TagOf(branch);
      for (const auto& [key, group] : groups) {
        KV_RETURN_IF_ERROR(reader_.budget().Pay(1));
        const auto& [kind, property, written_types, allowed_types] = key;
        if (!(written_types & branch.allowed_types) && !(allowed_types & branch.written_types)) {
          continue;
        }
        const bool comparable = kind != Tag::kNone && kind == tag.kind && property == tag.property;
        for (const size_t j : comparable ? group.Sharing(tag.keys) : group.members) {
          KV_RETURN_IF_ERROR(Compare(j, i));
        }
      }
      Group& own = groups[{tag.kind, tag.property, branch.written_types, branch.allowed_types}];
      own.members.push_back(i);
      for (const std::string& key : tag.keys) own.by_key[key].push_back(i);
    }
    return OkStatus();
  }

 private:
  struct Branch {
    uint8_t written_types, allowed_types;
    std::optional<Keys> literals;
    // For an object: its required properties that have constants. If it has only named properties,
    // also all required names.
    std::vector<std::pair<std::string_view, Keys>> constant_properties = {};
    std::vector<std::string_view> required = {};
  };
  // Two branches with the same kind and property are apart if they share no key.
  struct Tag {
    enum Kind : uint8_t { kNone, kLiterals, kConstantProperty, kOwnProperty } kind = kNone;
    std::string_view property = {};
    Keys keys = {};
  };
  using GroupKey = std::tuple<Tag::Kind, std::string_view, uint8_t, uint8_t>;
  struct Group {
    std::vector<size_t> members;
    std::unordered_map<std::string, std::vector<size_t>> by_key;

    std::vector<size_t> Sharing(const Keys& keys) const {
      std::set<size_t> sharing;
      for (const std::string& key : keys) {
        const auto found = by_key.find(key);
        if (found != by_key.end()) sharing.insert(found->second.begin(), found->second.end());
      }
      return {sharing.begin(), sharing.end()};
    }
  };

  Status Read(const Located& schema) {
    KV_ASSIGN_OR_RETURN(Shape shape, ShapeOf(reader_, {schema}, common_));
    Branch& branch = branches_.emplace_back(
        Branch{shape.written_types, shape.allowed_types, std::move(shape.literals)});
    if (!(branch.written_types & kObject) || branch.literals.has_value()) return OkStatus();
    KV_ASSIGN_OR_RETURN(const Properties properties, reader_.PropertiesOf(shape.flat));
    for (const std::string_view name : properties.names) {
      ++branch_counts_[name];
      if (branch.written_types != kObject || !properties.required.contains(name)) continue;
      if (!properties.others) branch.required.push_back(name);
      KV_ASSIGN_OR_RETURN(
          Shape value,
          ShapeOf(reader_, SchemaReader::SchemasOfProperty(shape.flat, properties, name), {}));
      if (!value.literals.has_value()) continue;
      constants_[name].insert(value.literals->begin(), value.literals->end());
      branch.constant_properties.emplace_back(name, *std::move(value.literals));
    }
    return OkStatus();
  }

  Tag TagOf(const Branch& branch) const {
    if (branch.literals.has_value()) return {Tag::kLiterals, "", *branch.literals};
    // The property with the most constants in all branches tells the most branches apart.
    Tag tag;
    size_t most = 1;
    for (const auto& [name, keys] : branch.constant_properties) {
      if (constants_.at(name).size() <= most || branch_counts_.at(name) == 1) continue;
      most = constants_.at(name).size();
      tag = {Tag::kConstantProperty, name, keys};
    }
    const auto is_own = [&](std::string_view name) { return branch_counts_.at(name) == 1; };
    const bool has_own = std::any_of(branch.required.begin(), branch.required.end(), is_own);
    return has_own && 2 * most <= branches_.size() ? Tag{Tag::kOwnProperty} : tag;
  }

  Status Compare(size_t j, size_t i) const {
    KV_ASSIGN_OR_RETURN(const Shape a, ShapeOf(reader_, {schemas_[j]}, common_));
    KV_ASSIGN_OR_RETURN(const Shape b, ShapeOf(reader_, {schemas_[i]}, common_));
    KV_ASSIGN_OR_RETURN(const bool first, NeverSatisfies(reader_, a, b, 0));
    KV_ASSIGN_OR_RETURN(const bool second, NeverSatisfies(reader_, b, a, 0));
    if (first && second) return OkStatus();
    return Unsupported(path_, fmt::format("a value may match both {} and {}; use anyOf", j, i));
  }

  SchemaReader& reader_;
  const Together& schemas_;
  const Together& common_;
  const std::string_view path_;
  std::vector<Branch> branches_;
  // By the name of a property: how many branches have it, and its constants in all of them.
  std::unordered_map<std::string_view, size_t> branch_counts_;
  std::unordered_map<std::string_view, std::unordered_set<std::string>> constants_;
};

}  // namespace

Status CheckBranchesApart(SchemaReader& reader, const Together& branches, const Together& common,
                          std::string_view path) {
  return BranchComparison(reader, branches, common, path).Run();
}

}  // namespace kvasir::json_schema
