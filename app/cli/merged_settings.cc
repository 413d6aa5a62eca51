#include "cli/merged_settings.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <iterator>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "cli/hints.h"
#include "cli/nearest_name.h"
#include "io/home_path.h"

namespace kvasir {
namespace {

bool Settable(const CLI::Option& option) {
  return option.get_configurable() && !option.get_lnames().empty();
}

CLI::Option* FindSettable(CLI::App& app, const std::string& name) {
  CLI::Option* option = app.get_option_no_throw("--" + name);
  return option != nullptr && Settable(*option) ? option : nullptr;
}

std::vector<std::string> SettableNames(CLI::App& app) {
  std::vector<std::string> names;
  for (const CLI::Option* option : app.get_options()) {
    if (!Settable(*option)) continue;
    for (const std::string& name : option->get_lnames()) names.push_back(name);
  }
  return names;
}

// The option as arguments that CLI11 reads back.
Args AsArguments(const CLI::Option& option, const Setting& setting) {
  Args args;
  const bool flag = option.get_expected_min() == 0;
  // An empty list of keys must be refused like an empty key, because it would open the server.
  if (setting.values.empty() && setting.name.find("-key") != std::string::npos) {
    return {"--" + setting.name, ""};
  }
  for (const std::string& value : setting.values) {
    if (flag) {
      args.push_back(fmt::format("--{}={}", setting.name, value));
    } else {
      args.push_back("--" + setting.name);
      args.push_back(value);
    }
  }
  return args;
}

bool IsForOneModel(const Setting& setting) { return setting.section.starts_with("model "); }

// The parent has the address, the keys and the memory, and chooses the models.
Status CheckForOneModel(CLI::App& serve, const Setting& setting) {
  const CLI::Option* option = FindSettable(serve, setting.name);
  const bool is_shared =
      option != nullptr &&
      (option->get_group() == "Network" || option->get_group() == "Several models" ||
       setting.name == "model" || setting.name == "log-json" || setting.name == "available-memory");
  if (!is_shared) return OkStatus();
  return InvalidArgument("{}: {} is the same for all models; move it under [serve]", setting.source,
                         setting.name);
}

// Every section and key of the file must mean something to some command.
Status CheckSettingNames(CommandTree& tree, const std::vector<Setting>& settings) {
  for (const Setting& setting : settings) {
    bool section_known = setting.section.empty();
    bool name_known = false;
    std::vector<std::string> sections;
    std::vector<std::string> names;
    for (size_t i = 0; i < tree.size(); ++i) {
      sections.push_back(JoinTexts(tree.path(i), " "));
      const std::string section = IsForOneModel(setting) ? "serve" : setting.section;
      if (!section.empty() && section != sections.back()) continue;
      if (IsForOneModel(setting)) KV_RETURN_IF_ERROR(CheckForOneModel(tree.app(i), setting));
      section_known = true;
      name_known = name_known || FindSettable(tree.app(i), setting.name) != nullptr;
      for (const std::string& name : SettableNames(tree.app(i))) names.push_back(name);
    }
    if (!section_known) {
      return InvalidArgument("{}: no command is called [{}]{}", setting.source, setting.section,
                             DidYouMean(setting.section, sections));
    }
    if (!name_known) {
      return InvalidArgument("{}: unknown key {}{}", setting.source, setting.name,
                             KeyHint(setting.name, names));
    }
  }
  return OkStatus();
}

// Parses the one setting with a tree of its own, to learn what is wrong with it alone.
Status CheckSettingValue(const std::vector<std::string>& path, const Args& setting_args,
                         const Setting& setting) {
  Args args = path;
  args.insert(args.end(), setting_args.begin(), setting_args.end());
  CommandTree tree;
  const auto refuse = [&setting](const CLI::ParseError& error) {
    return InvalidArgument("{}: {} = {} is refused ({})", setting.source, setting.name,
                           JoinTexts(setting.values, ", "), error.what());
  };
  try {
    tree.Parse(args);
  } catch (const CLI::ConversionError& error) {
    return refuse(error);
  } catch (const CLI::ValidationError& error) {
    return refuse(error);
  } catch (const CLI::InvalidError& error) {
    return refuse(error);
  } catch (const CLI::ParseError&) {
    // Other errors only mean that something is missing, because this setting is parsed alone.
  }
  return OkStatus();
}

// Long names of the options that the command line itself gives, under whatever spelling or as a
// positional. Errors are the real parse's business.
std::vector<std::string> GivenOptions(size_t command, const Args& args, ModelSections* sections) {
  CommandTree tree;
  try {
    tree.Parse(args);
  } catch (const CLI::ParseError&) {
  }
  std::vector<std::string> given;
  for (const CLI::Option* option : tree.app(command).get_options()) {
    if (option->count() == 0 || !Settable(*option)) continue;
    given.push_back(option->get_lnames().front());
    if (option->get_multi_option_policy() == CLI::MultiOptionPolicy::TakeAll)
      sections->lists[given.back()] = option->results();
  }
  return given;
}

// Empty if no file is named.
StatusOr<std::string> ConfigPathGiven(const Args& args) {
  std::optional<std::string> path;
  for (size_t at = 0; at < args.size() && args[at] != "--"; ++at) {
    const bool has_next = args[at] == "--config" && at + 1 < args.size();
    if (!has_next && !args[at].starts_with("--config=")) continue;
    if (path.has_value()) {
      return InvalidArgument(
          "--config is given twice, but only one file is read; put all settings into one file");
    }
    path = has_next ? args[++at] : args[at].substr(9);
  }
  // The file that was meant may have the keys of a server.
  if (path == "") return InvalidArgument("--config is empty; is a shell variable not set?");
  return ExpandHome(path.value_or(FirstVariable({"KVASIR_CONFIG"})));
}

StatusOr<std::vector<Setting>> FileSettings(const Args& args) {
  KV_ASSIGN_OR_RETURN(std::string path, ConfigPathGiven(args));
  if (path.empty()) {
    path = DefaultSettingsPath();
    if (path.empty()) return std::vector<Setting>();
    // A link that leads nowhere is an error, because the file may have the keys of a server.
    std::error_code ignored;
    if (!std::filesystem::exists(std::filesystem::symlink_status(path, ignored))) {
      if (std::filesystem::exists(path + ".txt", ignored)) {
        LogLine(path + ".txt is not read; rename it to config.ini if it has your settings");
      }
      return std::vector<Setting>();
    }
  }
  return ReadSettingsFile(path);
}

void NoteValues(const std::vector<Setting>& file, const std::vector<Setting>& environment,
                const Args& args, ModelSections* sections) {
  std::vector<std::string>& values = sections->values = args;
  for (const std::string& arg : args) {
    if (arg.starts_with("--")) values.push_back(arg.substr(arg.find('=') + 1));
  }
  for (const std::vector<Setting>* settings : {&file, &environment}) {
    for (const Setting& setting : *settings)
      values.insert(values.end(), setting.values.begin(), setting.values.end());
  }
  values.push_back(ConfigPathGiven(args).value_or(""));
}

// A stored file must still open, although it has keys and values that no command takes any more.
void DropRetiredSettings(CommandTree& tree, std::vector<Setting>* file) {
  const auto is_retired = [](const Setting& setting) {
    return setting.name == "any-model" || setting.name == "head-sketch" ||
           setting.name == "step-stretch" || setting.name == "kv-adapt";
  };
  for (Setting& setting : *file) {
    if (is_retired(setting)) {
      tree.warnings().insert(
          fmt::format("warning: {}: {} has no effect; remove it", setting.source, setting.name));
    }
    for (std::string& value : setting.values) {
      if (setting.name != "kv-evict" || (value != "s3fifo" && value != "adaptive")) continue;
      tree.warnings().insert(
          fmt::format("warning: {}: {} means gdsf; write that instead", setting.source, value));
      value = "gdsf";
    }
  }
  std::erase_if(*file, is_retired);
}

bool NamesModels(const CLI::App& app, const std::string& option) {
  return app.get_name() == "serve" && option == "model";
}

// "A,B", or a list as in the file. A path or a URL keeps its commas.
Args ModelsIn(const std::string& text) {
  std::error_code ignored;
  const bool is_list = text.starts_with('[');
  const bool is_one = text.find(',') == std::string::npos || text.find("://") != std::string::npos;
  if (std::filesystem::exists(ExpandHome(text).value_or(text), ignored) || (is_one && !is_list))
    return {text};
  const auto list = ParseSettings("model = " + (is_list ? text : "[" + text + "]"), "");
  return list.ok() ? list->front().values : Args{text};
}

// Kubernetes and Docker set NAME_PORT=tcp://ADDRESS for each service, also for one called kvasir.
bool IsServiceLink(std::string_view variable, std::string_view value) {
  return variable.ends_with("_PORT") &&
         (value.starts_with("tcp://") || value.starts_with("udp://") ||
          value.starts_with("sctp://"));
}

std::vector<Setting> EnvironmentSettings(CLI::App& app) {
  std::vector<Setting> settings;
  for (const CLI::Option* option : app.get_options()) {
    if (!Settable(*option)) continue;
    const std::vector<std::string>& names = option->get_lnames();
    // Backwards, because the last setting counts. So the first of several names has priority.
    for (auto name = names.rbegin(); name != names.rend(); ++name) {
      const std::string variable = EnvironmentName(*name);
      const char* value = std::getenv(variable.c_str());
      if (value == nullptr || *value == '\0' || IsServiceLink(variable, value)) continue;
      settings.push_back(
          {"", names.front(), NamesModels(app, *name) ? ModelsIn(value) : Args{value}, variable});
    }
  }
  return settings;
}

void WarnIfCut(CommandTree& tree, CLI::App& app, const Setting& setting) {
  const CLI::Option* option = FindSettable(app, setting.name);
  if (option == nullptr || setting.values.size() < 2 || NamesModels(app, setting.name) ||
      option->get_multi_option_policy() == CLI::MultiOptionPolicy::TakeAll) {
    return;
  }
  tree.warnings().insert(
      fmt::format("warning: {}: {} takes one value, so only the last of its {} counts",
                  setting.source, setting.name, setting.values.size()));
}

// Processes cannot share a port, and these shared settings have always been the node's. Removes them
// for another command, with a warning unless that command has got a value of its own.
void DropSettingsOfNodes(CommandTree& tree, const std::string& command,
                         const std::vector<std::string>& given, std::vector<Setting>* settings) {
  const auto is_of_nodes = [](const Setting& setting) {
    return (setting.name == "metrics-port" || setting.name == "listen") && setting.section.empty();
  };
  for (const Setting& setting : *settings) {
    const auto replaces = [&](const Setting& other) {
      return other.name == setting.name && !is_of_nodes(other);
    };
    if (!is_of_nodes(setting) || std::ranges::count(given, setting.name) > 0 ||
        std::ranges::any_of(*settings, replaces)) {
      continue;
    }
    tree.warnings().insert(
        fmt::format("warning: {0}: this setting is ignored, because it is only for `kvasir store`; "
                    "give --{1}, or write {1} under [{2}] in the configuration file",
                    setting.source, setting.name, command));
  }
  std::erase_if(*settings, is_of_nodes);
}

}  // namespace

StatusOr<Args> SettingsAsArguments(CommandTree& tree, size_t command, const Args& args,
                                   ModelSections* sections) {
  CLI::App& app = tree.app(command);
  const std::vector<std::string> path = tree.path(command);
  KV_ASSIGN_OR_RETURN(std::vector<Setting> file, FileSettings(args));
  std::ranges::copy_if(file, std::back_inserter(sections->of_prompts), IsOfPrompt);
  std::erase_if(file, IsOfPrompt);
  NoteValues(file, EnvironmentSettings(app), args, sections);
  DropRetiredSettings(tree, &file);
  KV_RETURN_IF_ERROR(CheckSettingNames(tree, file));
  // A command's own section outranks what is set for all.
  std::stable_sort(file.begin(), file.end(), [](const Setting& a, const Setting& b) {
    return a.section.empty() && !b.section.empty();
  });
  std::vector<Setting> settings;
  for (Setting& setting : file) {
    if (IsForOneModel(setting)) sections->settings.push_back(setting);
    if (IsForOneModel(setting) && path.front() == "serve") WarnIfCut(tree, app, setting);
    const CLI::Option* option = FindSettable(app, setting.name);
    // An import must find the place that the server uses.
    const bool ours = setting.section.empty() || setting.section == JoinTexts(path, " ") ||
                      (setting.section == "serve" && path.front() == "import");
    if (!ours || option == nullptr) continue;  // Another command's.
    setting.name = option->get_lnames().front();
    settings.push_back(std::move(setting));
  }
  for (Setting& setting : EnvironmentSettings(app)) settings.push_back(std::move(setting));

  const std::vector<std::string> given = GivenOptions(command, args, sections);
  if (path.front() != "store") DropSettingsOfNodes(tree, JoinTexts(path, " "), given, &settings);
  for (const Setting& setting : settings) sections->other_sources[setting.name] = setting.source;
  for (const std::string& name : given) sections->other_sources[name] = "the command line";
  Args result;
  for (size_t i = 0; i < settings.size(); ++i) {
    Args setting_args = AsArguments(*FindSettable(app, settings[i].name), settings[i]);
    KV_RETURN_IF_ERROR(CheckSettingValue(path, setting_args, settings[i]));
    const bool overridden =
        std::any_of(settings.begin() + static_cast<ptrdiff_t>(i) + 1, settings.end(),
                    [&](const Setting& later) { return later.name == settings[i].name; });
    if (overridden || std::ranges::count(given, settings[i].name) > 0) continue;
    WarnIfCut(tree, app, settings[i]);
    if (NamesModels(app, settings[i].name) && !setting_args.empty()) {
      setting_args = settings[i].values;
      setting_args.insert(setting_args.begin(), "--model");
    }
    result.insert(result.end(), setting_args.begin(), setting_args.end());
  }
  return result;
}

void WarnOfRepeats(CommandTree& tree, CLI::App& app, const Args& args) {
  for (const std::string name : {"--cors-origin", "--kv-remote", "--stages"}) {
    Setting given = {"", name.substr(2), args, "the command line"};
    std::erase_if(given.values,
                  [&](const std::string& arg) { return arg.substr(0, arg.find('=')) != name; });
    WarnIfCut(tree, app, given);
  }
}

Status ModelSections::Apply(const std::string& typed, Command& serve) const {
  std::multimap<size_t, Setting> by_fit;  // The most exact name comes last, and so it counts.
  for (const Setting& setting : settings) {
    if (const size_t fit = FitOfSection(setting.model, typed)) by_fit.emplace(fit, setting);
  }
  CommandTree tree(serve);
  tree.app(0).get_option("--model")->required(false);
  Args args = serve.path();
  auto earlier = lists;
  for (const auto& [fit, setting] : by_fit) {
    const CLI::Option& option = *FindSettable(tree.app(0), setting.name);
    const Args added = AsArguments(option, setting);
    KV_RETURN_IF_ERROR(CheckSettingValue(serve.path(), added, setting));
    for (const std::string& value : std::exchange(earlier[option.get_lnames().front()], {}))
      args.insert(args.end(), {"--" + setting.name, value});
    args.insert(args.end(), added.begin(), added.end());
  }
  try {
    tree.Parse(args);
  } catch (const CLI::ParseError& error) {
    return InvalidArgument("serve: {}", error.what());
  }
  return OkStatus();
}

std::optional<std::string> ModelSections::SourceOf(const std::string& option,
                                                   const std::string& typed) const {
  std::optional<std::string> source;
  if (const auto found = other_sources.find(option); found != other_sources.end()) {
    source = found->second;
  }
  size_t best_fit = 1;  // As in Apply, the most exact name counts.
  for (const Setting& setting : settings) {
    const size_t fit = setting.name == option ? FitOfSection(setting.model, typed) : 0;
    if (fit < best_fit) continue;
    best_fit = fit;
    source = setting.source;
  }
  return source;
}

std::map<std::string, std::string> ModelSections::Sources() const {
  std::map<std::string, std::string> sources;
  for (const Setting& setting : settings) sources.emplace(setting.model, setting.source);
  return sources;
}

void ModelSections::WarnOfUnused(const std::vector<std::string>& models) const {
  for (const auto& section : Sources()) {
    const auto fits = [&](const std::string& typed) {
      return FitOfSection(section.first, typed) > 0;
    };
    if (std::ranges::any_of(models, fits)) continue;
    LogLine(fmt::format("{}: [model {}] fits no model of this server, such as [model {}]",
                        section.second, section.first,
                        models.front().substr(0, models.front().find('?'))));
  }
}

}  // namespace kvasir
