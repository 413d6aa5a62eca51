// ServedLibrary: a named prompt's folder of documents, which it scans on a thread of its own.
// Thread: any.
#ifndef KVASIR_API_SERVED_LIBRARY_H_
#define KVASIR_API_SERVED_LIBRARY_H_

#include <atomic>
#include <map>
#include <memory>
#include <string>

#include "api/served_model.h"
#include "base/mutex.h"
#include "door/named_prompts.h"
#include "io/job_thread.h"
#include "library/library.h"

namespace kvasir {

class ServedLibrary {
 public:
  // By the document's name. One that is missing waits for its prefill.
  using States = std::map<std::string, PromptStatus::State>;

  // REQUIRES: `model` is a decoder, whose tokenizer lives until Stop.
  ServedLibrary(const NamedPrompt& prompt, const ServedModel& model, PromptFolder folder);
  ~ServedLibrary() { Stop(); }

  // It does not wait for the scan, whose disk may hang.
  void Stop();
  // Returns when the first scan has ended, or at that time of the steady clock.
  void AwaitFirstScan(TimeUs deadline) const;

  std::shared_ptr<const LibraryView> view() const { return library_->view(); }
  std::shared_ptr<const States> states() const KV_EXCLUDES(mutex_);
  void SetStates(States states) KV_EXCLUDES(mutex_);

 private:
  const std::shared_ptr<Library> library_;
  JobThread scanner_;
  std::atomic<bool> is_stopped_{false};
  mutable Mutex mutex_;
  std::shared_ptr<const States> states_ KV_GUARDED_BY(mutex_) = std::make_shared<States>();
};

}  // namespace kvasir

#endif  // KVASIR_API_SERVED_LIBRARY_H_
