// ServedLibrary: a named prompt's Library, with one thread for its turns and one for the checks of
// requests. Neither is awaited, because the folder's disk may hang.
// Thread: any.
#ifndef KVASIR_API_SERVED_LIBRARY_H_
#define KVASIR_API_SERVED_LIBRARY_H_

#include <atomic>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "api/served_model.h"
#include "base/mutex.h"
#include "door/named_prompts.h"
#include "io/job_thread.h"
#include "library/library.h"
#include "library/text_cache.h"

namespace kvasir {

class ServedLibrary {
 public:
  // By the document's name. One that is missing waits for its prefill.
  using States = std::map<std::string, PromptStatus::State>;

  // REQUIRES: `model` is a decoder, whose tokenizer lives until Stop.
  ServedLibrary(const NamedPrompt& prompt, const ServedModel& model, TextCache kept);
  // Gives the library a few seconds to save its index.
  ~ServedLibrary();

  // Ends the turns. The checks go on, for the requests that a drain still answers.
  void Stop();
  // Returns when the first scan has ended, or at that time of the steady clock.
  void AwaitFirstScan(TimeUs deadline) const;

  // Calls `done` on another thread, with the first of the files that is not IsReadableAsListed, or null.
  void Check(std::vector<std::shared_ptr<const LibraryFile>> files,
             std::function<void(std::shared_ptr<const LibraryFile>)> done);
  bool checks_hang() const { return checker_.busy_us() >= LibraryFolder::kPatienceUs; }
  std::vector<std::string> Troubles() const { return library_->Troubles(checks_hang()); }

  const std::shared_ptr<Library>& library() const { return library_; }
  std::shared_ptr<const LibraryView> view() const { return library_->view(); }
  std::shared_ptr<const States> states() const KV_EXCLUDES(mutex_);
  void SetStates(States states) KV_EXCLUDES(mutex_);

 private:
  const std::shared_ptr<Library> library_;
  JobThread turns_;
  JobThread checker_;
  std::atomic<bool> is_stopped_{false};
  std::future<void> closed_;  // From Stop on.
  mutable Mutex mutex_;
  std::shared_ptr<const States> states_ KV_GUARDED_BY(mutex_) = std::make_shared<States>();
};

}  // namespace kvasir

#endif  // KVASIR_API_SERVED_LIBRARY_H_
