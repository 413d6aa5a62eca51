#include "api/vectors/prompt_choice.h"

#include <absl/strings/ascii.h>
#include <absl/strings/match.h>
#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <span>
#include <vector>

namespace kvasir {
namespace {

using RoleNames = std::span<const char* const>;

// Requests and folders have these names for the two roles of a search.
constexpr const char* kQueryNames[] = {"query", "search_query", "retrieval.query",
                                       "retrieval_query"};
constexpr const char* kDocumentNames[] = {
    "document", "passage", "corpus", "search_document", "retrieval.passage", "retrieval_document"};

bool IsOneOfRoles(const std::string& name, RoleNames names) {
  return std::ranges::any_of(names,
                             [&](const char* own) { return absl::EqualsIgnoreCase(name, own); });
}

// The prompt for the first of these names that has one; nullptr if none has.
const std::string* FindPrompt(const VectorSettings& settings, RoleNames names) {
  for (const char* wanted : names) {
    for (const auto& [name, prompt] : settings.prompts) {
      if (absl::EqualsIgnoreCase(name, wanted)) return &prompt;
    }
  }
  return nullptr;
}

// ASCII case and leading whitespace do not count. No text has a blank prefix.
bool HasPrefix(const std::string& text, const std::string& prefix) {
  const auto wanted = absl::StripLeadingAsciiWhitespace(prefix);
  return !wanted.empty() &&
         absl::StartsWithIgnoreCase(absl::StripLeadingAsciiWhitespace(text), wanted);
}

}  // namespace

std::optional<ApiError> PromptChoice::ChooseByName(const std::string& name) {
  if (name.empty()) return std::nullopt;
  if (const auto found = settings_.prompts.find(name); found != settings_.prompts.end()) {
    prompt_ = found->second;
    return std::nullopt;
  }
  // In sentence-transformers these two always exist, and are empty unless the folder has them.
  if (name == "query" || name == "document") {
    prompt_.clear();
    return std::nullopt;
  }
  if (settings_.prompts.empty()) {
    return BadField("prompt_name",
                    "'prompt_name' is '{}', but this model has no prompts; leave it out, or write "
                    "the prompt into the text",
                    name);
  }
  std::vector<std::string_view> names;
  for (const auto& [known, prompt] : settings_.prompts) names.push_back(known);
  return BadField("prompt_name",
                  "'prompt_name' is '{}', but this model's prompts are [{}]; choose one of them, "
                  "or write the prompt into the text",
                  name, fmt::join(names, ", "));
}

bool PromptChoice::ChooseByRole(const std::string& role) {
  has_role_ = true;
  const char* const own_name[] = {role.c_str()};
  const std::string* found = FindPrompt(settings_, own_name);
  const bool is_query = IsOneOfRoles(role, kQueryNames);
  if (found == nullptr && (is_query || IsOneOfRoles(role, kDocumentNames))) {
    found = FindPrompt(settings_, is_query ? RoleNames(kQueryNames) : kDocumentNames);
    // A default prompt for queries is wrong for documents, and the reverse.
    const std::string* other =
        FindPrompt(settings_, is_query ? RoleNames(kDocumentNames) : kQueryNames);
    if (found == nullptr && other != nullptr && *other == prompt_) {
      prompt_.clear();
      return true;
    }
  }
  if (found != nullptr) prompt_ = *found;
  return found != nullptr;
}

bool PromptChoice::GoesBefore(std::string* text) const {
  if (!has_role_) return true;
  if (text->starts_with(prompt_)) {
    text->erase(0, prompt_.size());
    return true;
  }
  if (HasPrefix(*text, prompt_)) return false;
  // A label such as "Instruct:" begins the client's own wording of the prompt.
  const size_t colon = prompt_.find(':');
  if (colon != std::string::npos && HasPrefix(*text, prompt_.substr(0, colon + 1))) return false;
  return std::ranges::none_of(settings_.prompts,
                              [&](const auto& named) { return HasPrefix(*text, named.second); });
}

}  // namespace kvasir
