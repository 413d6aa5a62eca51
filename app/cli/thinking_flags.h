// ThinkingFlags: defaults for the chat template and for a model's thoughts, as command line options
// of run, chat and serve.
#ifndef KVASIR_APP_CLI_THINKING_FLAGS_H_
#define KVASIR_APP_CLI_THINKING_FLAGS_H_

#include <string>
#include <vector>

#include "cli/options.h"
#include "text/chat/chat_template.h"

namespace kvasir {

class ThinkingFlags {
 public:
  void Register(Options& options);

  ChatDefaults Defaults() const;

 private:
  std::vector<std::string> variables_;  // JSON objects.
  int budget_tokens_ = -1;
  bool preserves_ = false;
  std::string date_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_THINKING_FLAGS_H_
