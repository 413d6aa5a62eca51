#include "door/ollama_spelling.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/strings.h"
#include "wire/body_fields.h"

namespace kvasir {
namespace {

// The members of the objects in each member. The table has no cycle, which bounds the recursion.
struct KnownMembers {
  std::string_view parent;
  std::string_view names;  // Each has a space on both sides.
};
constexpr KnownMembers kKnownMembers[] = {
    {"",
     " model name messages tools prompt suffix system template context images input stream raw"
     " format keep_alive options think truncate shift logprobs top_logprobs dimensions "},
    {"messages", " role content thinking images tool_calls tool_name tool_call_id "},
    {"tool_calls", " id type function "},
    {"tools", " type function "},
    {"function", " name description parameters arguments index "},
    {"parameters", " type required properties "},
    {"properties", " type description enum items "}};

// `json` is a part of `body`.
void LowerKnownNames(std::string_view parent, std::string_view json, std::span<char> body) {
  constexpr size_t kMaxQuotedBytes = 16;
  const auto* const known = std::ranges::find(kKnownMembers, parent, &KnownMembers::parent);
  if (known == std::end(kKnownMembers)) return;
  ForEachMember(json, [&](std::string_view quoted, std::string_view value) {
    if (quoted.size() <= 2 || quoted.size() > kMaxQuotedBytes) return;
    const std::string name = LowerCase(quoted.substr(1, quoted.size() - 2));
    if (name.find(' ') != name.npos || known->names.find(' ' + name + ' ') == name.npos) return;
    std::ranges::copy(name, body.begin() + (quoted.data() - body.data()) + 1);
    if (name != "properties") return LowerKnownNames(name, value, body);
    ForEachMember(value, [&](std::string_view /*property*/, std::string_view schema) {
      LowerKnownNames(name, schema, body);
    });
  });
}

}  // namespace

void NormalizeOllamaPath(std::string* path) {
  std::string plain;
  std::unique_copy(path->begin(), path->end(), std::back_inserter(plain),
                   [](char a, char b) { return a == '/' && b == '/'; });
  if (plain.ends_with('/')) plain.pop_back();
  if (plain.starts_with("/api/")) *path = std::move(plain);
}

void NormalizeOllamaBody(std::string_view path, std::span<char> body) {
  if (path.starts_with("/api/")) LowerKnownNames("", {body.data(), body.size()}, body);
}

}  // namespace kvasir
