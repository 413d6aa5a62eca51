#include "text/grammar/schema_references.h"

#include <algorithm>
#include <cstdint>
#include <filesystem>
#include <string>

#include "base/strings.h"
#include "text/grammar/schema_reader.h"

namespace kvasir::json_schema {
namespace {

// Follows a JSON pointer (RFC 6901); nullptr if it leads nowhere.
const jinja::Value* FollowPointer(const jinja::Value* target, std::string_view pointer) {
  while (!pointer.empty() && target != nullptr) {
    const size_t end = std::min(pointer.find('/', 1), pointer.size());
    const std::string key =
        ReplaceAll(ReplaceAll(pointer.substr(1, end - 1), "~1", "/"), "~0", "~");
    pointer.remove_prefix(end);
    if (target->is(jinja::Kind::kSequence)) {
      const size_t i = ParseNumber<size_t>(key).value_or(SIZE_MAX);
      target = i < target->items().size() ? &target->items()[i] : nullptr;
    } else {
      target = target->is(jinja::Kind::kDict) ? target->dict().Find(key) : nullptr;
    }
  }
  return target;
}

std::string_view TextOf(const jinja::Value& schema, std::string_view keyword) {
  const jinja::Value* const text = Find(schema, keyword);
  return text != nullptr && text->is(jinja::Kind::kString) ? text->view() : "";
}

template <typename Map>
typename Map::mapped_type Lookup(const Map& map, const typename Map::key_type& key) {
  const auto found = map.find(key);
  return found == map.end() ? nullptr : found->second;
}

bool IsPointer(std::string_view fragment) { return fragment.empty() || fragment.front() == '/'; }

// Neither URI has a fragment.
std::string ResolveUri(std::string_view base, std::string_view uri) {
  constexpr size_t kMaxBaseBytes = 512;  // Each $id inside repeats its base.
  const bool has_scheme = uri.find(':') < uri.find('/');
  if (has_scheme || std::max(base.size(), uri.size()) > kMaxBaseBytes) return std::string(uri);
  if (uri.starts_with("//")) return std::string(base.substr(0, base.find(':') + 1)).append(uri);
  base = base.substr(0, base.find('?'));
  const size_t host = base.find("//");
  const size_t path_begin =
      host == std::string_view::npos ? 0 : std::min(base.find('/', host + 2), base.size());
  std::filesystem::path path = base.substr(path_begin);
  if (path.empty() && path_begin > 0) path = "/";
  path.replace_filename(uri);
  return std::string(base.substr(0, path_begin)).append(path.lexically_normal().native());
}

}  // namespace

StatusOr<const jinja::Value*> SchemaReferences::Resolve(const jinja::Value& schema,
                                                        std::string_view keyword) {
  if (!Find(schema, keyword)->is(jinja::Kind::kString)) return InvalidArgument("must be a string");
  ReadOnce();
  const std::string_view reference = TextOf(schema, keyword);
  const std::string_view uri = reference.substr(0, reference.find('#'));
  const std::string fragment =
      PercentDecoded(reference.substr(std::min(uri.size() + 1, reference.size())));
  const Resource* resource = &ResourceOf(schema);
  if (!uri.empty()) resource = Lookup(by_uri_, ResolveUri(resource->uri, uri));
  if (resource == nullptr && !all_ids_.contains(uri)) {
    return InvalidArgument("is not supported: it must begin with '#'");
  }
  const jinja::Value* target = nullptr;
  if (resource != nullptr) {
    target = IsPointer(fragment) ? FollowPointer(resource->schema, fragment)
                                 : Lookup(resource->anchors, fragment);
  }
  const bool may_be_dynamic = keyword == (fragment.empty() ? "$recursiveRef" : "$dynamicRef");
  if (may_be_dynamic && resource != nullptr && resource->dynamic_anchors.contains(fragment)) {
    // The outermost resource on the way here decides, and every way begins at the root.
    if (const auto* outermost = Lookup(resources_.front().dynamic_anchors, fragment))
      return outermost;
    if (dynamic_anchor_counts_.at(fragment) > 1) {
      return InvalidArgument("is not supported: '{}' has several targets; use $ref", reference);
    }
  }
  if (target == nullptr) target = FindFromRoot(uri, fragment);
  if (target == nullptr) return InvalidArgument("names '{}', which is missing", reference);
  return target;
}

const jinja::Value* SchemaReferences::FindFromRoot(std::string_view id,
                                                   std::string_view fragment) const {
  if (!IsPointer(fragment)) return Lookup(all_anchors_, fragment);
  return FollowPointer(id.empty() ? &root_ : Lookup(all_ids_, id), fragment);
}

bool SchemaReferences::ReferAlike(const jinja::Value& a, const jinja::Value& b) {
  ReadOnce();
  if (by_reference_.empty()) return true;
  if (a.is(jinja::Kind::kSequence)) {
    return std::ranges::equal(a.items(), b.items(),
                              [this](const auto& x, const auto& y) { return ReferAlike(x, y); });
  }
  if (!a.is(jinja::Kind::kDict)) return true;
  for (const std::string_view keyword : kReferences) {
    if (Find(a, keyword) == nullptr) continue;
    if (Resolve(a, keyword).value_or(nullptr) != Resolve(b, keyword).value_or(nullptr))
      return false;
  }
  return std::ranges::all_of(a.dict().entries, [&](const auto& entry) {
    return ReferAlike(entry.second, *Find(b, entry.first.view()));
  });
}

const SchemaReferences::Resource& SchemaReferences::ResourceOf(const jinja::Value& schema) const {
  const Resource* const inner = Lookup(by_reference_, schema.object());
  return inner != nullptr ? *inner : resources_.front();
}

void SchemaReferences::ReadOnce() {
  if (!resources_.empty()) return;
  draft_ = TextOf(root_, "$schema").substr(0, 64);
  resources_.push_back({&root_, ""});
  unread_.emplace_back(&root_, &resources_.front());
  for (; !unread_.empty(); unread_.pop_front())
    Read(*unread_.front().first, unread_.front().second);
}

void SchemaReferences::Read(const jinja::Value& value, Resource* resource) {
  // These hold values, in which "id" means something else.
  constexpr std::string_view kValues[] = {"const", "enum", "default", "example", "examples"};
  // The keys in these are names, not keywords.
  constexpr std::string_view kByName[] = {"properties",  "patternProperties", "$defs",
                                          "definitions", "dependencies",      "dependentSchemas"};
  if (value.is(jinja::Kind::kSequence)) {
    for (const jinja::Value& item : value.items()) Read(item, resource);
  }
  if (!value.is(jinja::Kind::kDict)) return;
  resource = AddNames(value, resource);
  for (const auto& [key, member] : value.dict().entries) {
    const std::string_view keyword = key.view();
    if (std::ranges::count(kValues, keyword) > 0) continue;
    if (std::ranges::count(kByName, keyword) > 0) {
      for (const auto& entry : EntriesOf(value, keyword)) Read(entry.second, resource);
    } else if (std::ranges::count(kReferences, keyword) > 0) {
      if (resource != &resources_.front()) by_reference_.emplace(value.object(), resource);
    } else if (Restricts(keyword) || keyword == "allOf") {
      Read(member, resource);
    } else {
      unread_.emplace_back(&member, resource);
    }
  }
}

SchemaReferences::Resource* SchemaReferences::AddNames(const jinja::Value& schema,
                                                       Resource* resource) {
  const auto is_draft = [this](std::string_view name) { return draft_.find(name) < draft_.size(); };
  const auto add_anchor = [&](std::string_view name) {
    resource->anchors.emplace(name, &schema);
    all_anchors_.emplace(name, &schema);
  };
  // Up to draft 7, a $ref hides the keywords beside it.
  const bool is_hidden = is_draft("draft-0") && Find(schema, "$ref") != nullptr;
  for (const std::string_view keyword : {"$id", "id"}) {
    const std::string_view id = TextOf(schema, keyword);
    const std::string_view uri = id.substr(0, id.find('#'));
    if (!uri.empty()) all_ids_.emplace(uri, &schema);
    const bool counts = keyword == (is_draft("draft-04") ? "id" : "$id");
    if (!uri.empty() && counts && (!is_hidden || &schema == &root_)) {
      std::string absolute = ResolveUri(resource->uri, uri);
      if (&schema != &root_) resource = &resources_.emplace_back(Resource{&schema, ""});
      resource->uri = std::move(absolute);
      by_uri_.emplace(resource->uri, resource);
    }
    if (uri.size() < id.size()) add_anchor(id.substr(uri.size() + 1));  // As in drafts 4 to 7.
  }
  const auto add_dynamic = [&](std::string_view name) {
    if (resource->dynamic_anchors.emplace(name, &schema).second) ++dynamic_anchor_counts_[name];
  };
  if (const std::string_view name = TextOf(schema, "$anchor"); !name.empty()) add_anchor(name);
  if (const std::string_view name = TextOf(schema, "$dynamicAnchor"); !name.empty()) {
    add_anchor(name);
    add_dynamic(name);
  }
  const jinja::Value* const recurs = Find(schema, "$recursiveAnchor");
  if (recurs != nullptr && !IsFalse(*recurs) && resource->schema == &schema) add_dynamic("");
  return resource;
}

}  // namespace kvasir::json_schema
