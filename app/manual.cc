// kvasir manual and kvasir completion: the options of all commands as a man page and as scripts for
// shells. Sources: man(7), "Programmable Completion" in bash(1), zshcompsys(1).
#include <cctype>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/strings.h"
#include "cli/command.h"
#include "cli/command_line.h"
#include "cli/output.h"

namespace kvasir {
namespace {

std::string Substituted(std::string_view text, const std::map<char, const char*>& replacements) {
  std::string result;
  for (const char c : text) {
    const auto found = replacements.find(c);
    result += found == replacements.end() ? std::string(1, c) : found->second;
  }
  return result;
}

// \& keeps a line that begins with a dot from being a request.
std::string ForRoff(std::string_view text) {
  return "\\&" + Substituted(text, {{'\\', "\\e"},
                                    {'-', "\\-"},
                                    {'\'', "\\(aq"},
                                    {'`', "\\(ga"},
                                    {'~', "\\(ti"},
                                    {'\n', " "}});
}

std::string ManEntry(const OptionHelp& option) {
  const std::string head = JoinTexts(
      option.names, ", ", [](const std::string& name) { return "\\fB" + ForRoff(name) + "\\fR"; });
  return fmt::format(
      ".TP\n{} \\fI{}\\fR\n{}{}\n", head, ForRoff(option.value), ForRoff(option.description),
      option.default_value.empty() ? "" : ForRoff(" (default: " + option.default_value + ")"));
}

std::string ManPage(const std::vector<CommandHelp>& commands) {
  std::string page = R"(.TH KVASIR 1 "" "kvasir )" KVASIR_VERSION R"("
.ad l
.nh
.SH NAME
kvasir \- run and serve large language models
.SH SYNOPSIS
.B kvasir
.IR COMMAND " [" ARGUMENT "...] [" OPTION ...]
.SH DESCRIPTION
Kvasir is an inference server for language models that does not compute the same prompt twice.
Prefix caching reuses the model's keys and values (KV) across requests, restarts and machines.
.PP
An option with a long name can also be set as KVASIR_<OPTION> in the environment,
or as \fIoption\fR = \fIvalue\fR in the configuration file.
The usual options of llama\-server and vLLM are accepted too.
.SH OPTIONS OF EVERY COMMAND
)";
  for (const OptionHelp& option : commands.front().options) {
    if (option.is_common) page += ManEntry(option);
  }
  page += ".SH COMMANDS\n";
  for (const CommandHelp& command : commands) {
    page += fmt::format(".SS kvasir {}{}\n{}.\n", command.name, ForRoff(command.arguments),
                        ForRoff(command.description));
    for (const OptionHelp& option : command.options) {
      if (!option.is_common) page += ManEntry(option);
    }
  }
  return page + R"(.SH EXIT STATUS
0 after success, 1 if the machine failed, 2 for wrong input, 130 after Ctrl\-C.
.SH SEE ALSO
README.md and the folder docs in /usr/share/doc/kvasir, or in share/doc/kvasir of the installation.
)";
}

// The fixed words among an option's values, with blanks between them: "auto off" for auto|off|SIZE.
std::string FixedValues(const OptionHelp& option) {
  std::string words;
  for (const std::string_view part : SplitWords(option.value, "|")) {
    if (std::islower(static_cast<unsigned char>(part[0])) == 0) continue;
    words.append(words.empty() ? "" : " ").append(part);
  }
  return words;
}

// By the words that begin a command, "bench " or nothing: the words that may follow, each with its
// description. The longest beginning comes first.
using NextCommandWords = std::map<std::string, std::map<std::string, std::string>, std::greater<>>;

NextCommandWords WordsOfCommands(const std::vector<CommandHelp>& commands) {
  NextCommandWords next;
  for (const CommandHelp& command : commands) {
    const size_t last = command.name.find(' ') + 1;  // 0 for a name of one word.
    next[command.name.substr(0, last)][command.name.substr(last)] = command.description;
    if (last > 0) next[""].insert({command.name.substr(0, last - 1), "Several commands"});
  }
  next[""].insert({{"help", "Show the options of a command"}, {"version", "Print the version"}});
  return next;
}

