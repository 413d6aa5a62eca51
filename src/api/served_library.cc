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
                                  TextCache kept) {
  return {.folder = prompt.folder,
          .excluded_paths = prompt.excluded_paths,
          .converted = std::move(kept),
          .max_part_tokens = std::min(kMaxPartTokens, model.context_tokens / 2),
          .count_tokens = std::bind_front(CountTextTokens, std::cref(model.text->tokenizer())),
          .edition = model.fingerprint,
          .log = [name = prompt.name](const std::string& line) {
            LogLine(fmt::format("warning: the library {} {}", name, line));
          }};
}

}  // namespace

ServedLibrary::ServedLibrary(const NamedPrompt& prompt, const ServedModel& model, TextCache kept)
    : library_(std::make_shared<Library>(LibraryOptionsOf(prompt, model, std::move(kept)))),
      turns_([library = library_] { return library->Turn(); }) {}

ServedLibrary::~ServedLibrary() {
  constexpr std::chrono::seconds kClosingTime{5};
  Stop();
  checker_.Detach();
  if (!library_->hangs()) closed_.wait_for(kClosingTime);
}

void ServedLibrary::Stop() {
  if (is_stopped_.exchange(true)) return;
  library_->Stop();
  const auto closed = std::make_shared<std::promise<void>>();
  closed_ = closed->get_future();
  turns_.Post([library = library_, closed] {
    library->Close();
    closed->set_value();
  });
  turns_.Detach();
}

void ServedLibrary::AwaitFirstScan(TimeUs deadline) const {
  while (view()->phase == LibraryView::Phase::kFirstScan && SteadyClock().Now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
}

void ServedLibrary::Check(std::vector<std::shared_ptr<const LibraryFile>> files,
                          std::function<void(std::shared_ptr<const LibraryFile>)> done) {
  checker_.Post([files = std::move(files), done = std::move(done)] {
    const auto changed = std::ranges::find_if_not(files, IsReadableAsListed, &LibraryFile::file);
    done(changed != files.end() ? *changed : nullptr);
  });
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
