// ThinkingFlags: defaults for the chat template and for a model's thoughts, as command line options
// of run, chat and serve.
#ifndef KVASIR_SERVER_FLAGS_THINKING_FLAGS_H_
#define KVASIR_SERVER_FLAGS_THINKING_FLAGS_H_

#include <string>
#include <vector>

#include "text/chat/chat_template.h"

namespace kvasir {

struct ThinkingFlags {
  std::vector<std::string> template_variables;  // JSON objects.
  int budget_tokens = -1;
  bool preserves = false;
  std::string template_date;

  ChatDefaults Defaults() const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_THINKING_FLAGS_H_
