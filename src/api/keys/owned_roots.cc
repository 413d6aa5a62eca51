#include "api/keys/owned_roots.h"

#include <optional>

#include "engine/engine.h"

namespace kvasir {
namespace {

// Stores keep notes under this name, so it must stay the same in all releases. No salt of a request
// begins with these letters.
std::string SaltOfOwner(const ApiCall& call, const std::string& client_id) {
  return "owner " + call.service.SaltOf(call.tenant, client_id);
}

BlockHash OwnerOfClient(const ApiCall& call, const std::string& client_id) {
  return call.model->root(SaltOfOwner(call, client_id));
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

void NoteUseOfSalt(const ApiCall& call, const std::string& cache_salt, const BlockHash& root) {
  // A router sends the client's id as the salt of requests that have none.
  const std::string client_id = RouterClientOf(call.request()).id;
  if (cache_salt == client_id || call.model->engine == nullptr) return;
  if (const auto forgotten =
          call.model->owners->Add(root, OwnerOfClient(call, client_id), call.tenant)) {
    RemoveFromMemory(*call.model->engine, *forgotten);
  }
}

std::vector<BlockHash> AllRootsOf(const ApiCall& call) {
  const std::string client_id = RouterClientOf(call.request()).id;
  const BlockHash owner = OwnerOfClient(call, client_id);
  std::vector<BlockHash> roots = call.model->owners->RootsOf(owner);
  roots.push_back(call.model->root(call.service.SaltOf(call.tenant, client_id)));
  roots.push_back(owner);
  return roots;
}

std::vector<std::string> SaltsToDrop(const ApiCall& call, const std::string& cache_salt,
                                     bool all_salts) {
  if (!all_salts) return {call.service.SaltOf(call.tenant, cache_salt)};
  const std::string client_id = RouterClientOf(call.request()).id;
  return {call.service.SaltOf(call.tenant, client_id), SaltOfOwner(call, client_id)};
}

}  // namespace kvasir
