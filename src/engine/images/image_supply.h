// ImageSupply: gets running choices the rows of their images: from memory, a store or the encoder.
//
// A choice runs only after the cache and the stores have given it their KV, so a unit whose KV is
// kept costs nothing here. Of the others, a choice holds those that its next steps reach. Choices
// under one root share a unit, so it is loaded or encoded once. The stores may take as long as the
// encoder would, and store_wait_us more.
//
// StepPlanner grants the encoder its time. It works on one unit at a time, and gives that up only if
// no choice holds it any more. Preempted choices keep their units.
//
// Thread: engine thread. A thread of its own fetches the pixels of each unit that is encoded.
#ifndef KVASIR_ENGINE_IMAGES_IMAGE_SUPPLY_H_
#define KVASIR_ENGINE_IMAGES_IMAGE_SUPPLY_H_

#include <cstdint>
#include <future>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/lru_cache.h"
#include "engine/images/choice_images.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/stores/stored_values.h"
#include "model/runner.h"
#include "model/vision/image_encoder.h"
#include "request/snapshot.h"

namespace kvasir {

class Scheduler;

class ImageSupply {
 public:
  // All references must outlive it.
  ImageSupply(ImageEncoder& encoder, const ModelRunner& runner, StoredValues& values,
              const KvCache& kv, const SchedulerOptions& options, const Clock& clock);

  // kInvalidArgument if steps could never compute the request's images. Thread: any.
  Status Check(const GenerateRequest& request) const;

  // Runs the encoder for about `budget_us`: on the unit that it has begun, or else on `unit`. False if
  // it waits for pixels; then call it again soon. REQUIRES: the unit is missing.
  bool Encode(const std::shared_ptr<UnitRows>& unit, double budget_us);
  // Updates the images of the running choices, and ends the requests for whose images there is no
  // memory. Returns whether the next plan can do something that the last one could not.
  bool Supply(Scheduler& scheduler);
  // Forgets the rows under a root, because a client clears it.
  void DropRoot(const BlockHash& root) {
    cache_.EraseFrom({root, {}}, [&](const auto& key) { return key.first == root; });
  }

  bool waits_for_pixels() const { return fetched_.valid(); }
  ImageCounters counters() const;

 private:
  struct Buffers {
    std::shared_ptr<const Image> pixels;
    std::shared_ptr<std::string> rows;
  };

  bool Supply(Choice& choice, Scheduler& scheduler);
  std::shared_ptr<UnitRows> Hold(const GenerateRequest& request, const PromptImage& image);
  void TakeLoaded(UnitRows& unit, const StoredValue& rows);
  void Keep(UnitRows& unit, const StoredValue& rows);
  bool TakePixels();
  void EndJob();
  size_t RowBytes(const UnitShape& shape) const;
  double EncoderUs(const UnitShape& shape) const;

  ImageEncoder& encoder_;
  const ModelRunner& runner_;
  StoredValues& values_;
  const KvCache& kv_;
  const SchedulerOptions options_;
  const Clock& clock_;
  struct Cached {
    StoredValue rows;
    ValueUsers users = ValueUsers::kOthers;  // When it was last offered to the stores.
  };
  LruCache<std::pair<BlockHash, BlockHash>, Cached> cache_;  // By root and name.
  std::vector<std::weak_ptr<UnitRows>> held_;
  ImageCounters counters_;
  bool answered_ = false;  // A store has answered since the last Supply.

  // The unit that is being encoded: first its pixels are fetched, then the job runs.
  std::weak_ptr<UnitRows> encoded_;
  std::future<Buffers> fetched_;
  Buffers buffers_;
  std::unique_ptr<ImageJob> job_;
  uint64_t done_macs_ = 0;
  // The encoder's rate, as sums in which older pieces fade.
  double recent_macs_;
  double recent_us_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_IMAGES_IMAGE_SUPPLY_H_
