#include "gateway/command_words.h"

#include <algorithm>

#include "base/strings.h"
#include "base/unix_time.h"
#include "store/node/node_commands.h"

namespace kvasir {
namespace {

struct CommandForm {
  std::string_view name;
  size_t min_words, max_words = SIZE_MAX;
};
constexpr CommandForm kCommandForms[] = {{"GET", 2, 2},
                                         {"MGET", 2},
                                         {"SET", 3},
                                         {"SETEX", 4, 4},
                                         {"PSETEX", 4, 4},
                                         {"EXISTS", 2},
                                         {"DEL", 2},
                                         {"UNLINK", 2},
                                         {"MULTI", 1, 1},
                                         {"EXEC", 1, 1},
                                         {"DISCARD", 1, 1},
                                         {"AUTH", 2, 3},
                                         {"HELLO", 1},
                                         {"PING", 1, 2},
                                         {"ECHO", 2, 2},
                                         {"INFO", 1},
                                         {"QUIT", 1},
                                         {"SELECT|0", 2},
                                         {"CLIENT|SETINFO", 2},
                                         {"CLIENT|SETNAME", 2}};
constexpr std::string_view kUnservedOptions[] = {"NX", "XX", "GET", "KEEPTTL", "EXAT", "PXAT"};

StatusOr<TimeUs> ExpiryAfter(std::string_view word, bool in_seconds, std::string_view name) {
  const std::optional<TimeUs> count = ParseNumber<TimeUs>(word);
  if (!count.has_value()) return InvalidArgument("value is not an integer or out of range");
  if (*count <= 0) return InvalidArgument("invalid expire time in '{}' command", LowerCase(name));
  const TimeUs us = in_seconds ? 1'000'000 : 1000;
  return UnixTimeUs() + std::min(*count, kNever / 2 / us) * us;
}

}  // namespace

std::string CommandNameOf(CommandWords words) {
  std::string name = UpperCase(ShownWord(words[0]));
  if (name != "CLIENT" && name != "SELECT") return name;
  return name + "|" + (words.size() > 1 ? UpperCase(ShownWord(words[1])) : "");
}

bool IsServedCommand(std::string_view name, size_t word_count) {
  return std::ranges::any_of(kCommandForms, [&](const CommandForm& form) {
    return form.name == name && word_count >= form.min_words && word_count <= form.max_words;
  });
}

std::string UnservedCommandError(std::string_view name) {
  const bool is_known = std::ranges::count(kCommandForms, name, &CommandForm::name) > 0;
  return is_known ? WrongArgumentCount(name) : UnknownCommand(name);
}

size_t ValueIndexOf(std::string_view name) {
  if (name == "SETEX" || name == "PSETEX") return 3;
  return name == "SET" ? 2 : 0;
}

StatusOr<TimeUs> ExpiryOf(CommandWords words) {
  const std::string name = CommandNameOf(words);
  if (name != "SET") return ExpiryAfter(words[2], /*in_seconds=*/name == "SETEX", name);
  if (words.size() == 3) return kNever;
  const std::string unit = UpperCase(words[3]);
  if (const size_t end = unit == "EX" || unit == "PX" ? 5 : 3; words.size() > end)
    return InvalidArgument("SET takes one EX or PX, and no option '{}'", ShownWord(words[end]));
  if (words.size() == 4) return InvalidArgument("syntax error");
  return ExpiryAfter(words[4], /*in_seconds=*/unit == "EX", name);
}

bool HasUnservedOption(CommandWords words) {
  return CommandNameOf(words) == "SET" && words.size() > 3 &&
         std::ranges::any_of(words.subspan(3), [](const std::string& word) {
           return std::ranges::count(kUnservedOptions, UpperCase(word)) > 0;
         });
}

}  // namespace kvasir
