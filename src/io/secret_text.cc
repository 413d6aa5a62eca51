#include "io/secret_text.h"

#include <algorithm>
#include <cctype>

namespace kvasir {
namespace {

// A mix of small letters and digits, as in "$ecret42", is more likely a secret than a name.
bool IsVariableName(std::string_view name) {
  const auto is_of_name = [](unsigned char c) { return std::isalnum(c) != 0 || c == '_'; };
  const auto is_small = [](unsigned char c) { return std::islower(c) != 0; };
  const auto is_digit = [](unsigned char c) { return std::isdigit(c) != 0; };
  const bool is_mixed = std::ranges::any_of(name, is_small) && std::ranges::any_of(name, is_digit);
  return !name.empty() && std::ranges::all_of(name, is_of_name) && !is_mixed;
}

}  // namespace

bool IsOnlyVariable(std::string_view text) {
  const auto is_between = [text](std::string_view start, std::string_view end) {
    return text.size() > start.size() && text.starts_with(start) && text.ends_with(end);
  };
  if (is_between("${", "}") || is_between("$(", ")") || is_between("{{", "}}")) return true;
  if (is_between("%", "%")) return IsVariableName(text.substr(1, text.size() - 2));
  return text.starts_with('$') && IsVariableName(text.substr(1));
}

Status CheckSecretIsExpanded(std::string_view source, std::string_view secret) {
  if (!IsOnlyVariable(secret)) return OkStatus();
  return InvalidArgument(
      "{} is only the name of a variable, which anyone can guess. Kvasir expands no variables, so "
      "write the secret itself",
      source);
}

bool IsInQuotes(std::string_view text) {
  return text.size() >= 2 && (text.front() == '"' || text.front() == '\'') &&
         text.find(text.front(), 1) == text.size() - 1;
}

}  // namespace kvasir
