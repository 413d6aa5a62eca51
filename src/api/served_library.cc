#include "api/served_library.h"

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "io/log.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxPartTokens = 8000;

Library::Options LibraryOptionsOf(const NamedPrompt& prompt, const ServedModel& model,
                                  PromptFolder folder) {
  return {.folder = prompt.folder,
          .excluded_paths = prompt.excluded_paths,
          .converted = std::move(folder),
          .max_part_tokens = std::min(kMaxPartTokens, model.context_tokens / 2),
          .count_tokens = std::bind_front(CountTextTokens, std::cref(model.text->tokenizer())),
          .edition = model.fingerprint,
          .log = [name = prompt.name](const std::string& line) {
            LogLine(fmt::format("warning: the library {} {}", name, line));
          }};
}

}  // namespace

ServedLibrary::ServedLibrary(const NamedPrompt& prompt, const ServedModel& model,
                             PromptFolder folder)
    : library_(std::make_shared<Library>(LibraryOptionsOf(prompt, model, std::move(folder)))),
      scanner_([library = library_] { return library->Scan(); }) {}

void ServedLibrary::Stop() {
  library_->Stop();
  if (!is_stopped_.exchange(true)) scanner_.Detach();
}

void ServedLibrary::AwaitFirstScan(TimeUs deadline) const {
  while (view()->index == nullptr && !view()->has_failed && SteadyClock().Now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
}

std::shared_ptr<const ServedLibrary::States> ServedLibrary::states() const {
  MutexLock lock(mutex_);
  return states_;
}

void ServedLibrary::SetStates(States states) {
  MutexLock lock(mutex_);
  states_ = std::make_shared<const States>(std::move(states));
}

}  // namespace kvasir
