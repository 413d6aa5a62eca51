#include "cli/command_line.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <optional>
#include <set>
#include <span>
#include <string_view>
#include <utility>

#include "api/retired.h"
#include "base/strings.h"
#include "cli/foreign_options.h"
#include "cli/foreign_variables.h"
#include "cli/help.h"
#include "cli/nearest_name.h"
#include "cli/output.h"
#include "cli/secret_checks.h"
#include "cli/settings.h"
#include "io/home_path.h"

namespace kvasir {
namespace {

using Args = std::vector<std::string>;

constexpr const char* kVersion = "kvasir " KVASIR_VERSION;

// The parser with every command registered. A fresh one is built for each parse, since CLI11 keeps
// what it has seen. A command gets its options when they are first needed, because adding those of
// all commands takes milliseconds.
class CommandTree {
 public:
  CommandTree()
      : root_("An LLM inference server whose KV cache is never computed twice", "kvasir") {
    commands_ = MakeCommands();
    AddCommonFlags(root_);
    root_.require_subcommand(0, 1);
    root_.footer(
        "Examples:\n"
        "    kvasir run HuggingFaceTB/SmolLM2-135M-Instruct -p \"Why is the sky blue?\"\n"
        "    kvasir chat HuggingFaceTB/SmolLM3-3B --fast --ctx 8k\n"
        "    kvasir serve model.gguf --port 8080\n\n"
        "Options also come from KVASIR_<OPTION> variables and a configuration file "
        "(--config).\n`kvasir help COMMAND` or `kvasir COMMAND --help` lists a command's options.");
    for (const std::unique_ptr<Command>& command : commands_) {
      apps_.push_back(AddCommand(*command));
      Child(root_, command->path().front())->group(HelpGroupOf(command->path().front()));
    }
    has_options_.resize(commands_.size());
  }

  // Only `command`, which stays with the caller.
  explicit CommandTree(Command& command) {
    apps_.push_back(AddCommand(command));
    AddOptions(*apps_.back(), command);
    has_options_.push_back(true);
  }

  // `stack` has the first argument last. Throws what CLI11 throws.
  void Parse(Args stack) {
    for (size_t i = 0; i < commands_.size(); ++i) {
      if (std::ranges::count(stack, apps_[i]->get_name()) > 0) app(i);
    }
    root_.parse(stack);
  }

  CLI::App& app(size_t i) {
    if (!has_options_[i]) AddOptions(*apps_[i], *commands_[i]);
    has_options_[i] = true;
    return *apps_[i];
  }

  CLI::App& root() { return root_; }
  size_t size() const { return commands_.size(); }
  std::vector<std::string> path(size_t i) const { return commands_[i]->path(); }
  const Command& command(size_t i) const { return *commands_[i]; }
  std::unique_ptr<Command> Take(size_t i) { return std::move(commands_[i]); }
  // One for each retired or ignored setting that the parse has met, and for each list that it has cut.
  std::set<std::string>& warnings() { return warnings_; }

 private:
  void AddCommonFlags(CLI::App& app, const Command* command = nullptr) {
    app.set_help_flag("-h,--help", "Print this help and exit")->group("General");
    app.set_version_flag("--version", kVersion, "Print the version and exit")->group("General");
    app.add_option("--config", config_,
                   "Configuration file (default: $XDG_CONFIG_HOME/kvasir/config.ini)")
        ->type_name("FILE")
        ->configurable(false)
        ->group("General")
        ->take_last();
    SetHelpLayout(app, command);
  }

  static CLI::App* Child(CLI::App& parent, const std::string& name) {
    for (CLI::App* child : parent.get_subcommands([](CLI::App*) { return true; })) {
      if (child->get_name() == name) return child;
    }
    return nullptr;
  }

