#include "cli/command_line.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <optional>
#include <span>
#include <utility>

#include "base/strings.h"
#include "cli/command_tree.h"
#include "cli/foreign_options.h"
#include "cli/foreign_variables.h"
#include "cli/hints.h"
#include "cli/merged_settings.h"
#include "cli/secret_checks.h"

namespace kvasir {
namespace {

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

std::string HintOfOption(const std::string& typed, const CLI::App& app, CommandTree& tree) {
  std::vector<std::string> names;
  for (const CLI::Option* option : app.get_options()) {
    for (const std::string& name : option->get_lnames()) names.push_back("--" + name);
  }
  return OptionHint(typed, names, app.get_name(), ServeHas(tree, typed));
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
      const std::string hint = HintOfOption(arg, tree.root(), tree);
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
                           HintOfOption(option, app, tree));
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
                          SettingsAsArguments(tree, located->command, args, &sections));
      all.insert(all.begin() + static_cast<ptrdiff_t>(located->options_at), settings.begin(),
                 settings.end());
      WaiveModel(tree.app(located->command));
    }
    WarnOfRepeats(tree, tree.app(located->command), args);
  }
  try {
    tree.Parse(all);
  } catch (const CLI::CallForVersion&) {
    return ParsedCommandLine{nullptr, std::string(kVersionLine) + "\n"};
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

std::vector<CommandHelp> DescribeCommands() {
  CommandTree tree;
  std::vector<CommandHelp> commands;
  for (size_t i = 0; i < tree.size(); ++i) {
    CommandHelp& command = commands.emplace_back();
    command.name = JoinTexts(tree.path(i), " ");
    command.description = tree.app(i).get_description();
    for (const CLI::Option* option : tree.app(i).get_options()) {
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
