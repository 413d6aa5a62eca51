// GET /v1/kv; POST /v1/kv/find, /v1/kv/pin, /v1/kv/unpin, /v1/kv/clear: show what is cached for an
// API key and where, and keep or drop it.
#include <algorithm>
#include <chrono>
#include <functional>
#include <memory>
#include <nlohmann/json.hpp>
#include <span>
#include <utility>
#include <vector>

#include "api/cache/kv_clear_reply.h"
#include "api/cache/owned_roots.h"
#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "api/prompt/make_prompt.h"
#include "api/prompt/shared_start.h"
#include "api/retired.h"
#include "base/counted.h"
#include "base/json.h"
#include "door/adapter_clears.h"
#include "engine/engine.h"
#include "io/log.h"
#include "protocol/cache/kv_schema.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// An answer comes between two steps; a step of seconds is not normal.
constexpr std::chrono::milliseconds kAnswerTime{10'000};
// For the tokens between two checkpoints, and the wait in the queue.
constexpr std::chrono::milliseconds kPinComputeTime{600'000};
// Limits for one turn on the engine thread, so that a step never waits long for it.
constexpr uint32_t kPageEntries = 64;
constexpr uint32_t kClearBlocks = 64;
constexpr TimeUs kStopTransfersUs = 10'000;
constexpr uint32_t kMaxShownTokens = 4096;  // In one entry.

// One request on its way to the engine and back. Used on the exchange's strand only.
struct Pending : ApiCall {
  explicit Pending(const ApiCall& call) : ApiCall(call) {}

  bool over = false;  // The question that was asked last has got its answer, or an error.
  std::shared_ptr<TokenStream> stream;  // While a prompt is computed for a pin.

  void Fail(const ApiError& error) {
    if (std::exchange(over, true)) return;
    ApiCall::Fail(error);
  }
};

// Works on the cache, on the engine thread; false: there is more to do in a later turn.
using Work = std::function<bool(KvCache& cache, TimeUs now)>;
// Makes the reply from what Work found, on the exchange's strand, or says why there is none.
using Formatter = std::function<std::optional<ApiError>(Json* reply)>;

// Runs `work`, and then `then` on the exchange's strand, unless the client has got an error.
void AskThen(const std::shared_ptr<Pending>& pending, Work work, std::function<void()> then) {
  pending->exchange->OnDeadline(kAnswerTime, [weak = std::weak_ptr<Pending>(pending)] {
    if (const auto alive = weak.lock()) alive->Fail(TimedOut());
  });
  const TimeUs deadline =
      pending->model->clock->Now() + std::chrono::microseconds(kAnswerTime).count();
  const Status asked = pending->model->engine->Ask(
      [pending, deadline, work = std::move(work), then = std::move(then)](
          const StatusOr<KvCache*>& cache, TimeUs now) {
        if (now >= deadline) return true;  // The client has been told.
        if (cache.ok() && !work(**cache, now)) return false;
        pending->exchange->Post([pending, then, status = cache.status()] {
          if (!status.ok()) pending->Fail(ErrorFromStatus(status));
          if (!std::exchange(pending->over, true)) then();
        });
        return true;
      });
  if (!asked.ok()) pending->Fail(ErrorFromStatus(asked));
}

void Ask(const std::shared_ptr<Pending>& pending, Work work, Formatter format) {
  AskThen(pending, std::move(work), [pending, format = std::move(format)] {
    Json json;
    const std::optional<ApiError> error = format(&json);
    error.has_value() ? pending->ApiCall::Fail(*error) : pending->Reply(DumpJson(json));
  });
}

// The roots under which all blocks are cached that a request may see.
struct VisibleRoots {
  BlockHash own;
  std::optional<BlockHash> group;
};

VisibleRoots RootsFor(const Pending& pending, const std::string& cache_salt) {
  const RootOfSalt& root = pending.model->root;
  VisibleRoots roots = {root(pending.service.SaltOf(pending.tenant, cache_salt)), std::nullopt};
  if (pending.group.Covers(cache_salt)) roots.group = root(pending.group.salt);
  return roots;
}

// The prompt that a request names. A text is cut to the longest context.
std::optional<ApiError> NamedPrompt(const Pending& pending, KvPrefixRequest& request, Prompt* out) {
  const ServedModel& model = *pending.model;
  const StopCheck stop = pending.stop_check();
  StatusOr<std::vector<TokenId>> tokens = std::vector<TokenId>();
  if (request.chat.has_value()) {
    request.chat->chat.stop = stop;
    RenderedChat chat;
    if (auto error =
            MakePrompt(pending, *request.chat, PromptUse::kLookUp, request.cache_salt, &chat)) {
      return error;
    }
    if (chat.too_many_tokens.has_value())
      return model.TooLong(*chat.too_many_tokens, 0, "messages");
    if (pending.group.Covers(request.cache_salt))
      ShareWithGroup(model, model.root(pending.group.salt), *request.chat, &chat.prompt);
    out->group = chat.prompt.group;
    tokens = std::move(chat.prompt.tokens);
    out->images = std::move(chat.prompt.images);
  } else if (std::optional<ApiError> too_large = pending.CheckBodyBytes(0)) {
    return too_large;
  } else if (request.prompt.has_value() && !request.prompt->is_tokens) {
    const std::optional<ApiError> error = CheckTextLength(model, request.prompt->text, 1, "prompt");
    if (error.has_value()) return error;
    EncodeOptions options;
    options.parse_special = request.parse_special;
    options.add_bos = request.add_special;
    tokens = model.text->tokenizer().Encode(request.prompt->text, options, stop);
  } else if (request.prompt.has_value()) {
    tokens = std::move(request.prompt->tokens);
  }
  if (!tokens.ok()) return ErrorFromStatus(tokens.status());
  if (tokens->empty() && !request.hash.has_value())
    return BadField("prompt", "The prompt is empty");
  tokens->resize(std::min<size_t>(tokens->size(), model.context_tokens));
  tokens->shrink_to_fit();  // The tokens wait for the engine.
  out->tokens = *std::move(tokens);
  return std::nullopt;
}

ApiError Refused(int status, const char* code, std::string message) {
  ApiError error;
  error.status = status;
  error.code = code;
  error.message = std::move(message);
  return error;
}

Json UsageJson(const KvUsage& usage) {
  Json json;
  json["total_bytes"] = usage.total;
  json["reserved_bytes"] = usage.reserved;
  json["used_bytes"] = usage.used;
  json["wasted_bytes"] = usage.wasted();
  json["idle_bytes"] = usage.evictable;
  json["pinned_bytes"] = usage.pinned;
  json["largest_free_bytes"] = LargestFreeBytes(usage);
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
  const KvPage page = cache.listing().List(roots.own, *list->next,
                                           std::span(list->entries).subspan(before), roots.group);
  list->entries.resize(before + page.count);
  list->next = page.next;
  for (size_t i = before; with_tokens && i < list->entries.size(); ++i) {
    std::vector<TokenId>& tokens = list->tokens.emplace_back();
    tokens.resize(std::min(list->entries[i].tokens, kMaxShownTokens));
    tokens.resize(cache.listing().Tokens(roots.own, list->entries[i].hash, tokens));
  }
  return !page.next.has_value() || list->entries.size() >= limit;
}

Json EntryJson(const Pending& pending, const Listing& list, size_t index) {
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
  if (entry.in_group) json["group"] = true;
  if (index < list.tokens.size() && !entry.in_group) {
    json["text"] =
        RepairUtf8(pending.model->text->tokenizer().Decode(list.tokens[index], {.special = true}));
  }
  return json;
}

Json ListJson(const Pending& pending, const Listing& list) {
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

// Why a pin was refused. `owner` is "key" or "group".
std::optional<ApiError> PinError(const KvPin& pin, std::string_view owner) {
  switch (pin.outcome) {
    case KvPinOutcome::kPinned:
      return std::nullopt;
    case KvPinOutcome::kNotCached:
      return Refused(404, "not_cached",
                     "This prompt is not cached; send a request with it first, then pin it");
    case KvPinOutcome::kOverLimit:
      if (pin.of_states) {
        return Refused(409, "pin_limit",
                       fmt::format("All pins of a {} can keep at most {} of the recurrent layers; "
                                   "{}give the server more --kv-memory",
                                   owner, Counted(pin.limit, "state"),
                                   pin.limit == 0 ? "" : "unpin another one first, or "));
      }
      if (pin.of_window) {
        return Refused(409, "pin_limit",
                       fmt::format("This prompt needs {} of the layers with a sliding window, and "
                                   "all pins of a {} can keep at most {} of those together; {}give "
                                   "the server more --kv-memory",
                                   Counted(pin.blocks, "block"), owner, pin.limit,
                                   pin.blocks > pin.limit ? "" : "unpin another one first, or "));
      }
      if (pin.blocks > pin.limit) {
        return Refused(409, "pin_limit",
                       fmt::format("This prompt has {}, and all pins of a {} can keep at most {} "
                                   "together; pin a shorter one, or give the server more "
                                   "--kv-memory",
                                   Counted(pin.blocks, "block"), owner, pin.limit));
      }
      return Refused(409, "pin_limit",
                     fmt::format("All pins of a {} can keep at most {} together, and this prompt "
                                 "has {}; unpin another one first",
                                 owner, Counted(pin.limit, "block"), pin.blocks));
    case KvPinOutcome::kTooMany:
      break;
  }
  return Refused(409, "too_many_pins", "You have too many pins already; unpin one first");
}

// What pin and unpin ask for: a block by its name, or a prompt.
struct Wanted {
  VisibleRoots visible;
  BlockHash root{};  // One of those. For a `hash`, it is known only after Locate.
  std::optional<BlockHash> hash;
  Prompt content;
  std::vector<KvMark> marks;
  std::vector<BlockHash> names;

  KvPrompt prompt() const { return {root, content.tokens, names, {}, marks}; }
  bool is_in_group() const { return root == visible.group; }
  // A block's name does not tell under which root it lies. Another member's block is not found,
  // since a pin would keep it through that member's clear. On the engine thread.
  void Locate(const KvCache& cache) {
    if (!hash.has_value() || !visible.group.has_value()) return;
    const std::optional<KvMark> member = cache.listing().MemberOf(*visible.group, *hash);
    const bool is_found = member.has_value() ? member->name == visible.own
                                             : cache.FindBlock(*visible.group, *hash).has_value();
    root = is_found ? *visible.group : visible.own;
  }
};

// Any member may end a pin of its group, also by the name that its list shows.
bool UnpinByName(KvPins& pins, const VisibleRoots& roots, const BlockHash& name) {
  if (pins.Unpin(roots.own, name)) return true;
  for (const KvPinEntry& pin : pins.List()) {
    if (pin.root == roots.group && (pin.hash == name || VeiledName(pin.hash) == name))
      return pins.Unpin(pin.root, pin.hash);
  }
  return false;
}

// nullptr, having replied, if the request is wrong.
std::shared_ptr<Wanted> ReadWanted(Pending& pending, KvPrefixRequest* request) {
  auto wanted = std::make_shared<Wanted>();
  std::optional<ApiError> error =
      ParseKvPrefixRequest(pending.exchange->TakeBody(), pending.schema_context(), request);
  if (!error.has_value()) error = pending.service.CheckModelName(request->model);
  if (!error.has_value()) error = NamedPrompt(pending, *request, &wanted->content);
  if (error.has_value()) {
    pending.Fail(*error);
    return nullptr;
  }
  wanted->visible = RootsFor(pending, request->cache_salt);
  wanted->hash = request->hash;
  wanted->content.adapter = pending.adapter.For(wanted->content.tokens);
  KvChain chain = ChainOf(wanted->visible.own, wanted->content);
  wanted->root = chain.root;
  wanted->marks = std::move(chain.marks);
  wanted->names =
      HashBlocks(wanted->root, wanted->content.tokens, pending.model->block_tokens, wanted->marks);
  return wanted;
}

// The root and the prompt of a request that leads to the wanted blocks.
GenerateRequest RequestForBlocks(const KvCache& cache, const Wanted& wanted) {
  GenerateRequest request;
  request.root = wanted.visible.own;
  Prompt& prompt = request.prompt = wanted.content;
  if (!wanted.hash.has_value()) return request;
  prompt.tokens = cache.listing().Prefix(wanted.root, *wanted.hash);
  if (!wanted.is_in_group()) return request;
  const std::optional<KvMark> mark = cache.listing().MemberOf(wanted.root, *wanted.hash);
  prompt.group = {wanted.root,
                  mark.has_value() ? mark->offset : static_cast<uint32_t>(prompt.tokens.size())};
  return request;
}

// A request that leaves a checkpoint at the end of what a pin will keep. It has no tokens if a
// checkpoint is near enough.
GenerateRequest RequestForMissingState(const KvCache& cache, const Wanted& wanted) {
  GenerateRequest request = RequestForBlocks(cache, wanted);
  Prompt& missing = request.prompt;
  std::vector<TokenId>& tokens = missing.tokens;
  const uint32_t block_tokens = cache.layout().block_tokens;
  const KvChain chain = ChainOf(request.root, missing);
  const std::vector<BlockHash> names =
      wanted.hash.has_value() ? HashBlocks(chain.root, tokens, block_tokens, chain.marks)
                              : wanted.names;
  const KvPrompt prompt{chain.root, tokens, names, {}, chain.marks};
  const uint32_t cached = cache.MatchKvTokens(prompt);
  const uint32_t hit = cache.MatchTokens(prompt);
  if (cached < hit + (hit == 0 ? 1 : 2) * block_tokens) return {};
  std::erase_if(missing.images, [&](const PromptImage& image) { return image.offset > cached; });
  tokens.resize(std::max(cached + 1, missing.images.empty() ? 0 : missing.images.back().end()));
  return request;
}

// Has the engine read a prompt, and then runs `then` on the exchange's strand.
void ComputeThen(const std::shared_ptr<Pending>& pending, GenerateRequest request,
                 std::function<void()> then) {
  request.output = Output::kCache;
  request.generation = pending->generation;
  request.tenant = pending->tenant;
  request.deadline =
      pending->model->clock->Now() + std::chrono::microseconds(kPinComputeTime).count();
  pending->exchange->OnDeadline(kPinComputeTime, [weak = std::weak_ptr<Pending>(pending)] {
    if (const auto alive = weak.lock()) alive->Fail(TimedOut());
  });
  const auto listen = [pending, then = std::move(then)] {
    if (pending->stream == nullptr) return;
    const TokenStream::Batch news = pending->stream->Take();
    if (!news.rejected.has_value() && !news.end.has_value()) return;
    pending->stream.reset();  // Its waker refers to `pending`.
    if (news.rejected.has_value()) return pending->Fail(ErrorFromStatus(*news.rejected));
    if (!pending->over) then();
  };
  pending->over = false;
  const StatusOr<Engine::Submitted> submitted = pending->model->engine->Submit(
      std::move(request), [pending, listen] { pending->exchange->Post(listen); });
  if (!submitted.ok()) return pending->Fail(ErrorFromStatus(submitted.status()));
  pending->stream = submitted->stream;
}

// Every chat shares the template's first tokens, so the pin of an uncached one succeeds with those.
void WarnOfShortPin(const KvPin& pin, size_t prompt_tokens) {
  if (2 * size_t{pin.tokens} >= prompt_tokens) return;
  LogLine(fmt::format(
      "warning: the pin {} keeps only {} of its prompt's {} tokens, because the rest is not cached "
      "in memory; send a request with this prompt first, then pin it again",
      ToHex(pin.hash), pin.tokens, prompt_tokens));
}

void MakePin(const std::shared_ptr<Pending>& pending, const std::shared_ptr<Wanted>& wanted,
             TimeUs ttl) {
  pending->over = false;
  struct Made {
    KvPin pin;
    TimeUs now = 0;
    KvStrategy strategy{};
  };
  auto made = std::make_shared<Made>();
  const uint32_t owners =
      static_cast<uint32_t>(std::max<size_t>(1, pending->service.keys().owner_count()));
  Ask(
      pending,
      [wanted, made, owners, key = pending->tenant, group = pending->group.pin_owner, ttl](
          KvCache& cache, TimeUs now) {
        wanted->Locate(cache);
        const uint32_t owner = wanted->is_in_group() ? group : key;
        const KvPinTerms terms{now + ttl, owner, owners};
        made->now = now;
        made->strategy = cache.strategy();
        made->pin = wanted->hash.has_value() ? cache.pins().Pin(wanted->root, *wanted->hash, terms)
                                             : cache.pins().Pin(wanted->prompt(), terms);
        return true;
      },
      [pending, wanted, made, ttl](Json* reply) {
        const KvPin& pin = made->pin;
        if (!FindsBlocksOfOthers(made->strategy)) {
          return std::optional<ApiError>(Refused(
              400, "unsupported",
              fmt::format("With --kv-strategy {} no request reuses the KV of another, so there is "
                          "nothing to pin; use shared or paged",
                          KvStrategyName(made->strategy))));
        }
        const char* const owner = wanted->is_in_group() ? "group" : "key";
        if (std::optional<ApiError> error = PinError(pin, owner)) return error;
        *reply = {{"object", "kv.pin"},
                  {"hash", ToHex(pin.hash)},
                  {"tokens", pin.tokens},
                  {"blocks", pin.blocks}};
        if (!wanted->hash.has_value()) {
          (*reply)["prompt_tokens"] = wanted->content.tokens.size();
          WarnOfShortPin(pin, wanted->content.tokens.size());
        }
        (*reply)["expires_at"] = pending->service.UnixTimeOf(made->now + ttl, made->now);
        (*reply)["ttl_s"] = static_cast<double>(ttl) / 1e6;
        return std::optional<ApiError>();
      });
}

std::optional<ApiError> CheckClearedModel(const ApiService& service, const std::string& model) {
  const std::string* const name = service.FindName(model);
  if (name == nullptr) return std::nullopt;
  Json entries = Json::array();
  for (const NamedAdapter& adapter : service.options().adapters) {
    if (adapter.name != *name) continue;
    entries.push_back(adapter.EntryFrom({{"id", service.options().served_names.front()}}));
  }
  return RefuseClearOfAdapter(entries, *name);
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

}  // namespace

void HandleKvList(const ApiCall& call) {
  const auto pending = std::make_shared<Pending>(call);
  KvListRequest request;
  const std::optional<ApiError> error =
      ParseKvListRequest(pending->exchange->request().query, &request);
  if (error.has_value()) return pending->Fail(*error);
  auto list = std::make_shared<Listing>();
  list->next = KvCursor{request.cursor};
  const bool with_tokens = call.service.options().kv_show_text;
  Ask(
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
  const auto pending = std::make_shared<Pending>(call);
  KvPrefixRequest request;
  const std::shared_ptr<Wanted> wanted = ReadWanted(*pending, &request);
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
  Ask(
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

void HandleKvPin(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleKvPin)) return;
  const auto pending = std::make_shared<Pending>(call);
  KvPrefixRequest request;
  const std::shared_ptr<Wanted> wanted = ReadWanted(*pending, &request);
  if (wanted == nullptr) return;
  const auto pin = [pending, wanted, ttl = request.ttl_us] { MakePin(pending, wanted, ttl); };
  if (!call.model->engine->has_states()) return pin();
  pending->generation = NoteUseOfRoot(call, request.cache_salt);
  if (wanted->visible.group.has_value()) pending->generation = NoteUseOfGroup(call);
  auto missing = std::make_shared<GenerateRequest>();
  AskThen(
      pending,
      [wanted, missing](const KvCache& cache, TimeUs) {
        wanted->Locate(cache);
        *missing = RequestForMissingState(cache, *wanted);
        return true;
      },
      [pending, missing, pin] {
        missing->prompt.tokens.empty() ? pin() : ComputeThen(pending, std::move(*missing), pin);
      });
}

void HandleKvUnpin(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleKvUnpin)) return;
  const auto pending = std::make_shared<Pending>(call);
  KvPrefixRequest request;
  const std::shared_ptr<Wanted> wanted = ReadWanted(*pending, &request);
  if (wanted == nullptr) return;
  auto unpinned = std::make_shared<std::optional<BlockHash>>();
  Ask(
      pending,
      [wanted, unpinned](KvCache& cache, TimeUs) {
        if (!wanted->hash.has_value()) {
          *unpinned = cache.pins().Unpin(wanted->prompt());
        } else if (UnpinByName(cache.pins(), wanted->visible, *wanted->hash)) {
          *unpinned = wanted->hash;
        }
        return true;
      },
      [unpinned](Json* reply) -> std::optional<ApiError> {
        if (!unpinned->has_value()) return Refused(404, "not_pinned", "There is no such pin");
        *reply = {{"object", "kv.unpin"}, {"hash", ToHex(**unpinned)}};
        return std::nullopt;
      });
}

void HandleKvClear(const ApiCall& call) {
  const auto pending = std::make_shared<Pending>(call);
  KvClearRequest request;
  std::optional<ApiError> error =
      ParseKvClearRequest(call.request().body, call.request().query, &request);
  if (!error.has_value()) error = CheckClearedModel(call.service, request.model);
  if (error.has_value()) return pending->Fail(*error);
  call.service.abandoned().Clear(call.ScopesOf(request.cache_salt), request.all_salts);
  const auto clearing = std::make_shared<KvClearing>();
  const std::string& name = call.service.options().served_names.front();
  clearing->order =
      ClearOrderOf(ResponsesOf(call), call.group, request, request.model.empty() ? "" : name);
  const auto reply = [clearing, pending](const Json& not_reached) {
    ReplyWhenDropped(*pending, clearing, not_reached);
  };
  if (call.model->engine == nullptr) {
    clearing->erasure.emplace(call.model->unused_stores, clearing->order.Owners(),
                              clearing->order.OldRoots({}), kMaxDropWaitUs);
    return ResponsesOf(*pending).Clear(request, reply);
  }
  // So the stores know whose turn this clear takes.
  if (!request.all_salts) NoteUseOfRoot(call, request.cache_salt);
  if (!request.all_salts && !clearing->order.group_salt.empty()) NoteUseOfGroup(call);
  const auto roots =
      std::make_shared<const std::vector<BlockHash>>(RootsToClear(*call.model, clearing->order));
  AskThen(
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
      [clearing, roots, pending, request, reply] {
        const ServedModel& model = *pending->model;
        std::vector<BlockStore*> stores = model.engine->stores();
        stores.insert(stores.end(), model.unused_stores.begin(), model.unused_stores.end());
        clearing->erasure.emplace(stores, *roots, clearing->order.OldRoots(model.other_kv_types),
                                  kMaxDropWaitUs);
        ResponsesOf(*pending).Clear(request, reply);
      });
}

}  // namespace kvasir
