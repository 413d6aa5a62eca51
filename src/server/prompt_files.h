// Checks the settings of named prompts, and reads their files. Thread: one.
#ifndef KVASIR_SERVER_PROMPT_FILES_H_
#define KVASIR_SERVER_PROMPT_FILES_H_

#include <functional>
#include <span>
#include <string>

#include "base/status.h"
#include "door/named_prompts.h"
#include "io/file_watch.h"

namespace kvasir {

// Puts the place and the name of the prompt's section before the message.
Status AboutPrompt(const NamedPrompt& prompt, const Status& status);

// Sets the text from the files. Each ends with a line end before the next begins.
Status ReadPromptText(NamedPrompt* prompt);

// Fails if no key is in the prompt's group, unless a router's key file may have it.
Status CheckPromptGroup(const NamedPrompt& prompt, std::span<const KeyEntry> keys);

Status TakenPromptName();

// Replaces a prompt's text when its files change, if `check` accepts the new one. `prompts` must
// outlive `files`.
using PromptCheck = std::function<Status(const NamedPrompt& prompt)>;
Status ReloadPrompt(NamedPrompts& prompts, const std::string& name, const PromptCheck& check);
void WatchPrompts(FileWatch& files, NamedPrompts& prompts, const PromptCheck& check);

}  // namespace kvasir

#endif  // KVASIR_SERVER_PROMPT_FILES_H_
