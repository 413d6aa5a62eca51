// POST /v1/kv/pin, /v1/kv/unpin: keep a cached prefix in memory, and release it.
#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>

#include "api/cache/kv_call.h"
#include "api/cache/owned_roots.h"
#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "base/counted.h"
#include "engine/engine.h"
#include "io/log.h"

namespace kvasir {
namespace {

// For the tokens between two checkpoints, and the wait in the queue.
constexpr std::chrono::milliseconds kPinComputeTime{600'000};

ApiError Refused(int status, const char* code, std::string message) {
  ApiError error;
  error.status = status;
  error.code = code;
  error.message = std::move(message);
  return error;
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

// A block's name does not tell under which root it lies. Another member's block is not found,
// since a pin would keep it through that member's clear. On the engine thread.
void LocateBlock(const KvCache& cache, WantedPrefix* wanted) {
  const std::optional<BlockHash>& hash = wanted->hash;
  const VisibleRoots& visible = wanted->visible;
  if (!hash.has_value()) return;
  wanted->root = cache.listing().RootInMemory(visible.own, *hash).value_or(visible.own);
  if (!visible.key_group.has_value()) return;
  const std::optional<KvMark> member = cache.listing().MemberOf(*visible.key_group, *hash);
  const bool is_found = member.has_value() ? member->name == visible.own
                                           : cache.FindBlock(*visible.key_group, *hash).has_value();
  if (is_found) wanted->root = *visible.key_group;
}

// Any member may end a pin of its group, also by the name that its list shows.
bool UnpinByName(KvPins& pins, const VisibleRoots& roots, const BlockHash& name) {
  if (pins.Unpin(roots.own, name)) return true;
  for (const KvPinEntry& pin : pins.List()) {
    if (pin.root == roots.key_group && (pin.hash == name || VeiledName(pin.hash) == name))
      return pins.Unpin(pin.root, pin.hash);
  }
  return false;
}

// The root and the prompt of a request that leads to the wanted blocks.
GenerateRequest RequestForBlocks(const KvCache& cache, const WantedPrefix& wanted) {
  GenerateRequest request;
  request.root = wanted.visible.own;
  Prompt& prompt = request.prompt = wanted.content;
  if (!wanted.hash.has_value()) return request;
  prompt.tokens = cache.listing().Prefix(wanted.root, *wanted.hash);
  if (!wanted.has_shared_start()) return request;
  const std::optional<KvMark> mark = cache.listing().MemberOf(wanted.root, *wanted.hash);
  prompt.key_group = {wanted.root,
                      mark.has_value() ? mark->offset : static_cast<uint32_t>(prompt.tokens.size()),
                      mark.has_value() && mark->follows_named_prompt};
  return request;
}

// A request that leaves a checkpoint at the end of what a pin will keep. It has no tokens if a
// checkpoint is near enough.
GenerateRequest RequestForMissingState(const KvCache& cache, const WantedPrefix& wanted) {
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
void ComputeThen(const std::shared_ptr<KvCall>& pending, GenerateRequest request,
                 std::function<void()> then) {
  request.output = Output::kCache;
  request.generation = pending->generation;
  request.tenant = pending->tenant;
  request.deadline =
      pending->model->clock->Now() + std::chrono::microseconds(kPinComputeTime).count();
  pending->exchange->OnDeadline(kPinComputeTime, [weak = std::weak_ptr<KvCall>(pending)] {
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

void MakePin(const std::shared_ptr<KvCall>& pending, const std::shared_ptr<WantedPrefix>& wanted,
             TimeUs ttl) {
  pending->over = false;
  struct Made {
    KvPin pin;
    TimeUs now = 0;
    KvStrategy strategy{};
  };
  auto made = std::make_shared<Made>();
  const KvPinTerms share = pending->service.keys().PinShareOf(pending->tenant);
  AskCache(
      pending,
      [wanted, made, terms = share, ttl](KvCache& cache, TimeUs now) mutable {
        LocateBlock(cache, wanted.get());
        terms.until = now + ttl;
        // Pins that share blocks have one owner, so no key is charged for those of another.
        if (wanted->has_shared_start() && wanted->root != wanted->visible.key_group)
          terms.owner = kPromptsOwner;
        made->now = now;
        made->strategy = cache.strategy();
        made->pin = wanted->hash.has_value() ? cache.pins().Pin(wanted->root, *wanted->hash, terms)
                                             : cache.pins().Pin(wanted->prompt(), terms);
        return true;
      },
      [pending, wanted, made, share, ttl](Json* reply) {
        const KvPin& pin = made->pin;
        if (!FindsBlocksOfOthers(made->strategy)) {
          return std::optional<ApiError>(Refused(
              400, "unsupported",
              fmt::format("With --kv-strategy {} no request reuses the KV of another, so there is "
                          "nothing to pin; use shared or paged",
                          KvStrategyName(made->strategy))));
        }
        const char* const owner = share.share_count > 1 ? "group" : "key";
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

}  // namespace

void HandleKvPin(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleKvPin)) return;
  const auto pending = std::make_shared<KvCall>(call);
  KvPrefixRequest request;
  const std::shared_ptr<WantedPrefix> wanted = ReadWanted(*pending, &request);
  if (wanted == nullptr) return;
  const auto pin = [pending, wanted, ttl = request.ttl_us] { MakePin(pending, wanted, ttl); };
  if (!call.model->engine->has_states()) return pin();
  pending->generation = NoteUseOfRoot(call, request.cache_salt);
  if (wanted->visible.key_group.has_value()) pending->generation = NoteUseOfKeyGroup(call);
  if (call.named_prompt != nullptr)
    pending->generation = pending->generation.With(
        NoteUseOfPrompt(call.service, *call.model, call.named_prompt->name));
  auto missing = std::make_shared<GenerateRequest>();
  AskCacheThen(
      pending,
      [wanted, missing](const KvCache& cache, TimeUs) {
        LocateBlock(cache, wanted.get());
        *missing = RequestForMissingState(cache, *wanted);
        return true;
      },
      [pending, missing, pin] {
        missing->prompt.tokens.empty() ? pin() : ComputeThen(pending, std::move(*missing), pin);
      });
}

void HandleKvUnpin(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleKvUnpin)) return;
  const auto pending = std::make_shared<KvCall>(call);
  KvPrefixRequest request;
  const std::shared_ptr<WantedPrefix> wanted = ReadWanted(*pending, &request);
  if (wanted == nullptr) return;
  auto unpinned = std::make_shared<std::optional<BlockHash>>();
  AskCache(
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

}  // namespace kvasir