  CLI::App* AddCommand(const Command& command) {
    const std::vector<std::string> path = command.path();
    CLI::App* parent = &root_;
    for (size_t depth = 0; depth + 1 < path.size(); ++depth) {
      CLI::App* next = Child(*parent, path[depth]);
      if (next == nullptr) {
        const char* group = path[depth] == "cluster" ? "Storage nodes: " : "Measure speed: ";
        next = parent->add_subcommand(path[depth], group + path[depth + 1]);
        AddCommonFlags(*next);
      } else {
        next->description(next->get_description() + ", " + path[depth + 1]);
      }
      parent = next;
    }
    return parent->add_subcommand(path.back(), command.description());
  }

  void AddOptions(CLI::App& app, Command& command) {
    AddCommonFlags(app, &command);
    app.option_defaults()->multi_option_policy(CLI::MultiOptionPolicy::TakeLast);
    Options options(&app);
    command.Register(options);
    AcceptRetired(app);
    app.footer(command.examples() +
               "Most long options can also be set as KVASIR_<OPTION> in the environment or\n"
               "as `option = value` in the configuration file; the command line comes first.");
    // Unknown options are reported by us, with a hint.
    app.allow_extras();
  }

  void AcceptRetired(CLI::App& app) {
    for (const RetiredOption& retired : RetiredOptions()) {
      if (app.get_option_no_throw(retired.beside) == nullptr) continue;
      const std::string name = retired.name;
      CLI::Option* option = retired.takes_value ? app.add_option(name) : app.add_flag(name);
      // Help leaves out the options that have no group.
      option->group("")->each([this, retired](const std::string&) {
        warnings_.insert(fmt::format("{} has no effect: {}", retired.name, retired.why));
      });
    }
    if (CLI::Option* evict = app.get_option_no_throw("--kv-evict")) {
      evict->transform([this](const std::string& policy) {
        if (!IsRetiredEvict(policy)) return policy;
        warnings_.insert(RetiredEvictWarning(policy));
        return std::string(KvEvictName(kRetiredEvictSuccessor));
      });
    }
  }

