#include "engine/stores/store_loader.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/check.h"
#include "request/reported_skip.h"

namespace kvasir {
namespace {

constexpr TimeUs kMinLoadUs = 20'000;  // The shortest deadline for loading.
constexpr uint32_t kMaxLoads = 8;      // The most attempts to load after one lookup.
// A choice that has given way waits for its KV up to this much longer than computing would take.
constexpr double kReturnWaitUs = 5'000'000;
// While requests run, one plan inserts only about so many loaded bytes, because their step waits
// for the copies.
constexpr uint64_t kInsertedBytesATurn = 16 << 20;
// An idle engine has a limit too, because the memory that these bytes replace is given back only
// after they are written.
constexpr uint64_t kInsertedBytesAnIdleTurn = 32 << 20;
// A store's next reply is worth waiting for during a share of the time that its KV would save. Most
// lookups miss, so their share is small.
constexpr double kLookupWaitShare = 0.02, kLoadWaitShare = 0.25;
constexpr double kMinReplyWaitUs = 5'000, kMaxReplyWaitUs = 500'000;

}  // namespace

StoreLoader::StoreLoader(const StoreSetup& setup, TimeUs extra_wait_us, KvCache& kv,
                         const StepCost& cost, BlocksInFlight& in_flight, StoreCommands& commands)
    : kv_(kv),
      in_flight_(in_flight),
      commands_(commands),
      block_tokens_(kv.layout().block_tokens),
      max_load_blocks_(setup.max_load_blocks),
      tail_stores_(setup.tail_stores),
      step_bytes_(setup.step_blocks * kv.layout().block_bytes()),
      prices_(setup.kinds, extra_wait_us, kv.layout(), cost),
      asker_(prices_, commands) {}

StoreLoader::Restore* StoreLoader::Find(const Choice& choice) const {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (&restore->choice == &choice) return restore.get();
  }
  return nullptr;
}

bool StoreLoader::busy() const {
  return std::any_of(restores_.begin(), restores_.end(),
                     [](const auto& each) { return each->waits(); });
}

StoreLoader::Outlook StoreLoader::OutlookAt(TimeUs now, bool with_flex) const {
  Outlook outlook;
  if (step_bytes_ > 0) return outlook;  // A GPU's steps are short, and its copies run beside them.
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (!restore->waits() || restore->choice.state() != ChoiceState::kLoading) continue;
    if (restore->choice.request->want.flex && !with_flex) continue;
    const double share = restore->tries == 0 ? kLookupWaitShare : kLoadWaitShare;
    const double wait_us = std::clamp(share * restore->stake_us, kMinReplyWaitUs, kMaxReplyWaitUs);
    outlook.expects_reply |= static_cast<double>(now - restore->heard_at) < wait_us;
    outlook.loads |= restore->load != nullptr;
  }
  return outlook;
}

void StoreLoader::ListHeld(std::vector<SequenceId>* held) const {
  held->clear();
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->held.has_value()) held->push_back(*restore->held);
  }
}

void StoreLoader::Begin(Choice& choice, TimeUs now) {
  const KvPrompt prompt = choice.prompt();
  // The last token must be computed, so its block helps only if a hit can end within a block.
  const size_t tokens = std::min<size_t>(
      prompt.max_hit_tokens, prompt.tokens.size() - (kv_.hits_end_at_borders() ? 1 : 0));
  const auto blocks = static_cast<uint32_t>(std::min(prompt.names.size(), tokens / block_tokens_));
  const bool returns = choice.yielded_tokens > 0;
  Restore& restore = *restores_.emplace_back(std::make_unique<Restore>(
      Restore{choice, {StoreAnswers(prices_, blocks, returns ? kReturnWaitUs : 0)}}));
  const uint32_t cached = CountCached(prompt);
  restore.heard_at = now;
  // A choice that returns with all its blocks asks for no tail. It has given way at a border, and
  // another load could evict its last block while it waited.
  if (cached >= blocks && returns) return;
  if (cached >= blocks) return AskForTail(restore, blocks, StoresForLoneTail(blocks, now), now);
  if (!returns && !prices_.IsWorthAsking(cached, blocks)) {
    for (size_t store = 0; store < prices_.store_count(); ++store) {
      restore.question.answers.Skip(store, StoreSkip::kComputingFaster);
    }
    return;
  }
  restore.choosing_since = now;
  restore.stake_us = prices_.ComputeUs(cached, blocks);
  restore.question.ticket = next_ticket_++;
  asker_.Ask(restore.question, prompt, blocks, cached, now);
}

