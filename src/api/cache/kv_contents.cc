// GET /v1/kv; POST /v1/kv/find, /v1/kv/clear: show what is cached for an API key and where, and erase it.
#include <algorithm>
#include <nlohmann/json.hpp>
#include <span>

#include "api/cache/kv_call.h"
#include "api/cache/kv_clear_reply.h"
#include "api/cache/owned_roots.h"
#include "api/cache/prompt_clear.h"
#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "door/clear_checks.h"
#include "engine/engine.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Limits for one turn on the engine thread, so that a step never waits long for it.
constexpr uint32_t kPageEntries = 64;
constexpr uint32_t kClearBlocks = 64;
constexpr TimeUs kStopTransfersUs = 10'000;
constexpr uint32_t kMaxShownTokens = 4096;  // In one entry.

Json UsageJson(const KvUsage& usage) {
  Json json;
  json["total_bytes"] = usage.total;
  json["reserved_bytes"] = usage.reserved;
  json["used_bytes"] = usage.used;
  json["wasted_bytes"] = usage.wasted();
  json["idle_bytes"] = usage.evictable;
  json["pinned_bytes"] = usage.pinned;
  return json;
}

// A list as far as it has come.
struct Listing {
  std::vector<KvCachedEntry> entries;
  std::vector<std::vector<TokenId>> tokens;  // By entry, if they are to be shown.
  std::optional<KvCursor> next;
  TimeUs now = 0;
};

// Adds a page; true if the list is complete.
bool ListPage(const KvCache& cache, const VisibleRoots& roots, uint32_t limit, bool with_tokens,
              Listing* list) {
  const size_t before = list->entries.size();
  list->entries.resize(before + std::min<size_t>(limit - before, kPageEntries));
  const KvPage page = cache.listing().List(
      roots.own, *list->next, std::span(list->entries).subspan(before), roots.key_group);
  list->entries.resize(before + page.count);
  list->next = page.next;
  for (size_t i = before; with_tokens && i < list->entries.size(); ++i) {
    std::vector<TokenId>& tokens = list->tokens.emplace_back();
    tokens.resize(std::min(list->entries[i].tokens, kMaxShownTokens));
    tokens.resize(cache.listing().Tokens(roots.own, list->entries[i].hash, tokens));
  }
  return !page.next.has_value() || list->entries.size() >= limit;
}

Json EntryJson(const KvCall& pending, const Listing& list, size_t index) {
  const KvCachedEntry& entry = list.entries[index];
  Json json;
  json["hash"] = ToHex(entry.hash);
  json["parent"] = ToHex(entry.parent);
  json["depth"] = entry.depth;
  json["tokens"] = entry.tokens;
  json["bytes"] = entry.bytes;
  if (pending.model->engine->has_states()) json["state"] = entry.has_state;
  json["uses"] = entry.uses;
  json["last_used_at"] = pending.service.UnixTimeOf(entry.last_use, list.now);
  json["idle_s"] = static_cast<double>(std::max<TimeUs>(0, list.now - entry.last_use)) / 1e6;
  json["in_use"] = entry.in_use;
  json["pinned"] = entry.pinned;
  if (entry.pinned_until != 0) {
    json["pin_expires_at"] = pending.service.UnixTimeOf(entry.pinned_until, list.now);
  }
  if (entry.in_key_group) json["group"] = true;
  if (index < list.tokens.size() && !entry.in_key_group) {
    json["text"] =
        RepairUtf8(pending.model->text->tokenizer().Decode(list.tokens[index], {.special = true}));
  }
  return json;
}

Json ListJson(const KvCall& pending, const Listing& list) {
  Json json;
  json["object"] = "list";
  json["data"] = Json::array();
  for (size_t i = 0; i < list.entries.size(); ++i)
    json["data"].push_back(EntryJson(pending, list, i));
  json["next_cursor"] = nullptr;
  if (list.next.has_value()) json["next_cursor"] = FormatKvCursor(list.next->at);
  json["usage"] = UsageJson(pending.model->engine->snapshot().kv_usage);
  return json;
}

