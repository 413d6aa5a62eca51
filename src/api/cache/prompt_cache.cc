#include "api/cache/prompt_cache.h"

#include <algorithm>
#include <chrono>
#include <future>
#include <semaphore>
#include <tuple>
#include <utility>

#include "engine/engine.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kStopCheckTime{20};
constexpr TimeUs kPromptPinUs = 86'400'000'000;
// So many are looked up in one turn of the engine, so that no step waits long for that.
constexpr size_t kStartsInTurn = 16;

// Runs `work` on the engine thread, in every turn until it returns a value.
template <typename Result, typename Work>
std::optional<Result> AskEngine(Engine& engine, const StopCheck& stops, Work work) {
  const auto answer = std::make_shared<std::promise<std::optional<Result>>>();
  std::future<std::optional<Result>> future = answer->get_future();
  const auto ask = [answer, work = std::move(work)](const StatusOr<KvCache*>& cache,
                                                    TimeUs now) mutable {
    std::optional<Result> result = cache.ok() ? work(**cache, now) : std::nullopt;
    if (cache.ok() && !result.has_value()) return false;
    answer->set_value(std::move(result));
    return true;
  };
  if (!engine.Ask(ask).ok()) return std::nullopt;
  while (future.wait_for(kStopCheckTime) != std::future_status::ready) {
    if (stops()) return std::nullopt;
  }
  return future.get();
}

// The work of PromptCache::Locate, for a few starts.
struct StartSearch {
  using Found = std::vector<PromptCache::Places>;

  std::optional<Found> operator()(const KvCache& cache, TimeUs now) {
    while (stores != nullptr && searches.size() < starts.size())
      searches.push_back(stores->Search(starts[searches.size()]->view(), *cost, now));
    Found found(starts.size());
    for (size_t i = 0; i < searches.size(); ++i) {
      const std::optional<StoredTokens> stored = stores->ResultOf(*searches[i], now);
      if (!stored.has_value()) return std::nullopt;
      found[i].in_store =
          std::max({stored->host, stored->disk, stored->remote}) >= starts[i]->tokens();
    }
    for (size_t i = 0; i < starts.size(); ++i)
      found[i].in_memory = cache.MatchTokens(starts[i]->view()) >= starts[i]->tokens();
    return found;
  }

  std::vector<PromptCache::Start> starts;
  StoreClient* stores = nullptr;  // Null: only the memory is searched.
  const StepCost* cost = nullptr;
  std::vector<std::shared_ptr<StoreSearch>> searches = {};
};

}  // namespace

StartBlocks::StartBlocks(const BlockHash& prompt_root, Prompt start, uint32_t block_tokens)
    : root(prompt_root),
      prompt(std::move(start)),
      marks(MarksOf(prompt)),
      names(HashBlocks(root, prompt.tokens, block_tokens, marks)) {}

std::optional<std::vector<PromptCache::Places>> PromptCache::Locate(std::span<const Start> starts,
                                                                    bool asks_stores) const {
  Engine& engine = *model_.engine;
  std::vector<Places> all;
  while (!starts.empty()) {
    const std::span<const Start> some = starts.first(std::min(kStartsInTurn, starts.size()));
    starts = starts.subspan(some.size());
    const StartSearch search = {
        {some.begin(), some.end()}, asks_stores ? engine.store_client() : nullptr, &engine.cost()};
    const auto found = AskEngine<StartSearch::Found>(engine, stops_, search);
    if (!found.has_value()) return std::nullopt;
    all.insert(all.end(), found->begin(), found->end());
  }
  return all;
}

bool PromptCache::Prefill(const Start& start, const ClearGeneration& generation,
                          const StopCheck& is_outdated) const {
  GenerateRequest request;
  request.prompt = start->prompt;
  request.output = Output::kCache;
  request.flex = true;
  request.ends_when_saved = true;
  request.tenant = kPromptsOwner;
  request.root = start->root;
  request.generation = generation;
  const auto has_news = std::make_shared<std::counting_semaphore<>>(0);
  const StatusOr<RequestEngine::Submitted> submitted =
      model_.engine->Submit(std::move(request), [has_news] { has_news->release(); });
  if (!submitted.ok()) return false;
  while (!stops_() && !is_outdated()) {
    const TokenStream::Batch news = submitted->stream->Take();
    if (news.end.has_value() || news.rejected.has_value()) return news.end.has_value();
    std::ignore = has_news->try_acquire_for(kStopCheckTime);
  }
  model_.engine->Cancel(submitted->id);
  return false;
}

bool PromptCache::Pin(const Start& start) const {
  const auto pin = [start](KvCache& cache, TimeUs now) {
    const KvPin made =
        cache.pins().Pin(start->root, start->names.back(), {now + kPromptPinUs, kPromptsOwner});
    if (made.outcome != KvPinOutcome::kPinned) return std::optional(false);
    // Without the state or the window at its end, a pin keeps only a shorter hit.
    if (made.tokens < start->tokens()) cache.pins().Unpin(start->root, made.hash);
    return std::optional(made.tokens >= start->tokens());
  };
  return AskEngine<bool>(*model_.engine, stops_, pin).value_or(false);
}

void PromptCache::Unpin(const Start& start) const {
  std::ignore = model_.engine->Ask([start](const StatusOr<KvCache*>& cache, TimeUs) {
    if (cache.ok()) (*cache)->pins().Unpin(start->root, start->names.back());
    return true;
  });
}

uint64_t PromptCache::BytesOf(uint32_t tokens, bool is_stored) const {
  const auto bytes_of_block = [&](uint32_t group) -> uint64_t {
    const size_t bytes = layout_.block_bytes(group);
    return is_stored ? BlockBuffers::WholePages(BlockCodec::kHeaderBytes + bytes) : bytes;
  };
  const uint32_t blocks = layout_.BlocksFor(tokens);
  const WindowEnds ends = {.places = {}, .prompt = tokens};
  uint64_t bytes = 0;
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    for (uint32_t block = 0; block < blocks; ++block) {
      const bool is_kept = is_stored ? ends.Saves(layout_, group, block)
                                     : block >= layout_.FirstNeeded(group, tokens);
      if (is_kept) bytes += bytes_of_block(group);
    }
  }
  if (layout_.has_states()) bytes += layout_.state_pieces() * bytes_of_block(layout_.state_group());
  return bytes;
}

uint64_t PromptCache::memory_bytes() const { return model_.engine->snapshot().kv_usage.total; }

uint64_t PromptCache::store_bytes() const {
  uint64_t most = 0;
  for (const BlockStore* store : model_.engine->stores()) {
    if (store->is_read_only()) continue;
    const uint64_t limit = store->numbers().limit_bytes;
    most = std::max(most,
                    limit == 0 && store->kind() == BlockStore::Kind::kRemote ? UINT64_MAX : limit);
  }
  return most;
}

bool PromptCache::has_working_store() const {
  return std::ranges::any_of(model_.engine->stores(), [](const BlockStore* store) {
    return !store->is_read_only() && store->problem().empty();
  });
}

uint64_t PromptCache::traffic_mark() const {
  constexpr uint64_t kPartsOfStore = 16;
  if (model_.engine->stores().empty()) return model_.engine->snapshot().scheduler.submitted;
  uint64_t mark = 0;
  for (const BlockStore* store : model_.engine->stores()) {
    const StoreNumbers numbers = store->numbers();
    mark += numbers.evicted_blocks;
    if (numbers.limit_bytes > 0)
      mark += numbers.written_bytes * kPartsOfStore / numbers.limit_bytes;
  }
  return mark;
}

}  // namespace kvasir