// The prompt's full blocks to which no store can add anything. A hit never includes the prompt's
// last token, so a prompt that lacks only that one counts as whole.
uint32_t StoreLoader::CountCached(const KvPrompt& prompt) const {
  const uint32_t tokens = kv_.MatchTokens(prompt);
  const bool whole = tokens + 1 == prompt.tokens.size();
  return (whole ? tokens + 1 : tokens) / block_tokens_;
}

// The stores that are worth asking if only a tail is missing. While requests run, a tail is not worth
// their pause.
uint32_t StoreLoader::StoresForLoneTail(uint32_t block, TimeUs now) const {
  uint32_t stores = 0;
  for (size_t store = 0; store < prices_.store_count() && !requests_run_; ++store) {
    const double patience_us = prices_.PatienceUs(store, block, block + 1);
    const bool pays = patience_us >= StorePrices::kWorthAskingUs &&
                      prices_.LoadUs(store, block, block + 1) < patience_us;
    if (pays && !asker_.IsLeftAlone(store, now)) stores |= 1u << store;
  }
  return stores;
}

// Asks `stores` for the partial block that follows the first `block` full ones. Those are expected
// in the cache by `blocks_due_at`.
void StoreLoader::AskForTail(Restore& restore, uint32_t block, uint32_t stores,
                             TimeUs blocks_due_at) {
  restore.tail.reset();
  const KvPrompt prompt = restore.choice.prompt();
  stores &= tail_stores_;
  if (stores == 0 || !kv_.has_tails() || prompt.places.transient) return;
  // A scored prompt can reuse KV only as far as its scores are known.
  if (prompt.max_hit_tokens < prompt.tokens.size()) return;
  // The stores share one deadline, so a remote one among them ends the grace period.
  double shortest_us = HUGE_VAL;
  for (size_t store = 0; store < prices_.store_count(); ++store) {
    if ((stores >> store & 1) == 0) continue;
    shortest_us = std::min(shortest_us, prices_.PatienceUs(store, block, block + 1));
  }
  const TimeUs patience_us = std::max(kMinLoadUs, static_cast<TimeUs>(shortest_us));
  const TailLoad::Options options = {next_ticket_++, block, stores, patience_us,
                                     blocks_due_at + patience_us};
  restore.tail = std::make_unique<TailLoad>(prompt, options, kv_, commands_);
  if (restore.tail->stores() == 0) restore.tail.reset();
}

// REQUIRES: it has a tail, and no load of full blocks.
void StoreLoader::InsertTail(Restore& restore, TimeUs now) {
  TailLoad& tail = *restore.tail;
  const KvPrompt prompt = restore.choice.prompt();
  // The tail is of use only if the cached blocks end exactly where it begins.
  if (CountCached(prompt) != tail.block()) return restore.tail.reset();
  const std::optional<StoreSkip> ending = tail.Insert(prompt, now);
  if (!ending.has_value()) return;
  for (size_t store = 0; store < prices_.store_count(); ++store) {
    if ((tail.stores() >> store & 1) == 0) continue;
    restore.tokens.From(prices_.kind(store)) += tail.loaded_tokens();
    restore.tail_skips[static_cast<size_t>(prices_.kind(store))] = *ending;
    if (ending == StoreSkip::kNoAnswer) asker_.LeaveAlone(store, now);
    if (ending == StoreSkip::kNoAnswer || ending == StoreSkip::kLoadLate) prices_.EndGrace(store);
  }
  restore.tail.reset();
}

bool StoreLoader::Waits(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  KV_CHECK(restore != nullptr);
  if (restore->choosing_since != kNever) Choose(*restore, now);
  return restore->waits();
}

