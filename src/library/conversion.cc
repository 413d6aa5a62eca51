#include "library/conversion.h"

#include <atomic>
#include <chrono>
#include <thread>
#include <utility>

namespace kvasir {

// The thread shares it, so that it can be left behind.
struct Conversion::Run {
  std::atomic<bool> stops{false};
  std::optional<MadeDocument> result;
  std::atomic<bool> has_ended{false};  // Set after `result`.
};

Conversion::Conversion(std::shared_ptr<const DocumentMaker> maker,
                       std::shared_ptr<const LibraryFile> file, size_t hash_of_bytes, TimeUs now)
    : begun_at_(now), run_(std::make_shared<Run>()) {
  thread_.Post([run = run_, maker = std::move(maker), file = std::move(file), hash_of_bytes] {
    const StatusOr<std::string> bytes = ReadDocumentFile(file->file);
    if (bytes.ok() && HashOfFile(*bytes) == hash_of_bytes)
      run->result = maker->Convert(file->file.name, *bytes, file->document, run->stops);
    run->has_ended.store(true);
  });
}

Conversion::~Conversion() {
  constexpr TimeUs kEndingUs = 500'000;
  run_->stops.store(true);
  // At a stop, the process must not end before its converter and that one's files are gone.
  const TimeUs deadline = SteadyClock().Now() + kEndingUs;
  while (!has_ended() && SteadyClock().Now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  if (!has_ended()) thread_.Detach();
}

bool Conversion::has_ended() const { return run_->has_ended.load(); }

std::optional<MadeDocument> Conversion::result() const { return run_->result; }

}  // namespace kvasir
