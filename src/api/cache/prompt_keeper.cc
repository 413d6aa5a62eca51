#include "api/cache/prompt_keeper.h"

#include <algorithm>
#include <utility>

#include "base/byte_size.h"
#include "base/counted.h"
#include "io/log.h"

namespace kvasir {
namespace {

using Phase = KeptText::Phase;

constexpr TimeUs kKeeperTurnUs = 200'000;
// The stores erase a moment after the memory, and would take the first new blocks too.
constexpr TimeUs kAfterClearUs = 1'000'000;
// The least pause between two audits, as a time and as a multiple of an audit's own. An idle server
// audits too, because other servers may fill its stores.
constexpr TimeUs kBusyAuditUs = 1'000'000, kBusyAuditFactor = 20;
constexpr TimeUs kIdleAuditUs = 30'000'000, kIdleAuditFactor = 400;
// The prompts may fill so much of a store, and of the memory as much as all pins may.
constexpr double kPromptsStoreShare = 0.75, kPromptsMemoryShare = 0.5;
// The other pins are left to the clients.
constexpr size_t kMaxPromptPins = KvPins::kMaxPins / 2;
// A guess at the tokens of the template and of the instruction.
constexpr uint32_t kFrameTokens = 64;

bool NeedsRepair(const KeptText& text) {
  return text.phase == Phase::kLost || text.phase == Phase::kUnsaved;
}

// In mebibytes, with a tenth more for rounding.
uint64_t SizeToAdvise(uint64_t bytes, double share) {
  return static_cast<uint64_t>(static_cast<double>(bytes) / share * 1.1) / (uint64_t{1} << 20) + 1;
}

}  // namespace

PromptKeeper::PromptKeeper(ApiService& service, std::shared_ptr<const ServedModel> model,
                           const KvLayout& layout, bool shares_kv)
    : model_(std::move(model)),
      shares_kv_(shares_kv),
      cache_(*model_, layout, [this] { return stops_.load(); }) {
  for (const NamedPrompts::Prompt& prompt : service.prompts().all())
    prompts_.emplace_back(service, *model_, cache_, prompt->name);
  prompts_.sort(
      [](const KeptPrompt& a, const KeptPrompt& b) { return !a.is_library() && b.is_library(); });
  thread_.emplace([this] { return Turn(); });
}

void PromptKeeper::Stop() {
  stops_.store(true);
  thread_.reset();
}

void PromptKeeper::Unpin(KvCache& cache) {
  for (const auto& [prompt, text] : entries_) {
    if (!prompt->is_library() && text->start != nullptr)
      cache.pins().Unpin(text->start->root, text->start->names.back());
  }
}

// Returns the pause until the next turn.
TimeUs PromptKeeper::Turn() {
  if (stops_.load()) return kKeeperTurnUs;
  bool has_changed = false, is_cleared = false;
  for (KeptPrompt& prompt : prompts_) {
    is_cleared |= prompt.generation().has_ended();
    has_changed |= prompt.Follow();
  }
  if (has_changed) {
    DivideRoom();
    audited_at_ = 0;
    Report();
  }
  ReportTroubles();
  if (is_cleared) return kAfterClearUs;
  const bool has_awaited =
      std::exchange(awaits_stores_, uses_stores_ && !cache_.has_working_store());
  if (IsAuditDue(SteadyClock().Now()) || (has_awaited && !awaits_stores_)) Audit();
  const std::optional<Entry> next = ChooseWork();
  if (!next.has_value()) return kKeeperTurnUs;
  Work(*next);
  return 0;
}

// The texts get room in their order, so that all servers choose the same ones.
void PromptKeeper::DivideRoom() {
  const double memory_room = kPromptsMemoryShare * static_cast<double>(cache_.memory_bytes());
  const double store_room = kPromptsStoreShare * static_cast<double>(cache_.store_bytes());
  uint64_t in_memory = 0, in_store = 0;
  size_t left_count = 0;
  entries_.clear();
  for (KeptPrompt& prompt : prompts_) {
    for (KeptText& text : prompt.texts()) {
      entries_.push_back({&prompt, &text});
      in_memory += cache_.BytesInMemory(text.tokens + kFrameTokens);
      in_store += cache_.BytesInStore(text.tokens + kFrameTokens);
      const bool had_room =
          std::exchange(text.has_room, static_cast<double>(in_memory) <= memory_room ||
                                           static_cast<double>(in_store) <= store_room);
      left_count += text.has_room ? 0 : 1;
      // A plain prompt is computed at least once.
      if (!shares_kv_ || (!text.has_room && prompt.is_library())) {
        text = {.part = text.part, .tokens = text.tokens, .phase = Phase::kOnDemand};
      } else if (!had_room && prompt.is_library()) {
        text.phase = Phase::kUnchecked;
      }
    }
  }
  uses_stores_ =
      store_room > 0 && (static_cast<double>(in_store) <= store_room || store_room > memory_room);
  stored_bytes_ = in_store;
  if (shares_kv_) WarnOfRoom(in_memory, left_count);
}

void PromptKeeper::WarnOfRoom(uint64_t in_memory, size_t left_count) {
  if (std::exchange(has_warned_of_room_, left_count > 0) || left_count == 0) return;
  const std::string advice =
      cache_.store_bytes() > 0
          ? fmt::format("--kv-disk a size of {}M", SizeToAdvise(stored_bytes_, kPromptsStoreShare))
          : fmt::format("--kv-memory {}M", SizeToAdvise(in_memory, kPromptsMemoryShare));
  LogLine(
      fmt::format("warning: the KV of the named prompts has no room, so {} of {} may be computed "
                  "on demand; to keep all, give {}",
                  left_count, Counted(entries_.size(), "text"), advice));
}

bool PromptKeeper::IsAuditDue(TimeUs now) const {
  const TimeUs since_us = now - audited_at_;
  if (audited_at_ == 0 || since_us >= std::max(kIdleAuditUs, kIdleAuditFactor * audit_us_))
    return true;
  return since_us >= std::max(kBusyAuditUs, kBusyAuditFactor * audit_us_) &&
         cache_.traffic_mark() != audited_traffic_;
}

void PromptKeeper::Audit() {
  for (const auto& [prompt, text] : entries_) {
    if (stops_.load()) return;
    if (text->phase == Phase::kUnchecked && text->start == nullptr) prompt->MakeStart(*text);
  }
  const TimeUs start = SteadyClock().Now();
  audited_traffic_ = cache_.traffic_mark();
  Check(entries_);
  audited_at_ = SteadyClock().Now();
  audit_us_ = audited_at_ - start;
  if (std::ranges::none_of(entries_, [](const Entry& entry) { return NeedsRepair(*entry.text); })) {
    repair_pause_.Reset();
    repairs_at_ = 0;
    repairs_left_ = round_count_ = 0;
  }
  Report();
}

// The stores are not asked for a text without room, because they would then keep it instead of another.
void PromptKeeper::Check(const std::vector<Entry>& entries) {
  for (const bool has_room : {true, false}) {
    std::vector<Entry> checked;
    std::vector<PromptCache::Start> starts;
    for (const Entry& entry : entries) {
      if (entry.text->start == nullptr || entry.text->has_room != has_room) continue;
      checked.push_back(entry);
      starts.push_back(entry.text->start);
    }
    const auto places = cache_.Locate(starts, /*asks_stores=*/has_room);
    for (size_t i = 0; places.has_value() && i < checked.size(); ++i)
      TakePlaces(checked[i], (*places)[i]);
  }
}

void PromptKeeper::TakePlaces(const Entry& entry, const PromptCache::Places& places) {
  KeptText& text = *entry.text;
  const bool is_new = text.phase == Phase::kUnchecked || text.phase == Phase::kMissing;
  const auto plain_ones = std::span(entries_).first(std::min(kMaxPromptPins, entries_.size()));
  const bool wants_pin =
      !entry.prompt->is_library() && std::ranges::count(plain_ones, &text, &Entry::text) > 0;
  text.is_pinned = wants_pin && places.in_memory && cache_.Pin(text.start);
  if (places.in_memory) {
    text.phase =
        text.has_room && uses_stores_ && !places.in_store ? Phase::kUnsaved : Phase::kReady;
  } else if (places.in_store) {
    text.phase = is_new && wants_pin ? Phase::kMissing : Phase::kReady;  // A prefill loads it.
  } else {
    text.phase = is_new ? Phase::kMissing : text.has_room ? Phase::kLost : Phase::kOnDemand;
  }
}

// A library's documents come in random order. Servers that share a store then compute different ones.
std::optional<PromptKeeper::Entry> PromptKeeper::ChooseWork() {
  std::vector<Entry> missing, lost;
  for (const Entry& entry : entries_) {
    if (entry.text->phase == Phase::kMissing && !entry.prompt->is_library()) return entry;
    if (entry.text->phase == Phase::kMissing) missing.push_back(entry);
    if (NeedsRepair(*entry.text)) lost.push_back(entry);
  }
  if (awaits_stores_) return std::nullopt;
  // The last of a round may have evicted the first.
  if (missing.size() == 1) audited_at_ = 0;
  if (!missing.empty()) return missing[random_() % missing.size()];
  const TimeUs now = SteadyClock().Now();
  if (lost.empty() || now < repairs_at_) return std::nullopt;
  if (repairs_left_ == 0) repairs_left_ = lost.size();
  if (--repairs_left_ == 0) EndRound(now);
  return lost[random_() % lost.size()];
}

// A remote store tells no size. If it is too small, each repair evicts another text.
void PromptKeeper::EndRound(TimeUs now) {
  constexpr uint32_t kMaxRoundsInVain = 3;
  constexpr TimeUs kFullStorePauseUs = 3'600'000'000;
  audited_at_ = 0;
  repairs_at_ = now + repair_pause_.Next();
  if (++round_count_ < kMaxRoundsInVain || cache_.store_bytes() != UINT64_MAX) return;
  if (std::ranges::none_of(entries_,
                           [](const Entry& entry) { return entry.text->phase == Phase::kLost; }))
    return;
  repairs_at_ = now + kFullStorePauseUs * (round_count_ - kMaxRoundsInVain + 1);
  if (std::exchange(has_warned_of_losses_, true)) return;
  LogLine(
      fmt::format("warning: the stores keep losing the KV of the named prompts, which needs {} "
                  "there; it is prefilled again only after a pause of hours",
                  ShownBytes(stored_bytes_)));
}

void PromptKeeper::Work(const Entry& entry) {
  KeptText& text = *entry.text;
  Check({entry});  // A question or another server may have computed it.
  if (text.phase == Phase::kMissing || NeedsRepair(text)) {
    const TimeUs start = SteadyClock().Now();
    const bool is_computed = text.phase != Phase::kUnsaved;
    const auto is_outdated = [&] {
      ReportTroubles();  // A prefill may take minutes.
      return entry.prompt->Outdates(text);
    };
    const bool has_ended = cache_.Prefill(text.start, entry.prompt->generation(), is_outdated);
    if (has_ended && is_computed) {
      prefill_us_ += static_cast<double>(SteadyClock().Now() - start);
      prefilled_tokens_ += text.tokens;
    }
    text.phase = Phase::kLost;  // Unless the check finds it.
    Check({entry});
  }
  Report();
}

void PromptKeeper::ReportTroubles() {
  for (KeptPrompt& prompt : prompts_) prompt.ReportTroubles();
}

void PromptKeeper::Report() {
  const double us_per_token = prefilled_tokens_ > 0 ? prefill_us_ / prefilled_tokens_ : 0;
  for (KeptPrompt& prompt : prompts_) prompt.Report(us_per_token, SteadyClock().Now());
}

}  // namespace kvasir