// Starts a load, decides to compute, or leaves the decision to a later plan.
void StoreLoader::Choose(Restore& restore, TimeUs now) {
  StoreAnswers& answers = restore.question.answers;
  const KvPrompt prompt = restore.choice.prompt();
  const uint32_t cached = CountCached(prompt);
  const bool has_states = kv_.layout().has_states();
  if (has_states) answers.set_kv_blocks(kv_.MatchKvTokens(prompt) / block_tokens_);
  if (restore.tries == 0) {
    const bool may_choose = asker_.HasWaitedEnough(restore.question, cached, now);
    if (!may_choose) return;
  }
  const StoreAnswers::Candidate best = answers.Best(cached);
  if (best.gain_us <= 0) return ChooseComputing(restore, cached);
  // The limit on loads is lifted while one of them waits for a slow node. Otherwise a few such
  // loads would keep out the prompts whose blocks are on healthy nodes.
  const bool is_extra = loading_ >= kMaxLoading;
  if (is_extra && !awaits_slow_member_) {
    // Waiting for others' loads must not take longer than computing.
    const auto waited_us = static_cast<double>(now - restore.choosing_since);
    if (waited_us >= best.patience_us) ChooseComputing(restore, cached);
    return;
  }
  const std::optional<SequenceId> held = Hold(restore, best.end);
  restore.lacked_memory = !held.has_value();
  if (!held.has_value()) return ChooseComputing(restore, cached);
  const PrefixLoad::Options options = {
      .store = best.store,
      .ticket = restore.question.ticket,
      .state_ticket = next_ticket_,
      .held = *held,
      .cached = cached,
      .end = best.end,
      .max_load_blocks = max_load_blocks_,
      .began = now,
      .deadline = now + std::max(kMinLoadUs, static_cast<TimeUs>(best.patience_us)),
      .is_extra = is_extra};
  if (has_states) next_ticket_ += StateLoad::kTickets;
  restore.load = std::make_unique<PrefixLoad>(restore.choice, options, kv_, in_flight_, commands_);
  // A tail keeps its buffers until the blocks have come, so an extra load asks for it afterwards.
  if (!is_extra) AskForTail(restore, best.end, 1u << best.store, options.deadline);
  restore.choosing_since = kNever;
  restore.heard_at = now;
  restore.stake_us = prices_.ComputeUs(cached, best.end);
  restore.source = best.store;
  ++restore.tries;
  ++loading_;
}

// Nothing more is loaded before the choice starts. Notes for each store why.
void StoreLoader::ChooseComputing(Restore& restore, uint32_t cached) {
  StoreAnswers& answers = restore.question.answers;
  restore.choosing_since = kNever;
  // If all blocks are cached by now, no earlier failure has cost anything, so none is reported.
  if (cached >= answers.max_blocks()) return answers.ClearSkips();
  restore.pause_at = answers.EndOfHole(cached);
  // The fork is where the prompt leaves the stored KV. The cache keeps a window or a checkpoint
  // there, so that later hits can end at it. If nothing was loaded, and no store has more KV than
  // the cache, the cache finds that place itself.
  const uint32_t end = answers.EndOfKv(cached);
  const bool beyond = restore.tries > 0 || end > std::max(cached, answers.kv_blocks());
  restore.fork_at = beyond && restore.pause_at == 0 ? end : 0;
  for (size_t store = 0; store < prices_.store_count(); ++store) {
    const StoreAnswers::Candidate candidate = answers.CandidateOf(store, cached);
    if (!answers.HasAnswered(store)) {
      answers.Skip(store, StoreSkip::kNoAnswer);
    } else if (candidate.gain_us > 0) {
      // Loading would have paid, but there was no memory for it, or too many loads were running.
      answers.Skip(store, StoreSkip::kNoRoom);
    } else if (candidate.end > cached) {
      answers.Skip(store, StoreSkip::kComputingFaster);
      prices_.FadeSlowness(store);
    } else if (restore.tokens.From(prices_.kind(store)) == 0) {
      answers.Skip(store, StoreSkip::kNotHeld);
    }
  }
}

// Opens the sequence that keeps what is loaded up to the block `end`. nullopt if there is none, or
// no slot for its state.
std::optional<SequenceId> StoreLoader::Hold(Restore& restore, uint32_t end) {
  KvPrompt prompt = restore.choice.prompt();
  Checkpoints* checkpoints = kv_.checkpoints();
  if (checkpoints != nullptr) {
    // The stored state may lie within the cached KV, and the held sequence must end at that state.
    prompt.tokens = prompt.tokens.first(size_t{end} * block_tokens_ + 1);
    prompt.names = prompt.names.first(end);
  }
  if (restore.held.has_value()) kv_.Close(*restore.held);
  const std::optional<SequenceId> held = kv_.Hold(prompt);
  restore.held = held;
  if (!held.has_value() || checkpoints == nullptr) return held;
  const BlockId slot = checkpoints->SlotForStored(*held);
  return slot != kNoBlock ? held : std::nullopt;
}

void StoreLoader::Advance(StoreNews& news, bool requests_run, TimeUs now) {
  prices_.Advance(now);
  for (size_t store = 0; store < news.replies.size(); ++store)
    TakeReplies(store, news.replies[store], now);
  requests_run_ = requests_run;
  awaits_slow_member_ = news.awaits_slow_member;
  uint64_t byte_budget = requests_run ? kInsertedBytesATurn : kInsertedBytesAnIdleTurn;
  // More could evict blocks before the host's memory has them (StoreSaver).
  if (step_bytes_ > 0) byte_budget = step_bytes_;
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->load == nullptr) continue;
    const std::optional<StoreSkip> ending = restore->load->Insert(&byte_budget, now);
    restore->heard_at = restore->load->heard_at();
    if (ending.has_value()) EndLoad(*restore, *ending, now);
  }
  for (const std::unique_ptr<Restore>& restore : restores_) {
    // A tail waits until the full blocks before it are in the cache.
    if (restore->tail != nullptr && restore->load == nullptr) InsertTail(*restore, now);
  }
}