std::string BashScript(const std::vector<CommandHelp>& commands) {
  std::string script = R"(# Completion of kvasir for bash, written by `kvasir completion bash`.
_kvasir() {
  local word=${COMP_WORDS[COMP_CWORD]} choices=""
  case "${COMP_WORDS[*]:1:COMP_CWORD-1} " in
)";
  for (const CommandHelp& command : commands) {
    script +=
        fmt::format("    '{} '*)\n      case ${{COMP_WORDS[COMP_CWORD - 1]}} in\n", command.name);
    std::string names;
    for (const OptionHelp& option : command.options) {
      const std::string values = FixedValues(option);
      for (const std::string& name : option.names) {
        names += " " + name;
        if (!values.empty()) script += fmt::format("        {}) choices='{}' ;;\n", name, values);
      }
    }
    script +=
        fmt::format("        *) [[ $word == -* ]] && choices='{}' ;;\n      esac ;;\n", names);
  }
  for (const auto& [begin, words] : WordsOfCommands(commands)) {
    script += fmt::format("    '{}'*) choices='", begin);
    for (const auto& entry : words) script += " " + entry.first;
    script += "' ;;\n";
  }
  return script + R"(  esac
  mapfile -t COMPREPLY < <(compgen -W "$choices" -- "$word")
}
complete -o default -F _kvasir kvasir
)";
}

// For a place between single quotes in an argument of _arguments or _values.
std::string ForZsh(std::string_view text) {
  return Substituted(
      text,
      {{'\'', "'\\''"}, {'\\', "\\\\"}, {'[', "\\["}, {']', "\\]"}, {':', "\\:"}, {'\n', " "}});
}

std::string ZshScript(const std::vector<CommandHelp>& commands) {
  std::string script = R"(#compdef kvasir
# Completion of kvasir for zsh, written by `kvasir completion zsh`.
_kvasir() {
  case "${words[2,CURRENT-1]} " in
)";
  for (const CommandHelp& command : commands) {
    script += fmt::format("    '{} '*) _arguments '*:file:_files'", command.name);
    for (const OptionHelp& option : command.options) {
      const std::string values = FixedValues(option);
      const std::string value = option.value.empty()
                                    ? ""
                                    : fmt::format(":{}:{}", ForZsh(option.value),
                                                  values.empty() ? "_files" : "(" + values + ")");
      for (const std::string& name : option.names) {
        script += fmt::format(" \\\n      '*{}[{}]{}'", name, ForZsh(option.description), value);
      }
    }
    script += " ;;\n";
  }
  for (const auto& [begin, words] : WordsOfCommands(commands)) {
    script += fmt::format("    '{}'*) _values command", begin);
    for (const auto& [word, description] : words) {
      script += fmt::format(" \\\n      '{}[{}]'", word, ForZsh(description));
    }
    script += " ;;\n";
  }
  // The file is either loaded as a function from $fpath, or read with `source`.
  return script + R"(  esac
}
if [[ $funcstack[1] == _kvasir ]]; then _kvasir "$@"; else compdef _kvasir kvasir; fi
)";
}

class ManualCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"manual"}; }
  std::string description() const override {
    return "Print the man page; read it with `kvasir manual | man -l -`";
  }
  void Register(Options&) override {}

  StatusOr<int> Run() override {
    Write(stdout, ManPage(DescribeCommands()));
    return kExitOk;
  }
};

class CompletionCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"completion"}; }
  std::string description() const override {
    return "Print the script with which bash or zsh completes commands and options";
  }

  void Register(Options& options) override {
    options.Add("SHELL", &shell_, "The shell").Type("bash|zsh").Required().CommandLineOnly();
  }

  StatusOr<int> Run() override {
    if (shell_ != "bash" && shell_ != "zsh") {
      return InvalidArgument("completion: SHELL must be bash or zsh, is {}", shell_);
    }
    Write(stdout, (shell_ == "bash" ? BashScript : ZshScript)(DescribeCommands()));
    return kExitOk;
  }

 private:
  std::string shell_;
};

}  // namespace

std::unique_ptr<Command> MakeManualCommand() { return std::make_unique<ManualCommand>(); }
std::unique_ptr<Command> MakeCompletionCommand() { return std::make_unique<CompletionCommand>(); }

}  // namespace kvasir
