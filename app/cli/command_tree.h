// CommandTree: the parser, with every command registered.
//
// A fresh one is built for each parse, since CLI11 keeps what it has seen. A command gets its options
// when they are first needed, because adding those of all commands takes milliseconds.
// Thread: one at a time.
#ifndef KVASIR_APP_CLI_COMMAND_TREE_H_
#define KVASIR_APP_CLI_COMMAND_TREE_H_

#include <memory>
#include <set>
#include <string>
#include <vector>

#include "cli/command.h"

namespace kvasir {

using Args = std::vector<std::string>;

inline constexpr const char* kVersionLine = "kvasir " KVASIR_VERSION;

class CommandTree {
 public:
  CommandTree();
  // Only `command`, which stays with the caller.
  explicit CommandTree(Command& command);
  ~CommandTree();

  // Throws what CLI11 throws.
  void Parse(const Args& args);

  CLI::App& root() { return *root_; }
  CLI::App& app(size_t i);
  size_t size() const { return commands_.size(); }
  std::vector<std::string> path(size_t i) const { return commands_[i]->path(); }
  const Command& command(size_t i) const { return *commands_[i]; }
  std::unique_ptr<Command> Take(size_t i) { return std::move(commands_[i]); }
  // One for each retired or ignored setting that the parse has met, and for each list that it has cut.
  std::set<std::string>& warnings() { return warnings_; }

 private:
  void AddCommonFlags(CLI::App& app, const Command* command = nullptr);
  CLI::App* AddCommand(const Command& command);
  void AddOptions(CLI::App& app, Command& command);

  std::unique_ptr<CLI::App> root_;
  std::set<std::string> warnings_;
  std::string config_;
  std::vector<std::unique_ptr<Command>> commands_;
  std::vector<CLI::App*> apps_;
  std::vector<bool> has_options_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_COMMAND_TREE_H_