void StoreLoader::TakeReplies(size_t store, StoreReplies& replies, TimeUs now) {
  for (StoreReplies::Found& found : replies.found) {
    asker_.Hear(store, found, now);
    for (const auto& restore : restores_) asker_.Take(restore->question, store, found, now);
  }
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->load != nullptr && restore->source == store) restore->load->Take(replies, now);
    if (restore->tail != nullptr) restore->tail->Take(store, replies);
  }
  replies.Clear();  // Any reply that was not taken has come too late.
}

// Ends a load that is whole, or else for the reason `why`. Then a store is chosen again, because
// another one may have more.
void StoreLoader::EndLoad(Restore& restore, StoreSkip why, TimeUs now) {
  StoreAnswers& answers = restore.question.answers;
  const std::unique_ptr<PrefixLoad> load = StopLoading(restore, now);
  if (load->is_extra() && why == StoreSkip::kNone)
    AskForTail(restore, load->end(), 1u << restore.source, now);
  // A missing state does not count as an attempt. The retries still end, because each one strikes a
  // state from the answer.
  if (load->state_is_missing()) restore.tries = std::max(restore.tries - 1, 1u);
  // The store may have kept up, while long steps of other requests used up the time.
  const bool goes_on = why == StoreSkip::kLoadLate && load->KeptUp(prices_);
  if (!goes_on) answers.Skip(restore.source, why);
  if (why == StoreSkip::kLoadLate) prices_.EndGrace(restore.source);
  restore.lacked_memory = why == StoreSkip::kNoRoom;
  if (restore.lacked_memory || restore.tries >= kMaxLoads) return;
  // Strike what has failed from the store's answer, so that the next attempt does not repeat it.
  if (why == StoreSkip::kLoadLate && !goes_on) {
    // Only the blocks of this load are struck, and not the whole store. A short load is easily
    // late, and the blocks after a later hole are worth an attempt of their own.
    answers.Strike(restore.source, 0, load->end());
  } else if (why == StoreSkip::kLoadFailed && load->lacks_state()) {
    answers.Strike(restore.source, load->end() - 1, load->end(),
                   static_cast<uint8_t>(1u << kv_.layout().state_group()));
  } else if (why == StoreSkip::kLoadFailed) {
    answers.Strike(restore.source, load->next_block(), load->next_block() + 1);
  }
  restore.choosing_since = now;
}

// REQUIRES: it has a load, which is returned.
std::unique_ptr<PrefixLoad> StoreLoader::StopLoading(Restore& restore, TimeUs now) {
  restore.load->Stop(prices_, now);
  restore.tokens.From(prices_.kind(restore.source)) += restore.load->loaded_tokens();
  --loading_;
  return std::move(restore.load);
}

// Stops asking or loading, and lets the cache evict what was loaded. Returns what that was.
StoreLoader::Result StoreLoader::Release(Restore& restore, TimeUs now) {
  if (restore.load != nullptr) StopLoading(restore, now);
  if (restore.held.has_value()) kv_.Close(*restore.held);
  restore.held.reset();
  restore.tail.reset();
  restore.choosing_since = kNever;
  StoreSkips skips = restore.question.answers.skips();
  for (size_t kind = 0; kind < skips.size(); ++kind) {
    skips[kind] = ReportedSkip(skips[kind], restore.tail_skips[kind]);
  }
  const Result result = {restore.tokens, skips, restore.pause_at, restore.fork_at};
  restore.tokens = {};
  restore.pause_at = restore.fork_at = 0;
  return result;
}

StoreLoader::Result StoreLoader::End(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  if (restore == nullptr) return {};
  const Result result = Release(*restore, now);
  std::erase_if(restores_, [restore](const auto& each) { return each.get() == restore; });
  return result;
}

bool StoreLoader::GiveUpMemory(TimeUs now) {
  // The newest load gives up its memory, because the choices before it start earlier.
  const auto newest = std::find_if(restores_.rbegin(), restores_.rend(),
                                   [](const auto& each) { return each->held.has_value(); });
  if (newest == restores_.rend()) return false;
  Restore& restore = **newest;
  Release(restore, now);
  restore.question.answers.Skip(restore.source, StoreSkip::kNoRoom);
  restore.lacked_memory = true;
  return true;
}

void StoreLoader::DropRoot(const BlockHash& root, TimeUs now) {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->choice.request->want.IsUnder(root)) Release(*restore, now);
  }
}

}  // namespace kvasir
