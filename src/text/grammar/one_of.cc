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

#include "text/grammar/schema_cases.h"

namespace kvasir::json_schema {
namespace {

using Keys = std::set<std::string>;  // See KeyOf.

// What the schemas of one value allow.
struct Shape {
  Together flat;
  bool settled = false;
  uint8_t written_types = kNoType;  // The grammar writes values of these types,
  uint8_t allowed_types = kNoType;  // and values of these types may be valid.
  std::optional<Keys> literals;
};

StatusOr<Shape> ShapeOf(SchemaReader& reader, const Together& schemas, const Together& common) {
  Shape shape;
  shape.flat = common;
  KV_RETURN_IF_ERROR(reader.Flatten(schemas, &shape.flat).status());
  // A case that is still to be taken may add types and properties to those that are written.
  shape.settled = IsSettled(shape.flat);
  KV_ASSIGN_OR_RETURN(shape.written_types, reader.TypesOf(shape.flat, /*implied=*/shape.settled));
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

class BranchComparison {
 public:
  BranchComparison(SchemaReader& reader, SchemaValidator& validator, const Together& branches,
                   const Together& common)
      : reader_(reader), validator_(validator), schemas_(branches), common_(common) {}

  StatusOr<Overlaps> Run() {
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
    return std::move(overlaps_);
  }

 private:
  struct Branch {
    uint8_t written_types, allowed_types;
    std::optional<Keys> literals;
    // For an object: its required properties that have constants. If it has only named properties,
    // also all required names.
    std::vector<std::pair<std::string_view, Keys>> constant_properties = {};
    std::vector<std::string_view> required = {};
    Properties properties = {};
    bool closed = false;  // Only its named properties are written.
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
    KV_ASSIGN_OR_RETURN(branch.properties, reader_.PropertiesOf(shape.flat));
    const Properties& properties = branch.properties;
    branch.closed = shape.settled && !properties.others;
    for (const std::string_view name : properties.names) {
      ++branch_counts_[name];
      if (branch.written_types != kObject || !properties.required.contains(name)) continue;
      if (branch.closed) branch.required.push_back(name);
      KV_ASSIGN_OR_RETURN(const Together schemas,
                          reader_.SchemasOfProperty(shape.flat, properties, name));
      KV_ASSIGN_OR_RETURN(Shape value, ShapeOf(reader_, schemas, {}));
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

  Status Compare(size_t j, size_t i) {
    KV_ASSIGN_OR_RETURN(const uint8_t possible,
                        validator_.PossibleTypes({schemas_[j], schemas_[i]}, common_));
    for (const auto& [written, other] : {std::pair(j, i), std::pair(i, j)}) {
      const Branch& own = branches_[written];
      uint8_t shared = possible & own.written_types;
      for (const auto& needed : branches_[other].properties.required) {
        if (own.closed && !own.properties.CanHave(needed.first)) shared &= ~kObject;
      }
      if (shared != kNoType) overlaps_.emplace_back(written, other);
    }
    return OkStatus();
  }

  SchemaReader& reader_;
  SchemaValidator& validator_;
  const Together& schemas_;
  const Together& common_;
  Overlaps overlaps_;
  std::vector<Branch> branches_;
  // By the name of a property: how many branches have it, and its constants in all of them.
  std::unordered_map<std::string_view, size_t> branch_counts_;
  std::unordered_map<std::string_view, std::unordered_set<std::string>> constants_;
};

}  // namespace

StatusOr<Overlaps> FindOverlaps(SchemaReader& reader, SchemaValidator& validator,
                                const Together& branches, const Together& common) {
  return BranchComparison(reader, validator, branches, common).Run();
}

}  // namespace kvasir::json_schema
