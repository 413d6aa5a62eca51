#include "server/kv_eraser.h"

#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>

#include "api/cache/kv_clear_reply.h"
#include "base/json.h"
#include "engine/loading/loaded_model.h"
#include "hub/source_digest.h"
#include "library/prompt_folder.h"
#include "model/kv_memory.h"
#include "server/model/large_biases.h"
#include "server/store_opener.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

constexpr TimeUs kErasePatienceUs = 4'000'000;
// Stores that etcd or DNS names join a little later, and bring their own pending clears.
constexpr TimeUs kFinishedCalmUs = 3'000'000;

Digest KeptDigest(const ModelSource& source) {
  CachedDigest kept;
  if (::pread(kPinsFile, &kept, sizeof(kept), 0) != sizeof(kept) || !kept.HoldsFor(source)) {
    WorkerTeam team(1);
    kept = CachedDigest::For(source, HashSource(source, team));
    [[maybe_unused]] const ssize_t written = ::pwrite(kPinsFile, &kept, sizeof(kept), 0);
  }
  return kept.digest;
}

}  // namespace

std::vector<RootOfSalt> RootsOfOtherKvTypes(const Digest& digest, const ModelConfig& config,
                                            const KvLayout& layout) {
  std::vector<RootOfSalt> roots;
  const auto shared_config = std::make_shared<const ModelConfig>(config);
  const auto add = [&](KvTypes types) {
    const KvLayout other = KvLayoutFor(config, layout.block_tokens, types);
    if (types == layout.types || !other.Validate().ok()) return;
    roots.emplace_back([digest, shared_config, other](const std::string& salt) {
      return KvRootOf(digest, *shared_config, other, salt);
    });
  };
  add({KvType::kR8, KvType::kR8});
  for (const KvType k : kMixableKvTypes) {
    for (const KvType v : kMixableKvTypes) add({k, v});
  }
  return roots;
}

namespace {

// Begins to erase. Without a decoder, it drops the owners alone.
StatusOr<KvErasure> BeginErasure(const ParentLink& link, std::span<BlockStore* const> stores) {
  const ModelFlags& flags = link.config.model;
  const KvClearOrder order = link.clear.value_or(KvClearOrder());
  KV_ASSIGN_OR_RETURN(const auto source, ModelSource::Open(flags));
  if (IsTextEncoder(source->gguf()))
    return KvErasure(stores, order.Owners(), order.OldRoots({}), kErasePatienceUs);
  KV_ASSIGN_OR_RETURN(const ModelConfig config,
                      ReadModelConfig(source->gguf(), flags.context_tokens));
  KV_ASSIGN_OR_RETURN(KvTypes types, flags.kv_types());
  types = SafeKvTypes(types, flags, *source);
  const KvLayout layout = KvLayoutFor(config, LoadedModelOptions().block_tokens, types);
  KV_RETURN_IF_ERROR(layout.Validate());
  const Digest digest = KeptDigest(*source);
  const RootOfSalt root = [&](const std::string& salt) {
    return KvRootOf(digest, config, layout, salt);
  };
  return KvErasure(stores, order.Roots(root),
                   order.OldRoots(RootsOfOtherKvTypes(digest, config, layout)), kErasePatienceUs);
}

}  // namespace

Status EraseSavedKv(const ParentLink& link) {
  const ModelFlags& flags = link.config.model;
  StoreOpener stores(link.config.stores);
  KV_RETURN_IF_ERROR(stores.Prepare(flags));
  if (!stores.disk_absence().empty()) {
    const UnconfirmedDrop drop = {stores.DiskDirectory(), stores.disk_absence(),
                                  /*will_retry=*/false};
    ParentLink::SayMissed(DumpJson(PlacesAsJson({{BlockStore::Kind::kDisk, drop}}).front()));
    stores.disk = "off";
  }
  if (link.clear.has_value() && !link.clear->prompt.empty()) {
    const PromptFolder folder(stores.DiskDirectory(), link.clear->prompt);
    if (const Status erased = folder.Erase(); !erased.ok())
      ParentLink::SayMissed(DumpJson(PlaceOfTexts(folder.path(), erased)));
  }
  KV_ASSIGN_OR_RETURN(OpenedStores opened, stores.OpenToErase());
  if (opened.stores.empty()) return OkStatus();
  KV_ASSIGN_OR_RETURN(KvErasure erasure, BeginErasure(link, opened.pointers()));
  while (!erasure.Poll(SteadyClock().Now())) {
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
  for (Json& place : PlacesAsJson(erasure.NotReached())) {
    // This process ends now, and the parent goes on with what is in files.
    if (CountPendingClears(opened.mark_folders) == 0) place["will_retry"] = false;
    ParentLink::SayMissed(DumpJson(place));
  }
  opened.Close();
  return OkStatus();
}

Status FinishClears(const ParentLink& link) {
  const ModelFlags& flags = link.config.model;
  StoreOpener stores(link.config.stores);
  KV_RETURN_IF_ERROR(stores.Prepare(flags));
  if (!stores.disk_absence().empty()) stores.disk = "off";  // Its marks return with it.
  KV_ASSIGN_OR_RETURN(OpenedStores opened, stores.OpenToErase());
  const auto is_busy = [](BlockStore* store) {
    StoreReplies none;
    store->Poll(&none);  // It takes a new map of the cluster.
    const bool may_grow = store->kind() == BlockStore::Kind::kRemote && store->address().empty();
    return may_grow || store->numbers().pending_drops > 0;
  };
  for (TimeUs busy_at = SteadyClock().Now(); SteadyClock().Now() < busy_at + kFinishedCalmUs;) {
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
    if (std::ranges::any_of(opened.pointers(), is_busy)) busy_at = SteadyClock().Now();
  }
  opened.Close();
  return OkStatus();
}

}  // namespace kvasir
