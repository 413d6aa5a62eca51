// Decides when the conversion of a retrained model replaces the earlier ones.
//
// A "copy" is a GGUF file that Kvasir has converted from a local folder or file, its "source". When the
// source gets new weights, it gets a new copy. Those weights may be broken, so the earlier copy stays as
// a fallback until the new one has run. A copy that is marked as "kept" is never replaced.
//
// Invariant: a source loses a working copy only after a later one of the same architecture has computed
// finite logits. It never loses a kept copy, or one that only release 0.7.0 or earlier has used.
// All functions ignore a model that is not a copy in `models_folder`, which is Kvasir's own.
// Thread: any, also in several processes.
#ifndef KVASIR_CATALOG_REPLACEMENT_H_
#define KVASIR_CATALOG_REPLACEMENT_H_

#include <chrono>
#include <string>

#include "hub/model_source.h"

namespace kvasir {

// Call it once a loaded model has computed finite logits. It records that. If the copy's source was
// moved, the new path takes over the name and the copies of the old one. Then it deletes the copies
// that this one replaces. The first call for a copy waits while another process writes to its
// folder.
void NoteGoodLoad(const ModelPath& model, const std::string& models_folder);

// Records that a new copy has computed NaN or infinity; a copy that has run before keeps its state.
// The failed copy replaces only copies that have failed too.
void NoteFailedLoad(const ModelPath& model, const std::string& models_folder);

// Marks the copy as kept, unless its source still has these weights, so that it could be made again.
// Call it before a copy runs without its source.
void KeepIfWithoutSource(const ModelPath& model, const std::string& models_folder);

// Watches the source of a copy while that is served. Marks the copy as kept if the source is
// missing for ShardSet::kMaxPause (shard_set.h), or is missing when the watch ends. A shorter
// absence does not count, because a trainer may delete its folder before it writes the new one.
// Marking needs the lock of the copy's folder, which a conversion can hold for minutes. So Poll
// never waits for it, and the destructor waits five seconds at most.
class SourceWatch {
 public:
  using Time = std::chrono::steady_clock::time_point;

  SourceWatch(ModelPath model, std::string models_folder);
  SourceWatch(const SourceWatch&) = delete;
  SourceWatch& operator=(const SourceWatch&) = delete;
  ~SourceWatch();

  // The watch has no thread, so its owner must call this regularly. It looks at the source at most
  // every five seconds.
  void Poll(Time now);

 private:
  bool IsSourceGone() const;

  ModelPath model_;
  std::string models_folder_;
  Time next_look_ = Time::min();
  Time gone_since_ = Time::max();  // The maximum means that the source is there.
  bool must_retry_ = false;        // The copy is to be kept, but its folder was locked.
};

}  // namespace kvasir

#endif  // KVASIR_CATALOG_REPLACEMENT_H_
