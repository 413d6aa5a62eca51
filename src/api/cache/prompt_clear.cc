#include "api/cache/prompt_clear.h"

#include <chrono>
#include <future>
#include <thread>
#include <utility>

#include "api/served_library.h"
#include "door/clear_checks.h"
#include "library/prompt_folder.h"

namespace kvasir {
namespace {

// The reply then follows the listing. But a large or hanging folder must not keep a clear from erasing.
void AwaitListing(const Library& library, Library::Ticket listing) {
  const TimeUs deadline = SteadyClock().Now() + kMaxDropWaitUs / 2;
  while (!library.HasListed(listing) && SteadyClock().Now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
}

}  // namespace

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
  // From here on, the library prefills nothing until it has listed its folder.
  const std::shared_ptr<ServedLibrary> served = call.service.FindLibrary(prompt);
  const std::shared_ptr<Library> library = served != nullptr ? served->library() : nullptr;
  const Library::Ticket listing = library != nullptr ? library->Clear() : 0;
  // On a thread of its own, because the disk may hang.
  std::packaged_task<Status()> erase(
      [folder, library, listing, is_served = call.service.prompts().Find(prompt) != nullptr] {
        if (library != nullptr) AwaitListing(*library, listing);
        const Status status = folder.Erase();
        if (is_served) folder.Create();
        return status;
      });
  clearing->texts = {folder.path(), erase.get_future().share(),
                     call.model->clock->Now() + kMaxDropWaitUs};
  std::thread(std::move(erase)).detach();
}

}  // namespace kvasir
