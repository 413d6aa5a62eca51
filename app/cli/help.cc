#include "cli/help.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <memory>
#include <sstream>
#include <string>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

constexpr size_t kHelpColumns = 100;
constexpr size_t kDescriptionColumn = 34;

// Breaks long lines at blanks. An indented line continues in the column of descriptions.
std::string WrapHelp(const std::string& text) {
  std::string wrapped;
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) {
    const size_t indent = line.starts_with(' ') ? kDescriptionColumn : 0;
    while (line.size() > kHelpColumns) {
      const size_t blank = line.rfind(' ', kHelpColumns);
      if (blank == std::string::npos || blank <= indent) break;
      wrapped.append(line, 0, blank).push_back('\n');
      line.replace(0, blank + 1, indent, ' ');
    }
    wrapped.append(line).push_back('\n');
  }
  return wrapped;
}

class HelpFormatter : public CLI::Formatter {
 public:
  explicit HelpFormatter(const Command* command) : command_(command) {
    column_width(kDescriptionColumn);
  }

  std::string make_help(const CLI::App* app, std::string name,
                        CLI::AppFormatMode mode) const override {
    std::string usage = make_usage(app, std::move(name));
    if (command_ != nullptr) usage.insert(usage.size() - 1, command_->surplus_usage());
    return WrapHelp(make_description(app) + usage + make_positionals(app) +
                    make_subcommands(app, mode) + OptionGroups(*app) + "\n" + make_footer(app));
  }

  // The usage says whether a positional argument is required, and its name says what it is.
  std::string make_option_opts(const CLI::Option* option) const override {
    if (!option->nonpositional()) return "";
    if (option->get_positional()) return " " + option->get_type_name();
    return CLI::Formatter::make_option_opts(option);
  }

 private:
  // The usual options keep their groups in the parser, because settings are checked by group.
  std::string OptionGroups(const CLI::App& app) const {
    std::vector<const CLI::Option*> usual;
    if (command_ != nullptr) {
      for (const std::string& name : command_->usual_options()) {
        usual.push_back(app.get_option(name));
      }
    }
    std::string text = usual.empty() ? "" : make_group("Common options", false, usual);
    // The first group has the options of every command, such as --help. It goes last.
    std::vector<std::string> groups = app.get_groups();
    std::rotate(groups.begin(), groups.begin() + 1, groups.end());
    for (const std::string& group : groups) {
      const auto options = app.get_options([&](const CLI::Option* option) {
        return option->get_group() == group && option->nonpositional() &&
               std::find(usual.begin(), usual.end(), option) == usual.end();
      });
      if (!group.empty() && !options.empty()) text += make_group(group, false, options);
    }
    return text;
  }

  const Command* command_;
};

}  // namespace

void SetHelpLayout(CLI::App& app, const Command* command) {
  app.formatter(std::make_shared<HelpFormatter>(command));
}

}  // namespace kvasir
