#include "cli/options.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <CLI/CLI.hpp>
#include <limits>
#include <string_view>

#include "base/strings.h"
#include "io/home_path.h"

namespace kvasir {
namespace {

// CLI11 2.6 drops the commas of a number, and so reads 0,7 as 7.
std::string CommaProblem(const std::string& text) {
  if (text.find(',') == std::string::npos) return {};
  return "must be a number without commas (decimals follow a point), is " + text;
}

// CLI11 reads "-1" into an unsigned number, and what is too large into the largest.
template <typename Unsigned>
std::string UnsignedProblem(const std::string& text) {
  if (ParseNumber<Unsigned>(text).has_value()) return {};
  return "must be a whole number from 0 to " +
         std::to_string(std::numeric_limits<Unsigned>::max()) + ", is " + text;
}

std::string NumberProblem(const std::string& text) {
  double value = 0.0;
  return CLI::detail::lexical_cast(text, value) ? std::string() : "must be a number, is " + text;
}

// "600.0" -> "600".
std::string WithoutZeroDecimals(std::string text) {
  const size_t point = text.find('.');
  if (point != std::string::npos && point > 0 && text.size() - point <= 3 &&
      text.find_first_not_of('0', point + 1) == std::string::npos) {
    text.resize(point);  // Not 1.000, which may be a thousand.
  }
  return text;
}

std::string ExpandPath(std::string& text) {
  StatusOr<std::string> path = ExpandHome(text);
  if (!path.ok()) return std::string(MessageOf(path.status()));
  text = *std::move(path);
  return {};
}

std::string FolderProblem(const std::string& text) {
  return std::string(MessageOf(CheckFolderIsExpanded(text)));
}

OptionHandle AsSigned(CLI::Option* option) {
  return OptionHandle(option->transform(WithoutZeroDecimals)->check(CommaProblem));
}

template <typename Unsigned>
OptionHandle AsUnsigned(CLI::Option* option) {
  option->transform(WithoutZeroDecimals)->check(CommaProblem)->check(UnsignedProblem<Unsigned>);
  return OptionHandle(option, /*is_unsigned=*/true);
}

OptionHandle AsFloat(CLI::Option* option) {
  return OptionHandle(option->check(CommaProblem)->check(NumberProblem));
}

}  // namespace

OptionHandle& OptionHandle::Type(const char* name) {
  option_->type_name(name);
  for (const char* path : {"FILE", "DIR", "MODEL"}) {
    if (std::string_view(name).find(path) == std::string_view::npos) continue;
    option_->transform(CLI::Validator(ExpandPath, ""));
  }
  if (std::string_view(name).find("DIR") != std::string_view::npos) option_->check(FolderProblem);
  return *this;
}

OptionHandle& OptionHandle::Group(const char* title) {
  option_->group(title);
  return *this;
}

OptionHandle& OptionHandle::Range(double low, double high) {
  // transform() puts it before the check for a whole number, whose range is the wider one.
  const auto problem = [low, high, is_unsigned = is_unsigned_](std::string& text) {
    if (std::string comma = CommaProblem(text); !comma.empty()) return comma;
    double value = 0.0;
    const bool number = CLI::detail::lexical_cast(text, value);
    const char* kind = number ? "" : "a plain number ";
    if (number && value >= low && value <= high) {
      if (!is_unsigned || ParseNumber<uint64_t>(WithoutZeroDecimals(text)).has_value())
        return std::string();
      kind = "a whole number ";
    }
    return fmt::format("must be {}from {:.15g} to {:.15g}, is {}", kind, low, high, text);
  };
  option_->transform(CLI::Validator(problem, ""));
  return *this;
}

OptionHandle& OptionHandle::Check(std::string (*problem)(const std::string&)) {
  option_->check(problem);
  return *this;
}

OptionHandle& OptionHandle::WithKilo() {
  option_->transform([](const std::string& text) {
    if (!text.ends_with('k') && !text.ends_with('K')) return text;
    const auto count = ParseNumber<uint32_t>(text.substr(0, text.size() - 1));
    return count.has_value() ? std::to_string(uint64_t{*count} * 1024) : text;
  });
  return *this;
}

OptionHandle& OptionHandle::NotEmpty() {
  // CLI11 reads all of these as no value.
  option_->check([](const std::string& text) {
    const bool empty = text.empty() || text == "{}" || text == "[]" || text == "%%";
    return std::string(empty ? "is empty; is a shell variable not set?" : "");
  });
  return *this;
}

OptionHandle& OptionHandle::Required() {
  option_->required();
  return *this;
}

OptionHandle& OptionHandle::ShowDefault() {
  option_->capture_default_str();
  return *this;
}

OptionHandle& OptionHandle::ManyValues() {
  option_->allow_extra_args(true);
  return *this;
}

OptionHandle& OptionHandle::CommandLineOnly() {
  option_->configurable(false);
  return *this;
}

OptionHandle Options::Add(const char* names, std::string* value, const char* description) {
  return OptionHandle(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, int* value, const char* description) {
  return AsSigned(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, uint32_t* value, const char* description) {
  return AsUnsigned<uint32_t>(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, float* value, const char* description) {
  return AsFloat(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::optional<std::string>* value,
                          const char* description) {
  return OptionHandle(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::optional<int>* value, const char* description) {
  return AsSigned(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::optional<uint32_t>* value,
                          const char* description) {
  return AsUnsigned<uint32_t>(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::optional<float>* value, const char* description) {
  return AsFloat(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::optional<uint64_t>* value,
                          const char* description) {
  return AsUnsigned<uint64_t>(app_->add_option(names, *value, description));
}

OptionHandle Options::Add(const char* names, std::vector<std::string>* values,
                          const char* description) {
  CLI::Option* option = app_->add_option(names, *values, description);
  option->allow_extra_args(false)->multi_option_policy(CLI::MultiOptionPolicy::TakeAll);
  return OptionHandle(option);
}

OptionHandle Options::AddFlag(const char* names, bool* value, const char* description) {
  return OptionHandle(app_->add_flag(names, *value, description));
}

Status SetOption(const std::function<void(Options&)>& add, const std::string& name,
                 const std::string& value) {
  CLI::App app;
  app.set_help_flag();
  Options options(&app);
  add(options);
  if (app.get_option_no_throw("--" + name) == nullptr) {
    std::vector<std::string> known;
    for (const CLI::Option* option : app.get_options())
      known.push_back(option->get_lnames().back());
    return NotFound("{} cannot be set; use one of {}", name, fmt::join(known, ", "));
  }
  try {
    app.parse(std::vector<std::string>{fmt::format("--{}={}", name, value)});
  } catch (const CLI::ParseError& error) {
    return InvalidArgument("{}", error.what());
  }
  return OkStatus();
}

}  // namespace kvasir
