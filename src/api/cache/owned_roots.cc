#include "api/cache/owned_roots.h"

#include <algorithm>
#include <iterator>
#include <optional>

#include "api/handlers.h"
#include "engine/engine.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

// A router sends the client's id as the salt of requests that have none.
std::string SaltOfClient(const ApiKeys& keys, uint32_t tenant, const HttpRequest& request) {
  return keys.SaltOf(tenant, RouterClientOf(request).id);
}

void RemoveFromMemory(Engine& engine, const BlockHash& root) {
  constexpr uint32_t kBlocksInTurn = 64;
  const auto drop_in_host = [&engine, root] {
    for (BlockStore* store : engine.stores()) {
      if (store->kind() == BlockStore::Kind::kHost) store->DropRoot(root);
    }
  };
  drop_in_host();
  // An engine that refuses this is stopping, or so busy that it soon evicts its oldest blocks anyway.
  (void)engine.Ask([&engine, root, drop_in_host, next = std::optional(KvCursor())](
                       const StatusOr<KvCache*>& cache, TimeUs now) mutable {
    if (!cache.ok()) return true;
    engine.StopTransfers(root, now);
    drop_in_host();  // It gets the blocks that near their eviction.
    next = (*cache)->listing().Clear(root, *next, kBlocksInTurn).next;
    return !next.has_value();
  });
}

void NoteOwners(const ServedModel& model, const RootOwners::Origin& origin, uint32_t tenant) {
  if (const auto forgotten = model.owners->AddClient(origin, model.root, tenant))
    RemoveFromMemory(*model.engine, *forgotten);
}

void NoteOwners(const ApiCall& call, const std::string& salt, const std::string& client_salt) {
  NoteOwners(*call.model, {salt, client_salt, call.service.options().served_names.front()},
             call.tenant);
}

ClearGeneration GenerationOf(const ApiCall& call, const BlockHash& root) {
  return call.generation.is_noted() ? call.generation : call.model->engine->NoteGeneration(root);
}

}  // namespace

ClearGeneration NoteUseOfRoot(const ApiCall& call, const std::string& cache_salt) {
  if (call.model->engine == nullptr) return {};
  const std::string salt = call.service.SaltOf(call.tenant, cache_salt);
  NoteOwners(call, salt, SaltOfClient(call.service.keys(), call.tenant, call.request()));
  return GenerationOf(call, call.model->root(salt));
}

ClearGeneration NoteUseOfKeyGroup(const ApiCall& call) {
  const ServedModel& model = *call.model;
  if (model.engine == nullptr) return {};
  NoteOwners(call, call.key_group.salt, call.key_group.salt);
  const BlockHash key_group = model.root(call.key_group.salt);
  const BlockHash member =
      model.root(call.service.SaltOf(call.tenant, call.key_group.unset_cache_salt));
  // The generation comes first, so that a clear which forgets this member also ends it.
  ClearGeneration generation = GenerationOf(call, key_group);
  if (model.owners->AddMember(key_group, member).has_value())
    RemoveFromMemory(*model.engine, key_group);
  return generation;
}

ClearGeneration NoteUseOfPrompt(const ApiService& service, const ServedModel& model,
                                const std::string& prompt) {
  const std::string salt = SaltOfPrompt(prompt);
  NoteOwners(model, {salt, salt, service.options().served_names.front()}, kPromptsOwner);
  return model.engine->NoteGeneration(model.root(salt));
}

ClearGeneration NoteUseOfRoots(const ApiCall& call, const std::string& cache_salt,
                               const Prompt& prompt) {
  ClearGeneration own = NoteUseOfRoot(call, cache_salt);
  if (!prompt.key_group.has_value()) return own;
  if (!prompt.key_group->is_named_prompt) return NoteUseOfKeyGroup(call);
  return own.With(NoteUseOfPrompt(call.service, *call.model, call.named_prompt->name));
}

// Stores cannot tell the blocks of one member from those of the others, so a clear takes all of them.
KvClearOrder ClearOrderOf(const ResponseCall& call, const KeyGroup& key_group,
                          const KvClearRequest& request, const std::string& model) {
  if (request.all_salts) {
    return {SaltOfClient(call.keys, call.tenant, call.request()), /*all_salts=*/true, model,
            key_group.salt};
  }
  return {.salt = call.keys.SaltOf(call.tenant, request.cache_salt),
          .model = model,
          .key_group_salt = key_group.Covers(request.cache_salt) ? key_group.salt : ""};
}

std::vector<BlockHash> RootsToClear(const ServedModel& model, const KvClearOrder& order) {
  std::vector<BlockHash> roots = order.Roots(model.root);
  // The first round finds the client's own roots, and the second the groups in which it has been.
  for (int round = 0; round < 2; ++round) {
    for (const BlockHash& owner : std::vector(roots))
      std::ranges::copy(model.owners->RootsOf(owner), std::back_inserter(roots));
  }
  std::ranges::sort(roots);
  roots.erase(std::unique(roots.begin(), roots.end()), roots.end());
  return roots;
}

}  // namespace kvasir
