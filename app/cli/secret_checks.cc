#include "cli/secret_checks.h"

#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <string_view>

#include "base/strings.h"
#include "cli/foreign_variables.h"
#include "cli/settings.h"
#include "io/secret_text.h"

namespace kvasir {
namespace {

struct Protection {
  std::vector<std::string> options;      // Each switches it on. Commands that lack one have none.
  std::vector<std::string_view> starts;  // The BareName of other variables that are meant for it.
  const char* danger;
};

std::vector<Protection> Protections() {
  return {
      {{"--api-key", "--api-key-file"},
       {"kvasirapikey", "kvasirkey", "llamaapikey", "llamaargapikey", "vllmapikey"},
       "anyone could use the server"},
      {{"--store-password", "--store-password-file"},
       {"kvasirstorepass", "kvasirpassword"},
       "no password would be used"},
      {{"--store-key"}, {"kvasirstorekey"}, "data would be saved unencrypted"},
      {{"--tls-cert", "--tls-key"},
       {"kvasirtls", "kvasirssl", "llamaargssl"},
       "connections would not be encrypted"},
      {{"--store-ca", "--store-tls", "--store-client-cert"},
       {"kvasirstorecafile", "kvasirstorecacert"},
       "connections to stores would not be encrypted"},
  };
}

std::string VariableOf(const std::string& option) { return EnvironmentName(option.substr(2)); }

bool IsOff(const Protection& protection, const OptionValues& options) {
  return std::ranges::all_of(protection.options, [&](const std::string& name) {
    return options.contains(name) && options.at(name).empty();
  });
}

// Kubernetes sets such variables for each service, also for one called kvasir-tls.
bool IsOfService(std::string_view name) {
  return name.find("_SERVICE_") != name.npos || name.find("_PORT") != name.npos;
}

// An error if a variable was meant to switch `protection` on. REQUIRES: it is off.
Status CheckNoVariableFor(const Protection& protection, std::span<const std::string> known) {
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    const bool is_empty = variable.size() <= name.size() + 1;
    const std::string letters = BareName(MisspeltVariable(name, known).value_or(std::string(name)));
    const auto fits = [&](std::string_view start) { return letters.starts_with(start); };
    const bool is_meant = letters == BareName(VariableOf(protection.options.front())) ||
                          std::ranges::any_of(protection.starts, fits);
    if (!is_meant || IsOfService(name)) continue;
    // To the other servers, an empty variable means that there is no secret.
    if (is_empty && !letters.starts_with("kvasir")) continue;
    return InvalidArgument("{} is {}, so {}; use {}, or remove the variable", name,
                           is_empty ? "empty" : "not a known variable", protection.danger,
                           JoinTexts(protection.options, ", ", VariableOf));
  }
  return OkStatus();
}

Status CheckSecretValue(const std::string& option, const std::string& value) {
  const std::string source = fmt::format("{} ({})", option, VariableOf(option));
  KV_RETURN_IF_ERROR(CheckSecretIsExpanded(source, value));
  if (!IsInQuotes(value)) return OkStatus();
  return InvalidArgument(
      "{} has kept its quotes, as it does in Docker's env files; remove them. A secret with quotes "
      "of its own belongs into a key file or a password file",
      source);
}

}  // namespace

Status CheckSecrets(const OptionValues& options, std::span<const std::string> known_variables) {
  for (const auto& [name, values] : options) {
    if (name == "--api-key-file" && values.size() > 1) {
      return InvalidArgument(
          "--api-key-file names {} files, but only one is read; put all keys into one file",
          values.size());
    }
    if (name != "--api-key" && name != "--vs-api-key" && name != "--store-password") continue;
    for (const std::string& value : values) KV_RETURN_IF_ERROR(CheckSecretValue(name, value));
  }
  const std::vector<Protection> protections = Protections();
  for (const Protection& protection : protections) {
    if (IsOff(protection, options))
      KV_RETURN_IF_ERROR(CheckNoVariableFor(protection, known_variables));
  }
  // The configuration file that was meant may have the keys.
  const char* const config = std::getenv("KVASIR_CONFIG");
  if (config == nullptr || *config != '\0' || !IsOff(protections.front(), options))
    return OkStatus();
  return InvalidArgument(
      "KVASIR_CONFIG is empty and no key is given, so anyone could use the server; name a file, or "
      "remove the variable");
}

}  // namespace kvasir
