#include "engine/loading/assembly.h"

#include <algorithm>
#include <fstream>
#include <string>
#include <utility>

#include "base/machine_share.h"

namespace kvasir {
namespace {

// Linux counts mapped files as available. But the cache must shrink before the weights are evicted.
uint64_t AvailableBeside(uint64_t file_weight_bytes) {
  const uint64_t available = AvailableMemoryBytes();
  if (file_weight_bytes == 0) return available;
  std::ifstream status("/proc/self/status");
  for (std::string word; status >> word && word != "RssFile:";) {
  }
  uint64_t mapped_kib = 0;  // It falls if the weights move into huge pages.
  status >> mapped_kib;
  return available - std::min({available, file_weight_bytes, mapped_kib * 1024});
}

}  // namespace

SchedulerOptions SchedulerFor(const ModelRunner& runner) {
  SchedulerOptions options;
  options.max_batch = runner.limits().max_sequences;
  options.max_batch_tokens = runner.limits().max_rows;
  options.max_logits_rows = runner.limits().max_logits_rows;
  const DeviceProfile device = runner.profile();
  options.max_queue = device.max_queue();
  options.step_target_us = device.paced_step_us();
  options.background_step_us = device.background_step_us();
  return options;
}

std::unique_ptr<Engine> AssembleEngine(LoadedModel& model, const MemoryPlan& plan,
                                       const SchedulerOptions& scheduler,
                                       std::vector<BlockStore*> stores,
                                       std::shared_ptr<BlockBuffers> buffers, const Clock& clock) {
  Engine::Options options;
  options.scheduler = scheduler;
  options.scheduler.max_batch_tokens = std::min(scheduler.max_batch_tokens, model.step_rows());
  options.scheduler.long_step_tokens = plan.long_step_rows;
  options.scheduler.scoring_rows = plan.scoring_rows;
  // Each step waits for the disk, so that a shorter one would end hardly sooner.
  if (plan.maps_experts) options.scheduler.long_step_us = kNever;
  options.cost = model.cost();
  options.has_head = model.text().vectors().has_head;
  options.team = &model.team();
  options.draft = model.DraftForEngine();
  options.encoder = model.image_encoder();
  options.stores = std::move(stores);
  options.buffers = std::move(buffers);
  if (plan.kv_is_default) {
    options.available_bytes = [bytes = plan.file_weight_bytes] { return AvailableBeside(bytes); };
  }
  options.reserve_bytes = plan.reserve_bytes;
  return std::make_unique<Engine>(options, model.runner(), model.kv(), model.text().tokenizer(),
                                  clock);
}

std::unique_ptr<Engine> AssembleBareEngine(const LoadedModel& model, ModelRunner& runner,
                                           KvCache& kv, const SchedulerOptions& scheduler,
                                           const Clock& clock) {
  Engine::Options options;
  options.scheduler = scheduler;
  options.cost = model.cost();
  return std::make_unique<Engine>(options, runner, kv, model.text().tokenizer(), clock);
}

}  // namespace kvasir
