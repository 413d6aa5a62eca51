#include "server/model/adapter_flags.h"

#include <absl/strings/numbers.h>
#include <absl/strings/str_split.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/json.h"
#include "hub/adapted_folder.h"
#include "hub/gguf_adapter.h"
#include "hub/lora.h"
#include "io/home_path.h"
#include "io/text_file.h"
#include "protocol/lora_field.h"
#include "text/utf8.h"

namespace kvasir {

StatusOr<AdapterPath> ParseLoraModule(const std::string& text) {
  AdapterPath adapter;
  if (text.starts_with('{')) {
    const Json object = ReadJson(text);
    adapter = {TextMember(object, "name"), TextMember(object, "path")};
  } else if (const size_t equals = text.find('='); equals != text.npos) {
    adapter = {RepairUtf8(text.substr(0, equals)), text.substr(equals + 1)};
  }
  if (adapter.name.empty() || adapter.typed.empty()) {
    return InvalidArgument("'{}' is not NAME=PATH, as in sql=./sql-adapter; MODEL must come first",
                           text);
  }
  KV_ASSIGN_OR_RETURN(adapter.typed, ExpandHome(adapter.typed));
  return adapter;
}

StatusOr<std::vector<AdapterPath>> ParseScaledLoras(const std::string& text) {
  std::vector<AdapterPath> adapters;
  for (const std::string& one : std::vector<std::string>(absl::StrSplit(text, ','))) {
    const size_t colon = one.rfind(':');
    AdapterPath& adapter = adapters.emplace_back();
    if (colon == 0 || colon == one.npos ||
        !absl::SimpleAtof(one.substr(colon + 1), &adapter.scale) ||
        !(std::abs(adapter.scale) <= kMaxLoraScale)) {
      return InvalidArgument(
          "'{0}' is not PATH:SCALE with a scale from -{1} to {1}, as in sql.gguf:0.5", one,
          kMaxLoraScale);
    }
    KV_ASSIGN_OR_RETURN(adapter.typed, ExpandHome(one.substr(0, colon)));
  }
  return adapters;
}

bool IsActivatedAdapter(const std::string& path) {
  const auto settings =
      HubConfig::Parse("", ReadText(path + "/" + kAdapterConfigFile).value_or(""));
  return settings.ok() ? !settings->Counts(kInvocationKey).empty() : IsActivatedGgufAdapter(path);
}

std::vector<NamedAdapter> AdapterFlags::Named() const {
  std::vector<NamedAdapter> named;
  for (const std::string& text : modules) {
    const AdapterPath given = ParseLoraModule(text).value_or(AdapterPath());
    const auto found = std::ranges::find(fetched, given.name, &AdapterPath::name);
    named.push_back(found != fetched.end()
                        ? NamedAdapter{given.name, found->is_activated, found->tag}
                        : NamedAdapter{given.name, IsActivatedAdapter(given.typed)});
  }
  return named;
}

Status AdapterFlags::CheckNames(std::vector<std::string> model_names) const {
  for (const NamedAdapter& adapter : Named()) {
    if (std::ranges::count(model_names, adapter.name) > 0) {
      return InvalidArgument(
          "--lora-modules: the name {} is taken by a model or another adapter; choose another",
          adapter.name);
    }
    model_names.push_back(adapter.name);
  }
  return OkStatus();
}

}  // namespace kvasir
