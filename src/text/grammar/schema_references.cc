#include "text/grammar/schema_references.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "text/grammar/regex.h"

namespace kvasir::json_schema {
namespace {

// Other characters than those of URLs are written as %20.
std::string PercentDecoded(std::string_view text) {
  std::string decoded;
  for (size_t at = 0; at < text.size();) {
    const char c = text[at++];
    const std::optional<uint32_t> byte = c == '%' ? ReadHexCharacter(text, 2, &at) : std::nullopt;
    decoded += byte.has_value() ? static_cast<char>(*byte) : c;
  }
  return decoded;
}

// Follows a JSON pointer (RFC 6901); nullptr if it leads nowhere.
const jinja::Value* FollowPointer(const jinja::Value* target, std::string_view pointer) {
  while (!pointer.empty() && target != nullptr) {
    const size_t end = std::min(pointer.find('/', 1), pointer.size());
    std::string key;
    for (size_t i = 1; i < end; ++i) {
      const std::string_view code = pointer.substr(i, 2);
      const bool escape = code == "~0" || code == "~1";
      key += escape ? (code == "~0" ? '~' : '/') : pointer[i];
      if (escape) ++i;
    }
    pointer.remove_prefix(end);
    if (target->is(jinja::Kind::kSequence)) {
      const bool index = !key.empty() && key.size() < 8 &&
                         key.find_first_not_of("0123456789") == std::string::npos;
      const size_t i = index ? std::stoul(key) : SIZE_MAX;
      target = i < target->items().size() ? &target->items()[i] : nullptr;
    } else {
      target = target->is(jinja::Kind::kDict) ? target->dict().Find(key) : nullptr;
    }
  }
  return target;
}

}  // namespace

StatusOr<const jinja::Value*> SchemaReferences::Resolve(std::string_view reference) {
  const size_t hash = std::min(reference.find('#'), reference.size());
  const jinja::Value* target = &root_;
  if (hash > 0) {
    const auto found = names().ids.find(reference.substr(0, hash));
    if (found == names().ids.end()) {
      return InvalidArgument("is not supported: it must begin with '#'");
    }
    target = found->second;
  }
  const std::string fragment =
      PercentDecoded(reference.substr(std::min(hash + 1, reference.size())));
  if (fragment.empty() || fragment.front() == '/') {
    target = FollowPointer(target, fragment);
  } else {
    const auto found = names().anchors.find(fragment);
    target = found == names().anchors.end() ? nullptr : found->second;
  }
  if (target == nullptr) return InvalidArgument("names '{}', which is missing", reference);
  return target;
}

const SchemaReferences::Names& SchemaReferences::names() {
  if (!names_.has_value()) {
    names_.emplace();
    AddNames(root_);
  }
  return *names_;
}

void SchemaReferences::AddNames(const jinja::Value& value) {
  if (value.is(jinja::Kind::kSequence)) {
    for (const jinja::Value& item : value.items()) AddNames(item);
  }
  if (!value.is(jinja::Kind::kDict)) return;
  for (const auto& [key, member] : value.dict().entries) {
    const std::string_view keyword = key.view();
    // These hold values, in which "id" means something else.
    if (keyword == "const" || keyword == "enum" || keyword == "default" || keyword == "example" ||
        keyword == "examples") {
      continue;
    }
    AddNames(member);
    if (!member.is(jinja::Kind::kString)) continue;
    const std::string_view name = member.view();
    if (keyword == "$anchor" || keyword == "$dynamicAnchor") names_->anchors.emplace(name, &value);
    if (keyword != "$id" && keyword != "id") continue;
    if (name.starts_with('#')) {
      names_->anchors.emplace(name.substr(1), &value);  // As drafts 4 to 7 write an anchor.
    } else {
      names_->ids.emplace(name.substr(0, name.find('#')), &value);
    }
  }
}

}  // namespace kvasir::json_schema
