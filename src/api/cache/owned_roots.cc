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

}  // namespace

ClearGeneration NoteUseOfRoot(const ApiCall& call, const BlockHash& root) {
  const ServedModel& model = *call.model;
  if (model.engine == nullptr) return {};
  const std::string& name = call.service.options().served_names.front();
  const std::string salt = SaltOfClient(call.service.keys(), call.tenant, call.request());
  if (const auto forgotten = model.owners->AddClient(root, salt, name, model.root, call.tenant)) {
    RemoveFromMemory(*model.engine, *forgotten);
  }
  return call.generation.is_noted() ? call.generation : model.engine->NoteGeneration(root);
}

KvClearOrder ClearOrderOf(const ResponseCall& call, const KvClearRequest& request,
                          const std::string& model) {
  if (!request.all_salts) return {call.keys.SaltOf(call.tenant, request.cache_salt)};
  return {SaltOfClient(call.keys, call.tenant, call.request()), /*all_salts=*/true, model};
}

std::vector<BlockHash> RootsToClear(const ServedModel& model, const KvClearOrder& order) {
  std::vector<BlockHash> roots = order.Roots(model.root);
  if (order.all_salts) {
    for (const BlockHash& root : model.owners->RootsOf(OwnerInModel(order.salt, order.model))) {
      roots.push_back(root);
    }
  }
  std::ranges::sort(roots);
  roots.erase(std::unique(roots.begin(), roots.end()), roots.end());
  return roots;
}

}  // namespace kvasir
