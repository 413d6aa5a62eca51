// PromptWatch: keeps the texts and states of named prompts in step with their files.
//
// A fault of the files fails a prompt only if it outlasts an editor's saving. Only a usable text ends
// the failure. Nothing else may replace the prompts once they are watched.
// Thread: the one that polls the FileWatch.
#ifndef KVASIR_SERVER_PROMPT_WATCH_H_
#define KVASIR_SERVER_PROMPT_WATCH_H_

#include <functional>
#include <list>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "door/named_prompts.h"
#include "io/file_watch.h"

namespace kvasir {

class PromptWatch {
 public:
  // Whether the prompt's model can use its text.
  using Check = std::function<Status(const NamedPrompt& prompt)>;

  // REQUIRES: `files` is polled only while this object lives.
  PromptWatch(FileWatch& files, NamedPrompts& prompts, Check check);
  PromptWatch(const PromptWatch&) = delete;
  PromptWatch& operator=(const PromptWatch&) = delete;

  // To be called after each poll of the FileWatch.
  void Poll(TimeUs now);

 private:
  struct Watched {
    NamedPrompts::Prompt prompt;
    const FileWatch::Standing* files = nullptr;
    StatusCode fault = StatusCode::kOk;  // The kind of fault that the files have had since then.
    TimeUs fault_since = 0;
  };

  Status TakeText(Watched& watched, const PromptText& text);
  void Follow(Watched& watched, TimeUs now);
  void SetState(Watched& watched, NamedPrompt::State state, const std::string& problem);

  NamedPrompts& prompts_;
  const Check check_;
  std::list<Watched> watched_;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PROMPT_WATCH_H_