  CLI::App root_;
  std::set<std::string> warnings_;
  std::string config_;
  std::vector<std::unique_ptr<Command>> commands_;
  std::vector<CLI::App*> apps_;
  std::vector<bool> has_options_;
};

std::vector<std::string> NamesOf(const CLI::Option& option) {
  std::vector<std::string> names;
  for (const std::string& name : option.get_snames()) names.push_back("-" + name);
  for (const std::string& name : option.get_lnames()) names.push_back("--" + name);
  return names;
}

bool ServeHas(CommandTree& tree, const std::string& option) {
  for (size_t i = 0; i < tree.size(); ++i) {
    if (tree.path(i) == Args{"serve"}) return tree.app(i).get_option_no_throw(option) != nullptr;
  }
  return false;
}

// The hint for an unknown option. One letter is near every other, so short names are left out.
std::string OptionHint(const std::string& typed, const CLI::App& app, CommandTree& tree) {
  if (typed == "--fast" && app.get_name() == "pull")
    return "; write MODEL:R8 to get the weights that --fast uses";
  if ((typed == "--host" || typed == "--port") && app.get_option_no_throw("--listen") != nullptr)
    return "; give the address as --listen HOST:PORT";
  if (app.get_name() == "stage" && ServeHas(tree, typed))
    return "; it is an option of the server, `kvasir serve`";
  std::vector<std::string> names;
  for (const CLI::Option* option : app.get_options()) {
    if (option->get_group().empty()) continue;  // Retired.
    for (const std::string& name : option->get_lnames()) names.push_back("--" + name);
  }
  return DidYouMean(typed, names);
}

// Replaces a first word that other programs have by what it means here.
Args WithOwnCommand(Args args) {
  if (args.empty()) return {"--help"};
  if (args[0] == "help") {
    args.erase(args.begin());
    if (!args.empty()) args = WithOwnCommand(std::move(args));
    args.emplace_back("--help");
  } else if (args[0] == "version" || args[0] == "-v" || args[0] == "-V") {
    args[0] = "--version";
  } else if (args[0] == "show") {
    args[0] = "inspect";
  } else if (args[0] == "ls") {
    args[0] = "list";
  }
  return args;
}

// Where the command's name lies in the arguments and which it is; words that come before are the
// program's own options.
struct Located {
  size_t command = 0;     // Index in the tree.
  size_t options_at = 0;  // Index of the first argument after the command's words.
};

bool IsHelpOrVersion(const std::string& arg) {
  return arg == "-h" || arg == "--help" || arg == "--version";
}

std::vector<std::string> NextWords(CommandTree& tree, const Args& words) {
  std::vector<std::string> next;
  for (size_t i = 0; i < tree.size(); ++i) {
    const std::vector<std::string> path = tree.path(i);
    if (path.size() <= words.size() || !std::equal(words.begin(), words.end(), path.begin())) {
      continue;
    }
    const std::string& word = path[words.size()];
    if (std::find(next.begin(), next.end(), word) == next.end()) next.push_back(word);
  }
  return next;
}

std::string CommandHint(const std::string& typed, const std::vector<std::string>& known) {
  if (typed == "stop") return "; Ctrl-C stops a server, and `ollama stop MODEL` unloads a model";
  if (typed == "cache" || typed == "clear") {
    return "; `kvasir rm --kv MODEL` deletes a model's KV cache on disk, and POST /v1/kv/clear "
           "clears that of a running server";
  }
  return DidYouMean(typed, known);
}

// nullopt: help or version was asked for before a command was complete.
StatusOr<std::optional<Located>> Locate(CommandTree& tree, const Args& args) {
  Args words;
  for (size_t at = 0; at < args.size(); ++at) {
    const std::string& arg = args[at];
    if (IsHelpOrVersion(arg)) return std::optional<Located>();
    if (arg == "--config") {
      ++at;
      continue;
    }
    if (arg.rfind("--config=", 0) == 0) continue;
    if (arg.size() > 1 && arg[0] == '-') {
      const std::string hint = OptionHint(arg, tree.root(), tree);
      return InvalidArgument(
          "unknown option {} before a command{}", arg,
          hint.empty() ? "; the command comes first, as in `kvasir serve MODEL`" : hint);
    }
    const std::vector<std::string> next = NextWords(tree, words);
    words.push_back(arg);
    if (std::find(next.begin(), next.end(), arg) == next.end()) {
      return InvalidArgument("unknown command '{}'{}", JoinTexts(words, " "),
                             CommandHint(arg, next));
    }
    for (size_t i = 0; i < tree.size(); ++i) {
      if (tree.path(i) == words) return std::optional<Located>(Located{i, at + 1});
    }
  }
  const std::string so_far = words.empty() ? "kvasir" : "kvasir " + JoinTexts(words, " ");
  return InvalidArgument("no command given; `{} --help` lists them ({})", so_far,
                         JoinTexts(NextWords(tree, words), ", "));
}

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
    if (!Settable(*option) || option->get_group().empty()) continue;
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
      args.push_back("--" + setting.name + "=" + value);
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

// The hint for an unknown key. The file may be one of variables, as systemd and Docker read them.
std::string KeyHint(const std::string& key, const std::vector<std::string>& known) {
  for (const std::string_view start : {"kvasir-", "export kvasir-"}) {
    if (!key.starts_with(start)) continue;
    const std::string option = key.substr(start.size());
    if (std::ranges::count(known, option) == 0) return DidYouMean(option, known);
    return fmt::format(
        "; {} is the name of an environment variable, so set it there, or write `{} = ...` here",
        EnvironmentName(option), option);
  }
  return DidYouMean(key, known);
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
  Args args(setting_args.rbegin(), setting_args.rend());
  args.insert(args.end(), path.rbegin(), path.rend());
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
  Args stack(args.rbegin(), args.rend());
  try {
    tree.Parse(stack);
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

// Those of all commands, since one environment may serve several.
std::vector<std::string> VariableNames(CommandTree& tree) {
  std::vector<std::string> names;
  for (size_t i = 0; i < tree.size(); ++i) {
    for (const CLI::Option* option : tree.app(i).get_options()) {
      for (const std::string& name : option->get_lnames()) names.push_back(EnvironmentName(name));
    }
  }
  return names;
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

// A later option usually overrides an earlier one on purpose, but these look as if they added up.
void WarnOfRepeats(CommandTree& tree, CLI::App& app, const Args& args) {
  for (const std::string name : {"--cors-origin", "--kv-remote", "--stages"}) {
    Setting given = {"", name.substr(2), args, "the command line"};
    std::erase_if(given.values,
                  [&](const std::string& arg) { return arg.substr(0, arg.find('=')) != name; });
    WarnIfCut(tree, app, given);
  }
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

// The arguments that stand for file and environment: each option from the strongest source.
StatusOr<Args> SettingsAsArguments(CommandTree& tree, const Located& located, const Args& args,
                                   ModelSections* sections) {
  CLI::App& app = tree.app(located.command);
  const std::vector<std::string> path = tree.path(located.command);
  KV_ASSIGN_OR_RETURN(std::vector<Setting> file, FileSettings(args));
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
    const bool ours = setting.section.empty() || setting.section == JoinTexts(path, " ");
    if (!ours || option == nullptr) continue;  // Another command's.
    setting.name = option->get_lnames().front();
    settings.push_back(std::move(setting));
  }
  for (Setting& setting : EnvironmentSettings(app)) settings.push_back(std::move(setting));

  const std::vector<std::string> given = GivenOptions(located.command, args, sections);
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

// "--name=" as two arguments, the second one empty: CLI11 would take the next argument for the
// value.
Args SplitEmptyValues(CommandTree& tree, const Located& located, const Args& args) {
  CLI::App& app = tree.app(located.command);
  const auto takes_value = [&app](const std::string& name) {
    if (name.size() < 2 || name[0] != '-') return false;
    const CLI::Option* option = app.get_option_no_throw(name);
    return option != nullptr && option->get_expected_min() > 0;
  };
  Args split(args.begin(), args.begin() + static_cast<ptrdiff_t>(located.options_at));
  for (size_t at = located.options_at; at < args.size(); ++at) {
    const std::string& arg = args[at];
    if (arg == "--") {
      split.insert(split.end(), args.begin() + static_cast<ptrdiff_t>(at), args.end());
      break;
    }
    const bool ends_empty = arg.rfind("--", 0) == 0 && arg.find('=') == arg.size() - 1;
    const std::string name = ends_empty ? arg.substr(0, arg.size() - 1) : arg;
    split.push_back(takes_value(name) ? name : arg);
    if (!takes_value(name)) continue;
    if (ends_empty) {
      split.emplace_back();
    } else if (at + 1 < args.size()) {
      split.push_back(args[++at]);  // The value, even if it looks like an option.
    }
  }
  return split;
}

// Puts Kvasir's options in the place of those of other programs. Returns the notes for the user.
StatusOr<Args> Translate(CommandTree& tree, const Located& located, Args* args) {
  OwnOptions own;
  for (const CLI::Option* option : tree.app(located.command).get_options()) {
    for (const std::string& name : NamesOf(*option)) own[name] = option->get_expected_min() > 0;
  }
  const std::span<const std::string> options = std::span(*args).subspan(located.options_at);
  StatusOr<TranslatedOptions> translated = TranslateForeignOptions(options, own);
  if (!translated.ok()) {
    if (std::any_of(options.begin(), options.end(), IsHelpOrVersion)) return Args();
    return WithPrefix(translated.status(), JoinTexts(tree.path(located.command), " "));
  }
  args->resize(located.options_at);
  args->insert(args->end(), translated->args.begin(), translated->args.end());
  return std::move(translated->notes);
}

// The arguments that no option or positional has taken. kInvalidArgument: one is an unknown option.
StatusOr<Args> SurplusWords(CommandTree& tree, size_t command) {
  CLI::App& app = tree.app(command);
  Args words = app.remaining();
  const auto mark = std::find(words.begin(), words.end(), "--");
  for (auto word = words.begin(); word != mark; ++word) {
    if (word->size() < 2 || word->front() != '-') continue;
    const std::string option = word->substr(0, word->find('='));
    const bool passes_on = tree.command(command).passes_arguments_on();
    return InvalidArgument("{}: unknown option {}{}{}", JoinTexts(tree.path(command), " "), option,
                           passes_on ? "; options to pass on come after --" : "",
                           OptionHint(option, app, tree));
  }
  if (mark != words.end()) words.erase(mark);
  return words;
}

// What is missing, by the name that help gives it: CLI11 would say "--model" for MODEL.
Status CheckRequired(CLI::App& app, const std::string& name) {
  for (const CLI::Option* option : app.get_options()) {
    if (!option->get_required() || option->count() > 0) continue;
    const std::string what =
        option->get_positional() ? option->get_name(true) : option->get_name(false);
    return InvalidArgument("{}: {} is missing; `kvasir {} --help` says more", name, what, name);
  }
  return OkStatus();
}

// `serve --all` and `serve --ollama` need no MODEL, so the command itself says when it is missing.
void WaiveModel(CLI::App& app) {
  if (app.get_name() == "serve") app.get_option("--model")->required(false);
}

// Removes -- and the arguments after it, and returns those.
Args TakePassedOn(Args* args) {
  const auto mark = std::find(args->begin(), args->end(), "--");
  Args passed_on(mark == args->end() ? mark : mark + 1, args->end());
  args->erase(mark, args->end());
  return passed_on;
}

OptionValues ValuesOf(const CLI::App& app) {
  OptionValues values;
  for (const CLI::Option* option : app.get_options()) {
    if (!option->get_lnames().empty())
      values["--" + option->get_lnames().front()] = option->results();
  }
  return values;
}

// `notes` gets the lines for the log.
StatusOr<ParsedCommandLine> ParseWithTree(CommandTree& tree, const Args& given, Args* notes) {
  Args args = WithOwnCommand(given);
  KV_ASSIGN_OR_RETURN(const std::optional<Located> located, Locate(tree, args));
  Args passed_on;
  if (located.has_value()) {
    if (tree.command(located->command).passes_arguments_on()) passed_on = TakePassedOn(&args);
    KV_ASSIGN_OR_RETURN(*notes, Translate(tree, *located, &args));
    args = SplitEmptyValues(tree, *located, args);
  }
  Args all = args;
  ModelSections sections;
  std::string name = "kvasir";
  if (located.has_value()) {
    name = JoinTexts(tree.path(located->command), " ");
    const auto options = args.begin() + static_cast<ptrdiff_t>(located->options_at);
    if (std::none_of(options, args.end(), IsHelpOrVersion)) {
      KV_ASSIGN_OR_RETURN(const Args settings,
                          SettingsAsArguments(tree, *located, args, &sections));
      all.insert(all.begin() + static_cast<ptrdiff_t>(located->options_at), settings.begin(),
                 settings.end());
      WaiveModel(tree.app(located->command));
    }
    WarnOfRepeats(tree, tree.app(located->command), args);
  }
  std::reverse(all.begin(), all.end());  // CLI11 takes a stack.
  try {
    tree.Parse(all);
  } catch (const CLI::CallForVersion&) {
    return ParsedCommandLine{nullptr, std::string(kVersion) + "\n"};
  } catch (const CLI::CallForHelp&) {
    CLI::App* app = &tree.root();
    std::string before;
    while (!app->get_subcommands().empty()) {
      before += (before.empty() ? "" : " ") + app->get_name();
      app = app->get_subcommands().front();
    }
    return ParsedCommandLine{nullptr, app->help(before, CLI::AppFormatMode::Normal)};
  } catch (const CLI::ArgumentMismatch&) {
    // Only the last argument can lack its value; any other takes the next one.
    return InvalidArgument("{}: {} needs a value", name, args.back());
  } catch (const CLI::ParseError& error) {
    // An unknown option often causes the rest: its value is taken for something else.
    if (located.has_value()) {
      KV_RETURN_IF_ERROR(SurplusWords(tree, located->command).status());
      KV_RETURN_IF_ERROR(CheckRequired(tree.app(located->command), name));
    }
    return InvalidArgument("{}: {}", name, error.what());
  }
  if (!located.has_value()) return InvalidArgument("no command given");
  KV_ASSIGN_OR_RETURN(Args surplus, SurplusWords(tree, located->command));
  surplus.insert(surplus.end(), passed_on.begin(), passed_on.end());
  std::unique_ptr<Command> command = tree.Take(located->command);
  command->NoteArguments(given, sections);
  if (!surplus.empty()) KV_RETURN_IF_ERROR(WithPrefix(command->TakeSurplus(surplus), name));
  if (const CLI::Option* json = tree.app(located->command).get_option_no_throw("--log-json")) {
    StartLog(json->count() > 0 && json->as<bool>());
  }
  const std::vector<std::string> variables = VariableNames(tree);
  KV_RETURN_IF_ERROR(CheckSecrets(ValuesOf(tree.app(located->command)), variables));
  if (name == "serve" || name == "route") WarnOfForeignVariables();
  WarnOfMisspeltVariables(variables);
  return ParsedCommandLine{std::move(command), ""};
}

// Errors quote misplaced arguments, and a URL among them may have a password.
Status WithoutPasswords(const Status& status) {
  std::string text(MessageOf(status));
  if (const size_t at = text.find("password="); at != std::string::npos)
    text = text.substr(0, at) + "password=...";
  const size_t scheme_end = text.find("://"), login_end = text.rfind('@');
  if (login_end != std::string::npos && scheme_end < login_end)
    text.replace(scheme_end, login_end - scheme_end, "://...");
  return MakeStatus(status.code(), text);
}

}  // namespace

StatusOr<ParsedCommandLine> ParseCommandLine(const Args& args) {
  CommandTree tree;
  Args notes;
  StatusOr<ParsedCommandLine> parsed = ParseWithTree(tree, args, &notes);
  if (!parsed.ok()) return WithoutPasswords(parsed.status());
  if (parsed->command == nullptr) return parsed;
  for (const std::string& note : notes) LogLine(note);
  for (const std::string& warning : tree.warnings()) LogLine(warning);
  return parsed;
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
    tree.Parse(Args(args.rbegin(), args.rend()));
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

std::vector<CommandHelp> DescribeCommands() {
  CommandTree tree;
  std::vector<CommandHelp> commands;
  for (size_t i = 0; i < tree.size(); ++i) {
    CommandHelp& command = commands.emplace_back();
    command.name = JoinTexts(tree.path(i), " ");
    command.description = tree.app(i).get_description();
    for (const CLI::Option* option : tree.app(i).get_options()) {
      if (option->get_group().empty()) continue;  // Retired.
      OptionHelp& help = command.options.emplace_back();
      help.names = NamesOf(*option);
      if (option->get_expected_min() > 0) {
        help.value = help.names.empty() ? option->get_name(true) : option->get_type_name();
        help.default_value = option->get_default_str();
      }
      help.description = option->get_description();
      help.is_common =
          !help.names.empty() && tree.root().get_option_no_throw(help.names.back()) != nullptr;
      if (!option->get_positional()) continue;
      const std::string positional = option->get_name(true);
      command.arguments += option->get_required() ? " " + positional : " [" + positional + "]";
    }
    command.arguments += tree.Take(i)->surplus_usage();
  }
  return commands;
}

}  // namespace kvasir
