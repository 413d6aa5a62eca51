// ReadAheadFlag: --read-ahead, for the server and the terminal chat.
#ifndef KVASIR_APP_CLI_READ_AHEAD_FLAG_H_
#define KVASIR_APP_CLI_READ_AHEAD_FLAG_H_

#include <string>

#include "cli/options.h"

namespace kvasir {

struct ReadAheadFlag {
  std::string name = "on";

  void Register(Options& options) {
    options
        .Add("--read-ahead", &name,
             "While idle, prefill a chat's last turn as the template will rewrite it")
        .Type("on|off")
        .Check([](const std::string& text) {
          return text == "on" || text == "off" ? std::string() : "must be on or off, is " + text;
        })
        .ShowDefault();
  }
  bool on() const { return name == "on"; }
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_READ_AHEAD_FLAG_H_