std::optional<ApiError> CheckClearedModel(const ApiService& service, const std::string& model) {
  const std::string* const name = service.FindName(model);
  if (name == nullptr) return service.CheckKnownModel(model);
  Json entries = Json::array();
  for (const NamedAdapter& adapter : service.options().adapters) {
    if (adapter.name != *name) continue;
    entries.push_back(adapter.EntryFrom({{"id", service.options().served_names.front()}}));
  }
  return RefuseClearOfPart(entries, *name);
}

// Takes as many of `roots` as fit into the turn that began at `now`. True if none is left.
bool StopSomeTransfers(const ServedModel& model, std::span<const BlockHash>* roots,
                       bool is_last_pass, TimeUs now) {
  while (!roots->empty()) {
    if (is_last_pass) model.owners->ForgetMembers(roots->front());
    model.engine->StopTransfers(roots->front(), now);
    *roots = roots->subspan(1);
    if (model.clock->Now() >= now + kStopTransfersUs) break;
  }
  return roots->empty();
}

// Clears the memory, begins the erasure in the stores, and then calls `then`.
void ClearKv(const std::shared_ptr<KvCall>& pending, const std::shared_ptr<KvClearing>& clearing,
             std::function<void()> then) {
  if (pending->model->engine == nullptr) {
    clearing->erasure.emplace(pending->model->unused_stores, clearing->order.Owners(),
                              clearing->order.OldRoots({}), kMaxDropWaitUs);
    return then();
  }
  const auto roots = std::make_shared<const std::vector<BlockHash>>(
      RootsToClear(*pending->model, clearing->order));
  AskCacheThen(
      pending,
      [clearing, roots, pending, next = std::optional(KvCursor()), before = std::span(*roots),
       after = std::span(*roots)](KvCache& cache, TimeUs now) mutable {
        if (!StopSomeTransfers(*pending->model, &before, /*is_last_pass=*/false, now)) return false;
        if (next.has_value()) {
          const KvCleared page = cache.listing().Clear(*roots, *next, kClearBlocks);
          clearing->blocks += page.blocks;
          next = page.next;
        }
        return !next.has_value() &&
               StopSomeTransfers(*pending->model, &after, /*is_last_pass=*/true, now);
      },
      [clearing, roots, pending, then = std::move(then)] {
        const ServedModel& model = *pending->model;
        std::vector<BlockStore*> stores = model.engine->stores();
        stores.insert(stores.end(), model.unused_stores.begin(), model.unused_stores.end());
        clearing->erasure.emplace(stores, *roots, clearing->order.OldRoots(model.other_kv_types),
                                  kMaxDropWaitUs);
        then();
      });
}

// It erases no key's data.
void ClearPrompt(const std::shared_ptr<KvCall>& pending, const std::string& name,
                 const KvClearRequest& request) {
  ApiService& service = pending->service;
  const bool may_clear = MayClearPrompts(service.keys(), pending->tenant, pending->request());
  const NamedPrompts::Prompt prompt = service.prompts().Find(name);
  const bool is_visible =
      prompt != nullptr &&
      service.keys().PromptAccessOf(pending->tenant, pending->request()).Allows(prompt->key_group);
  // Such a key must not learn that the name exists.
  if (!may_clear && !is_visible)
    return pending->Fail(
        service.CheckKnownModel(request.model).value_or(ModelNotFound(Excerpt(request.model))));
  if (const auto error = CheckClearOfPrompt(name, service.prompts(), request, may_clear))
    return pending->Fail(*error);
  const auto clearing = std::make_shared<KvClearing>();
  BeginClearOfPrompt(*pending, name, clearing.get());
  ClearKv(pending, clearing,
          [pending, clearing] { ReplyWhenDropped(*pending, clearing, Json::array()); });
}

}  // namespace

void HandleKvList(const ApiCall& call) {
  const auto pending = std::make_shared<KvCall>(call);
  KvListRequest request;
  const std::optional<ApiError> error =
      ParseKvListRequest(pending->exchange->request().query, &request);
  if (error.has_value()) return pending->Fail(*error);
  auto list = std::make_shared<Listing>();
  list->next = KvCursor{request.cursor};
  const bool with_tokens = call.service.options().kv_show_text;
  AskCache(
      pending,
      [list, roots = RootsFor(*pending, request.cache_salt), limit = request.limit, with_tokens](
          const KvCache& cache, TimeUs now) {
        list->now = now;
        return ListPage(cache, roots, limit, with_tokens, list.get());
      },
      [pending, list](Json* reply) {
        *reply = ListJson(*pending, *list);
        return std::nullopt;
      });
}

