#include "server/model/adapter_flags.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json.h"
#include "hub/adapted_folder.h"
#include "hub/gguf_adapter.h"
#include "hub/lora.h"
#include "io/home_path.h"
#include "io/text_file.h"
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
    named.push_back({given.name, found != fetched.end() ? found->is_activated
                                                        : IsActivatedAdapter(given.typed)});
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
