#include "server/kv_eraser.h"

#include <unistd.h>

#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>

#include "base/json.h"
#include "engine/loaded_model.h"
#include "hub/source_digest.h"
#include "model/kv_memory.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

constexpr TimeUs kErasePatienceUs = 4'000'000;

Digest KeptDigest(const ModelSource& source) {
  DigestNote kept;
  if (::pread(kPinsFile, &kept, sizeof(kept), 0) != sizeof(kept) || !kept.HoldsFor(source)) {
    WorkerTeam team(1);
    kept = DigestNote::For(source, HashSource(source, team));
    [[maybe_unused]] const ssize_t written = ::pwrite(kPinsFile, &kept, sizeof(kept), 0);
  }
  return kept.digest;
}

void AwaitDrop(BlockStore& store, const BlockHash& root, TimeUs deadline) {
  while (!store.UnconfirmedDrops(root).empty() && SteadyClock().Now() < deadline) {
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
  for (const UnconfirmedDrop& drop : store.UnconfirmedDrops(root)) {
    ParentLink::SayMissed(
        DumpJson({{"store", store.kind() == BlockStore::Kind::kRemote ? "remote" : "disk"},
                  {"address", drop.address},
                  {"reason", drop.reason.empty() ? "it is still at work" : drop.reason},
                  {"will_retry", false}}));
  }
}

}  // namespace

Status EraseSavedKv(const ParentLink& link) {
  const ModelFlags& flags = link.config.model;
  StoreOpener stores(link.config.stores);
  KV_RETURN_IF_ERROR(stores.Prepare(flags.device, flags.strategy()));
  KV_ASSIGN_OR_RETURN(const auto source, ModelSource::Open(flags));
  if (IsTextEncoder(source->gguf())) return OkStatus();
  KV_ASSIGN_OR_RETURN(const ModelConfig config,
                      ReadModelConfig(source->gguf(), flags.context_tokens));
  KV_ASSIGN_OR_RETURN(const KvTypes types, flags.kv_types());
  const KvLayout layout = KvLayoutFor(config, LoadedModelOptions().block_tokens, types);
  KV_RETURN_IF_ERROR(layout.Validate());
  KV_RETURN_IF_ERROR(stores.CheckSizes(layout));
  const Digest digest = KeptDigest(*source);
  KV_ASSIGN_OR_RETURN(OpenedStores opened,
                      stores.Open(layout, nullptr, flags.kv_evict == "lfu", /*buffer_bytes=*/0));
  for (const std::string& salt : link.erased_salts) {
    for (const auto& store : opened.stores) store->DropRoot(KvRootOf(digest, config, layout, salt));
  }
  const TimeUs deadline = SteadyClock().Now() + kErasePatienceUs;
  for (const std::string& salt : link.erased_salts) {
    for (const auto& store : opened.stores)
      AwaitDrop(*store, KvRootOf(digest, config, layout, salt), deadline);
  }
  opened.Close();
  return OkStatus();
}

}  // namespace kvasir