void HandleKvFind(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleKvFind)) return;
  const auto pending = std::make_shared<KvCall>(call);
  KvPrefixRequest request;
  const std::shared_ptr<WantedPrefix> wanted = ReadWanted(*pending, &request);
  if (wanted == nullptr) return;
  if (wanted->hash.has_value()) {
    return pending->Fail(BadField("hash", "A 'hash' cannot be searched for; give the prompt"));
  }
  struct Found {
    std::shared_ptr<StoreSearch> search;
    uint32_t memory = 0;
    uint32_t kv_tokens = 0;
    StoredTokens stored;
  };
  auto found = std::make_shared<Found>();
  AskCache(
      pending,
      [wanted, found, stores = pending->model->engine->store_client(),
       cost = &pending->model->engine->cost()](const KvCache& cache, TimeUs now) {
        if (stores != nullptr) {
          if (found->search == nullptr)
            found->search = stores->Search(wanted->prompt(), *cost, now);
          const std::optional<StoredTokens> stored = stores->ResultOf(*found->search, now);
          if (!stored.has_value()) return false;
          found->stored = *stored;
        }
        found->memory = cache.MatchTokens(wanted->prompt());
        if (cache.layout().has_states()) found->kv_tokens = cache.MatchKvTokens(wanted->prompt());
        return true;
      },
      [pending, wanted, found](Json* reply) {
        *reply = {{"object", "kv.find"},
                  {"prompt_tokens", wanted->content.tokens.size()},
                  {"cached_tokens",
                   {{"memory", found->memory},
                    {"host", found->stored.host},
                    {"disk", found->stored.disk},
                    {"remote", found->stored.remote}}}};
        if (pending->model->engine->has_states()) {
          (*reply)["tokens_without_state"] = found->kv_tokens - found->memory;
        }
        return std::nullopt;
      });
}

void HandleKvClear(const ApiCall& sent) {
  const auto pending = std::make_shared<KvCall>(sent);
  ApiCall& call = *pending;
  KvClearRequest request;
  std::optional<ApiError> error =
      ParseKvClearRequest(call.request().body, call.request().query, &request);
  if (error.has_value()) return pending->Fail(*error);
  if (const std::optional<std::string> prompt = ClearedPrompt(call, request.model))
    return ClearPrompt(pending, *prompt, request);
  error = IsForPromptOnly(call.request()) ? ModelOrPromptNotFound(Excerpt(request.model))
                                          : CheckClearedModel(call.service, request.model);
  if (!error.has_value() && !request.key.empty()) {
    error = FindClearedKey(call.service.keys(), call.request(), request.key, &call.tenant);
    call.key_group = call.service.keys().KeyGroupOf(call.tenant, call.request());
  }
  if (error.has_value()) return pending->Fail(*error);
  call.service.abandoned().Clear(call.ScopesOf(request.cache_salt), request.all_salts);
  const auto clearing = std::make_shared<KvClearing>();
  clearing->key = request.key;
  clearing->key_works = call.service.keys().account(call.tenant).has_working_key;
  const std::string& name = call.service.options().served_names.front();
  clearing->order =
      ClearOrderOf(ResponsesOf(call), call.key_group, request, request.model.empty() ? "" : name);
  const auto reply = [clearing, pending](const Json& not_reached) {
    ReplyWhenDropped(*pending, clearing, not_reached);
  };
  // So the stores know whose turn this clear takes.
  if (!request.all_salts) NoteUseOfRoot(call, request.cache_salt);
  if (!request.all_salts && !clearing->order.key_group_salt.empty()) NoteUseOfKeyGroup(call);
  ClearKv(pending, clearing,
          [pending, request, reply] { ResponsesOf(*pending).Clear(request, reply); });
}

}  // namespace kvasir
