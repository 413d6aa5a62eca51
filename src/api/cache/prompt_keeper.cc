#include "api/cache/prompt_keeper.h"

#include <chrono>
#include <tuple>

#include "api/cache/owned_roots.h"
#include "api/prompt/named_start.h"
#include "base/counted.h"
#include "engine/engine.h"
#include "io/log.h"

namespace kvasir {
namespace {

// A pin is renewed this often, which also shows whether it is still there.
constexpr TimeUs kRenewPinUs = 2'000'000;
constexpr TimeUs kPromptPinUs = 86'400'000'000;
// The stores erase a moment after the memory, and would take the first new blocks too.
constexpr TimeUs kAfterClearUs = 1'000'000;

// Pins may hold half of the memory, and an owner has its share of that. A tenth is added for rounding.
uint64_t BytesToPin(const KvCache& cache, uint32_t tokens, const KvPinTerms& terms) {
  const KvLayout& layout = cache.layout();
  uint64_t bytes = cache.usage().pinned + uint64_t{tokens} * layout.bytes_per_token();
  if (layout.has_states())
    bytes += layout.state_pieces() * layout.block_bytes(layout.state_group());
  return bytes * 2 * terms.owner_count / terms.share_count * 11 / 10;
}

}  // namespace

void PromptKeeper::Poll(TimeUs now) {
  const NamedPrompts::Prompt prompt = service_.prompts().Find(status_.name);
  const std::tm today = service_.LocalTime();
  if (prompt != prompt_ || today.tm_yday != day_of_year_ || FindUser(*prompt) != user_)
    Follow(prompt, today);
  if (phase_ != Phase::kIdle && generation_.has_ended()) StartAgain(now + kAfterClearUs);
  if (phase_ == Phase::kPrefilling) HearPrefill();
  if (phase_ == Phase::kPinning &&
      pinning_.wait_for(std::chrono::seconds(0)) == std::future_status::ready)
    HearPin(pinning_.get());
  if (now < acts_at_) return;
  if (phase_ == Phase::kComputed) AskForPin(now);
  if (phase_ == Phase::kUncomputed && !pause_.Lasts(now)) Submit(now);
}

std::optional<uint32_t> PromptKeeper::FindUser(const NamedPrompt& prompt) const {
  if (!shares_kv_) return std::nullopt;
  return service_.keys().empty() ? 0 : service_.keys().FindMember(prompt.key_group);
}

void PromptKeeper::Follow(const NamedPrompts::Prompt& prompt, const std::tm& today) {
  prompt_ = prompt;
  day_of_year_ = today.tm_yday;
  user_ = FindUser(*prompt);
  salt_ = service_.keys().empty() ? "" : KeyGroup::Named(prompt->key_group).salt;
  const bool is_usable = FindStart(today);
  std::optional<Blocks> blocks;
  if (user_.has_value() && !start_.tokens.empty()) {
    const KvChain chain = ChainOf(model_->root(salt_), start_);
    blocks = {chain.root,
              HashBlocks(chain.root, start_.tokens, model_->block_tokens, chain.marks).back()};
  }
  if (blocks.has_value() && blocks == blocks_) return;
  if (const std::optional<Blocks> old = std::exchange(blocks_, blocks)) {
    std::ignore = model_->engine->Ask([old](const StatusOr<KvCache*>& cache, TimeUs) {
      if (cache.ok()) (*cache)->pins().Unpin(old->root, old->last);
      return true;
    });
  }
  lacks_room_ = false;
  StartAgain(/*not_before=*/0);
  if (blocks_.has_value()) return;
  const bool is_too_short = user_.has_value() && is_usable;
  status_.state = is_too_short ? PromptStatus::State::kReady : PromptStatus::State::kOnDemand;
  if (is_too_short)
    LogLine(
        fmt::format("the prompt {} is ready: {}", status_.name, Counted(status_.tokens, "token")));
}

bool PromptKeeper::FindStart(const std::tm& today) {
  const bool is_new = status_.tag != prompt_->Tag();
  status_.tag = prompt_->Tag();
  status_.tokens = CountTextTokens(model_->text->tokenizer(), prompt_->text);
  start_ = Prompt();
  if (prompt_->state == NamedPrompt::State::kFailed) return false;
  StatusOr<Prompt> start = StartOfNamedPrompt(*model_, prompt_->text, today, prompt_->pictures);
  if (!start.ok()) {
    LogLine(fmt::format("warning: the prompt {} is not prefilled: {}", status_.name,
                        MessageOf(start.status())));
    return false;
  }
  start_ = *std::move(start);
  if (!is_new) return true;
  if (const std::optional<size_t> line = LineThatTemplateChanges(*model_, prompt_->text, today)) {
    LogLine(fmt::format(
        "warning: the chat template changes line {} of the prompt {}, so the model reads another "
        "text; POST /apply-template shows it. Reword that line, or give another template",
        *line, status_.name));
  }
  return true;
}

void PromptKeeper::StartAgain(TimeUs not_before) {
  Cancel();
  generation_ = {};
  pinning_ = {};
  phase_ = blocks_.has_value() ? Phase::kUncomputed : Phase::kIdle;
  acts_at_ = not_before;
  pause_.Reset();
  status_.state = PromptStatus::State::kPrefill;
  status_.is_pinned = false;
}

void PromptKeeper::Cancel() {
  if (phase_ != Phase::kPrefilling) return;
  model_->engine->Cancel(prefill_->id);
  prefill_.reset();
  phase_ = Phase::kUncomputed;
}

void PromptKeeper::Unpin(KvCache& cache) const {
  if (blocks_.has_value()) cache.pins().Unpin(blocks_->root, blocks_->last);
}

// It counts towards the group, so that no member's own requests wait for it.
void PromptKeeper::Submit(TimeUs now) {
  GenerateRequest request;
  request.prompt = start_;
  request.output = Output::kCache;
  request.flex = true;
  request.ends_when_saved = true;
  request.tenant = service_.keys().PinShareOf(user_.value()).owner;
  request.root = model_->root(salt_);
  request.generation = generation_ = NoteServersUse(service_, *model_, salt_, request.tenant);
  pause_.Begin(now);
  StatusOr<RequestEngine::Submitted> submitted =
      model_->engine->Submit(std::move(request), nullptr);
  if (!submitted.ok()) return;
  prefill_ = *std::move(submitted);
  phase_ = Phase::kPrefilling;
}

// Whether it has ended well shows when it is pinned.
void PromptKeeper::HearPrefill() {
  const TokenStream::Batch news = prefill_->stream->Take();
  if (!news.end.has_value() && !news.rejected.has_value()) return;
  prefill_.reset();
  phase_ = news.end.has_value() ? Phase::kComputed : Phase::kUncomputed;
}

void PromptKeeper::AskForPin(TimeUs now) {
  acts_at_ = now + kRenewPinUs;
  KvPinTerms terms = service_.keys().PinShareOf(user_.value());
  terms.until = now + kPromptPinUs;
  const auto answer = std::make_shared<std::promise<Pinning>>();
  const auto pin = [answer, terms, blocks = blocks_.value(), tokens = start_.places.system_tokens](
                       const StatusOr<KvCache*>& cache, TimeUs) {
    Pinning pinning;
    if (cache.ok()) {
      const KvPin made = (*cache)->pins().Pin(blocks.root, blocks.last, terms);
      // Without the state or the window at its end, a pin keeps only a shorter hit.
      const bool is_short = made.outcome == KvPinOutcome::kPinned && made.tokens < tokens;
      if (is_short) (*cache)->pins().Unpin(blocks.root, made.hash);
      pinning = {is_short ? KvPinOutcome::kNotCached : made.outcome,
                 BytesToPin(**cache, tokens, terms)};
    }
    answer->set_value(pinning);
    return true;
  };
  if (!model_->engine->Ask(pin).ok()) return;
  pinning_ = answer->get_future();
  phase_ = Phase::kPinning;
}

void PromptKeeper::HearPin(const Pinning& pinning) {
  using enum PromptStatus::State;
  const bool has_stores = !model_->engine->stores().empty();
  status_.is_pinned = pinning.outcome == KvPinOutcome::kPinned;
  if (pinning.outcome == KvPinOutcome::kNotCached) {
    // Without a pin, it would be evicted and computed in turns.
    phase_ = lacks_room_ ? Phase::kComputed : Phase::kUncomputed;
    status_.state = !lacks_room_ ? kPrefill : has_stores ? kReady : kOnDemand;
    return;
  }
  phase_ = Phase::kComputed;
  const bool had_room = !lacks_room_;
  lacks_room_ = !status_.is_pinned;
  if (had_room && lacks_room_) {
    constexpr uint64_t kMebibyte = uint64_t{1} << 20;
    LogLine(fmt::format(
        "warning: the prompt {} does not fit into the room for pins, so {}; to pin it, give "
        "--kv-memory {}M",
        status_.name,
        has_stores ? "it is loaded from the stores after an eviction" : "it may be evicted",
        pinning.needed_bytes / kMebibyte + 1));
  }
  if (status_.state == kReady) return;
  status_.state = kReady;
  LogLine(fmt::format("the prompt {} is ready: {}{}", status_.name,
                      Counted(status_.tokens, "token"), status_.is_pinned ? ", pinned" : ""));
}

}  // namespace kvasir
