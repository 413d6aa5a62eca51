#include "cli/command_tree.h"

#include <CLI/CLI.hpp>
#include <algorithm>

#include "cli/help.h"

namespace kvasir {
namespace {

CLI::App* Child(CLI::App& parent, const std::string& name) {
  for (CLI::App* child : parent.get_subcommands([](CLI::App*) { return true; })) {
    if (child->get_name() == name) return child;
  }
  return nullptr;
}

}  // namespace

CommandTree::CommandTree()
    : root_(std::make_unique<CLI::App>(
          "An LLM inference server whose KV cache is never computed twice", "kvasir")) {
  commands_ = MakeCommands();
  AddCommonFlags(*root_);
  root_->require_subcommand(0, 1);
  root_->footer(
      "Examples:\n"
      "    kvasir run HuggingFaceTB/SmolLM2-135M-Instruct -p \"Why is the sky blue?\"\n"
      "    kvasir chat HuggingFaceTB/SmolLM3-3B --fast --ctx 8k\n"
      "    kvasir serve model.gguf --port 8080\n\n"
      "Options also come from KVASIR_<OPTION> variables and a configuration file "
      "(--config).\n`kvasir help COMMAND` or `kvasir COMMAND --help` lists a command's options.");
  for (const std::unique_ptr<Command>& command : commands_) {
    apps_.push_back(AddCommand(*command));
    Child(*root_, command->path().front())->group(HelpGroupOf(command->path().front()));
  }
  has_options_.resize(commands_.size());
}

CommandTree::CommandTree(Command& command) : root_(std::make_unique<CLI::App>()) {
  apps_.push_back(AddCommand(command));
  AddOptions(*apps_.back(), command);
  has_options_.push_back(true);
}

CommandTree::~CommandTree() = default;

void CommandTree::Parse(const Args& args) {
  for (size_t i = 0; i < commands_.size(); ++i) {
    if (std::ranges::count(args, apps_[i]->get_name()) > 0) app(i);
  }
  Args stack(args.rbegin(), args.rend());  // CLI11 takes the first argument last.
  root_->parse(stack);
}

CLI::App& CommandTree::app(size_t i) {
  if (!has_options_[i]) AddOptions(*apps_[i], *commands_[i]);
  has_options_[i] = true;
  return *apps_[i];
}

void CommandTree::AddCommonFlags(CLI::App& app, const Command* command) {
  app.set_help_flag("-h,--help", "Print this help and exit")->group("General");
  app.set_version_flag("--version", kVersionLine, "Print the version and exit")->group("General");
  app.add_option("--config", config_,
                 "Configuration file (default: $XDG_CONFIG_HOME/kvasir/config.ini)")
      ->type_name("FILE")
      ->configurable(false)
      ->group("General")
      ->take_last();
  SetHelpLayout(app, command);
}

CLI::App* CommandTree::AddCommand(const Command& command) {
  const std::vector<std::string> path = command.path();
  CLI::App* parent = root_.get();
  for (size_t depth = 0; depth + 1 < path.size(); ++depth) {
    CLI::App* next = Child(*parent, path[depth]);
    if (next == nullptr) {
      const char* group = path[depth] == "cluster" ? "Storage nodes: " : "Measure speed: ";
      next = parent->add_subcommand(path[depth], group + path[depth + 1]);
      AddCommonFlags(*next);
    } else {
      next->description(fmt::format("{}, {}", next->get_description(), path[depth + 1]));
    }
    parent = next;
  }
  return parent->add_subcommand(path.back(), command.description());
}

void CommandTree::AddOptions(CLI::App& app, Command& command) {
  AddCommonFlags(app, &command);
  app.option_defaults()->multi_option_policy(CLI::MultiOptionPolicy::TakeLast);
  Options options(&app);
  command.Register(options);
  app.footer(command.examples() +
             "Most long options can also be set as KVASIR_<OPTION> in the environment or\n"
             "as `option = value` in the configuration file; the command line comes first.");
  // Unknown options are reported by us, with a hint.
  app.allow_extras();
}

}  // namespace kvasir
