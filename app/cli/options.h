// Options: how a command says which options it has, without the parser's headers, which take many
// seconds to compile: only some files of this folder see CLI11.
//
// Add binds a variable; its value at that time is the default. The handle that Add returns sets
// further properties and is used at once:
//   options.Add("-n,--max-tokens", &n, "...").Range(1, 100).Type("N").
// A name without dashes ("MODEL,--model") also takes a positional argument.
#ifndef KVASIR_APP_CLI_OPTIONS_H_
#define KVASIR_APP_CLI_OPTIONS_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"

namespace CLI {
class App;
class Option;
}  // namespace CLI

namespace kvasir {

class OptionHandle {
 public:
  explicit OptionHandle(CLI::Option* option, bool is_unsigned = false)
      : option_(option), is_unsigned_(is_unsigned) {}

  // What help calls the value. If that has FILE, DIR or MODEL in it, ~/ is the home folder.
  OptionHandle& Type(const char* name);
  OptionHandle& Group(const char* title);  // The heading in help.
  OptionHandle& Range(double low, double high);
  // `problem` says what is wrong with a value; empty: nothing.
  OptionHandle& Check(std::string (*problem)(const std::string&));
  OptionHandle& WithKilo();  // 8k means 8192. REQUIRES: it follows Range.
  OptionHandle& NotEmpty();  // For options whose absence switches a protection off.
  OptionHandle& Required();
  OptionHandle& ShowDefault();
  OptionHandle& ManyValues();       // One mention takes all values up to the next option.
  OptionHandle& CommandLineOnly();  // Not from file or environment.

 private:
  CLI::Option* option_;
  bool is_unsigned_;
};

class Options {
 public:
  explicit Options(CLI::App* app) : app_(app) {}

  OptionHandle Add(const char* names, std::string* value, const char* description);
  OptionHandle Add(const char* names, int* value, const char* description);
  OptionHandle Add(const char* names, uint32_t* value, const char* description);
  OptionHandle Add(const char* names, float* value, const char* description);
  OptionHandle Add(const char* names, std::optional<std::string>* value, const char* description);
  OptionHandle Add(const char* names, std::optional<int>* value, const char* description);
  OptionHandle Add(const char* names, std::optional<uint32_t>* value, const char* description);
  OptionHandle Add(const char* names, std::optional<float>* value, const char* description);
  OptionHandle Add(const char* names, std::optional<uint64_t>* value, const char* description);
  // May be given several times, one value each time.
  OptionHandle Add(const char* names, std::vector<std::string>* values, const char* description);
  OptionHandle AddFlag(const char* names, bool* value, const char* description);

 private:
  CLI::App* app_;
};

// Sets one of the options that `add` registers, with the checks of the command line.
Status SetOption(const std::function<void(Options&)>& add, const std::string& name,
                 const std::string& value);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_OPTIONS_H_
