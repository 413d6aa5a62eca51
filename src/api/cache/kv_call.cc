#include "api/cache/kv_call.h"

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>

#include "api/prompt/make_prompt.h"
#include "api/prompt/shared_start.h"
#include "engine/engine.h"

namespace kvasir {
namespace {

// An answer comes between two steps; a step of seconds is not normal.
constexpr std::chrono::milliseconds kAnswerTime{10'000};

// The prompt that a request names. A text is cut to the longest context.
std::optional<ApiError> PromptOfRequest(const KvCall& pending, KvPrefixRequest& request,
                                        Prompt* out) {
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
    ShareStart(pending, request.cache_salt, *request.chat, &chat.prompt);
    out->key_group = chat.prompt.key_group;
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

}  // namespace

void AskCacheThen(const std::shared_ptr<KvCall>& pending, KvWork work, std::function<void()> then) {
  pending->exchange->OnDeadline(kAnswerTime, [weak = std::weak_ptr<KvCall>(pending)] {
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

void AskCache(const std::shared_ptr<KvCall>& pending, KvWork work, KvFormatter format) {
  AskCacheThen(pending, std::move(work), [pending, format = std::move(format)] {
    Json json;
    const std::optional<ApiError> error = format(&json);
    error.has_value() ? pending->ApiCall::Fail(*error) : pending->Reply(DumpJson(json));
  });
}

VisibleRoots RootsFor(const KvCall& pending, const std::string& cache_salt) {
  const RootOfSalt& root = pending.model->root;
  VisibleRoots roots = {root(pending.service.SaltOf(pending.tenant, cache_salt)), std::nullopt};
  if (pending.key_group.Covers(cache_salt)) roots.key_group = root(pending.key_group.salt);
  return roots;
}

std::shared_ptr<WantedPrefix> ReadWanted(KvCall& pending, KvPrefixRequest* request) {
  auto wanted = std::make_shared<WantedPrefix>();
  std::optional<ApiError> error =
      ParseKvPrefixRequest(pending.exchange->TakeBody(), pending.schema_context(), request);
  if (!error.has_value()) error = pending.CheckModelName(request->model);
  if (!error.has_value()) error = PromptOfRequest(pending, *request, &wanted->content);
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

}  // namespace kvasir
