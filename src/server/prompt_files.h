// Checks the settings of named prompts, and reads their files. Thread: any.
#ifndef KVASIR_SERVER_PROMPT_FILES_H_
#define KVASIR_SERVER_PROMPT_FILES_H_

#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "door/named_prompts.h"

namespace kvasir {

// Begins the message with where the prompt was defined: its section's line and name, or --library.
Status AboutPrompt(const NamedPrompt& prompt, const Status& status);

// Joins the files. Each ends with a line end before the next begins.
// kNotFound: one cannot be read or has no bytes, as also happens while an editor saves it.
StatusOr<PromptText> ReadPromptText(const std::vector<std::string>& files);

// Gives the prompts their first texts, and checks their folders. If a file hangs, the log names it, and the prompts that are
// still unread begin as failed, for a PromptWatch to read them.
Status ReadFirstTexts(std::span<NamedPrompt> prompts);

// Logs a warning if the text has pictures.
void WarnOfPictures(const NamedPrompt& prompt);

// Fails if no key is in the prompt's group, unless a router's key file may have it.
Status CheckPromptGroup(const NamedPrompt& prompt, std::span<const KeyEntry> keys);

// Logs the prompts that have lost their group's last key, which the next start would refuse.
void WarnOfEmptyGroups(std::span<const NamedPrompt> prompts, std::span<const KeyEntry> keys);

// Fails if a model or an adapter has the prompt's name, or a name within that library.
Status CheckPromptNameIsFree(const NamedPrompt& prompt, std::span<const std::string> model_names);
Status TakenPromptName();

}  // namespace kvasir

#endif  // KVASIR_SERVER_PROMPT_FILES_H_
