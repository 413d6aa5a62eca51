#include "api/cache/owned_roots.h"

#include <algorithm>
#include <optional>

#include "api/handlers.h"
#include "engine/engine.h"

namespace kvasir {
namespace {

// A router sends the client's id as the salt of requests that have none.
std::string SaltOfClient(const ApiKeys& keys, uint32_t tenant, const HttpRequest& request) {
  return keys.SaltOf(tenant, RouterClientOf(request).id);
}

void RemoveFromMemory(Engine& engine, const BlockHash& root) {
  constexpr uint32_t kBlocksInTurn = 64;
  for (BlockStore* store : engine.stores()) {
    if (store->kind() == BlockStore::Kind::kHost) store->DropRoot(root);
  }
  // An engine that refuses this is stopping, or so busy that it soon evicts its oldest blocks anyway.
  (void)engine.Ask([&engine, root, next = std::optional(KvCursor())](
                       const StatusOr<KvCache*>& cache, TimeUs now) mutable {
    if (!cache.ok()) return true;
    engine.StopTransfers(root, now);
    next = (*cache)->listing().Clear(root, *next, kBlocksInTurn).next;
    return !next.has_value();
  });
}

// `salt` is that of the client or group that owns the root.
ClearGeneration NoteOwnedRoot(const ApiCall& call, const BlockHash& root, const std::string& salt) {
  const ServedModel& model = *call.model;
  if (model.engine == nullptr) return {};
  const std::string& name = call.service.options().served_names.front();
  if (const auto forgotten = model.owners->AddClient(root, salt, name, model.root, call.tenant)) {
    RemoveFromMemory(*model.engine, *forgotten);
  }
  return call.generation.is_noted() ? call.generation : model.engine->NoteGeneration(root);
}

}  // namespace

ClearGeneration NoteUseOfRoot(const ApiCall& call, const BlockHash& root) {
  return NoteOwnedRoot(call, root, SaltOfClient(call.service.keys(), call.tenant, call.request()));
}

ClearGeneration NoteUseOfGroup(const ApiCall& call) {
  return NoteOwnedRoot(call, call.model->root(call.group.salt), call.group.salt);
}

// Stores cannot tell the blocks of one member from those of the others, so a clear takes all of them.
KvClearOrder ClearOrderOf(const ResponseCall& call, const CacheGroup& group,
                          const KvClearRequest& request, const std::string& model) {
  if (request.all_salts) {
    return {SaltOfClient(call.keys, call.tenant, call.request()), /*all_salts=*/true, model,
            group.salt};
  }
  return {.salt = call.keys.SaltOf(call.tenant, request.cache_salt),
          .group_salt = group.Covers(request.cache_salt) ? group.salt : ""};
}

std::vector<BlockHash> RootsToClear(const ServedModel& model, const KvClearOrder& order) {
  std::vector<BlockHash> roots = order.Roots(model.root);
  if (order.all_salts) {
    for (const std::string& salt : order.Salts()) {
      const std::vector<BlockHash> owned = model.owners->RootsOf(OwnerInModel(salt, order.model));
      roots.insert(roots.end(), owned.begin(), owned.end());
    }
  }
  std::ranges::sort(roots);
  roots.erase(std::unique(roots.begin(), roots.end()), roots.end());
  return roots;
}

}  // namespace kvasir
