#include "api/cache/prompt_clear.h"

#include <future>
#include <thread>
#include <utility>

#include "door/clear_checks.h"
#include "library/prompt_folder.h"

namespace kvasir {

std::optional<std::string> ClearedPrompt(const ApiCall& call, const std::string& model) {
  ApiService& service = call.service;
  if (const NamedPrompts::Prompt prompt = service.prompts().Find(model)) return prompt->name;
  // A parent also knows the prompts of its other models.
  const bool is_from_parent =
      !service.options().parent_pass.empty() && IsForPromptOnly(call.request());
  const bool is_stored =
      service.FindName(model) == nullptr && call.model->stored_prompts.Has(model);
  return is_from_parent || is_stored ? std::optional(model) : std::nullopt;
}

void BeginClearOfPrompt(const ApiCall& call, const std::string& prompt, KvClearing* clearing) {
  clearing->order = KvClearOrder::OfPrompt(prompt);
  const PromptFolder folder(call.model->home_of_prompts, prompt);
  // On a thread of its own, because the disk may hang.
  std::packaged_task<Status()> erase(
      [folder, is_served = call.service.prompts().Find(prompt) != nullptr] {
        const Status status = folder.Erase();
        if (is_served) folder.Create();
        return status;
      });
  clearing->texts = {folder.path(), erase.get_future().share(),
                     call.model->clock->Now() + kMaxDropWaitUs};
  std::thread(std::move(erase)).detach();
}

}  // namespace kvasir
