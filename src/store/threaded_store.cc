#include "store/threaded_store.h"

#include <sys/eventfd.h>
#include <sys/resource.h>

#include <algorithm>
#include <chrono>
#include <set>
#include <utility>

#include "base/check.h"
#include "base/start_thread.h"
#include "base/unix_time.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr int kStoreThreadNice = 5;  // The thread gives way to those that compute.
constexpr TimeUs kMaxClosingUs = 800'000;
constexpr TimeUs kClosingPauseUs = 90'000;  // A store that closes waits for no later sweep.
constexpr TimeUs kMaxWaitUs = 1'000'000;
constexpr size_t kMaxRunningSearches = 8;

}  // namespace

ThreadedStore::ThreadedStore(const RemoteStoreOptions& options, const BlockCodec& codec,
                             TimeUs late_write_us, std::string_view endpoint, bool is_read_only)
    : codec_(codec),
      options_(options),
      wake_(eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)),
      drops_(options.mark_folders, WithoutLogin(options.url), endpoint, is_read_only),
      late_writes_(options.mark_folders, WithoutLogin(options.url), late_write_us, UnixTimeUs(),
                   endpoint) {
  KV_CHECK(wake_.get() >= 0);
  condition_.problem = WithoutLogin(options.url) + " has not answered yet";
}

void ThreadedStore::Start() {
  thread_ = std::thread([this] { Run(); });
}

void ThreadedStore::Wake() const { eventfd_write(wake_.get(), 1); }

void ThreadedStore::Stop() {
  mailbox_.Close();
  Wake();
  thread_.join();
}

Status ThreadedStore::WaitUntilTried() {
  std::chrono::milliseconds limit(options_.may_be_down ? 4000 : 10'000);
  if (options_.discovered) limit = std::chrono::milliseconds(200);
  const auto end = std::chrono::steady_clock::now() + limit;
  {
    MutexLock lock(mutex_);
    while (!condition_.tried && published_.WaitUntil(mutex_, end)) {
    }
    const bool may_fail = options_.discovered || (options_.may_be_down && !condition_.refused);
    // A connection that is being opened again is not usable, but has no problem either.
    const bool failed = !condition_.usable && !condition_.problem.empty();
    if (failed && !may_fail) return Internal("--kv-remote: {}", condition_.problem);
    opened_ = true;
  }
  LogChange();
  return OkStatus();
}

void ThreadedStore::Post(Message message) {
  mailbox_.Post(std::move(message));
  Wake();
}

void ThreadedStore::Find(StoreFind find) { Post(std::move(find)); }
void ThreadedStore::Load(StoreLoad load) { Post(std::move(load)); }
void ThreadedStore::Offer(StoreOffer offer) { Post(std::move(offer)); }

void ThreadedStore::Recall(uint64_t ticket) {
  mailbox_.With([ticket](Inbox& inbox) { inbox.recalls.push_back(ticket); });
  Wake();
}

void ThreadedStore::DropRoot(const BlockHash& root) { DropRootAsOf(root, UnixTimeUs()); }

void ThreadedStore::DropRootAsOf(const BlockHash& root, TimeUs at) {
  const BlockHash client = owners().ClientOf(root);
  MutexLock lock(mutex_);
  if (ordered_drops_.empty()) order_progress_at_ = SteadyClock().Now();
  for (const BlockHash& stored : codec_.ClearedRoots(root)) {
    Drop& ordered = ordered_drops_.try_emplace(stored, Drop{stored, client, at}).first->second;
    ordered.at = std::max(ordered.at, at);
  }
  Wake();
}

// An order stays in ordered_drops_ until drops_ has it, so that it never looks confirmed.
void ThreadedStore::KeepOrderedDrops() {
  std::map<BlockHash, Drop> orders;
  {
    MutexLock lock(mutex_);
    orders = ordered_drops_;
  }
  for (const auto& [root, order] : orders) {
    const Status kept = drops_.Add(order);
    if (!kept.ok()) options_.log(fmt::format("--kv-remote: {}", MessageOf(kept)));
    MutexLock lock(mutex_);
    if (ordered_drops_.at(root).at == order.at) ordered_drops_.erase(root);
    order_progress_at_ = SteadyClock().Now();
  }
}

std::vector<UnconfirmedDrop> ThreadedStore::UnconfirmedDrops(const BlockHash& root) const {
  std::vector<UnconfirmedDrop> drops;
  for (const BlockHash& stored : codec_.ClearedRoots(root)) {
    if (auto drop = UnconfirmedDropOf(stored)) drops.push_back(*std::move(drop));
  }
  return drops;
}

std::optional<UnconfirmedDrop> ThreadedStore::UnconfirmedDropOf(const BlockHash& stored) const {
  if (MutexLock lock(mutex_); ordered_drops_.contains(stored)) {
    const bool is_stalled = SteadyClock().Now() >= order_progress_at_ + kMarkPatienceUs;
    if (!is_stalled || options_.mark_folders.empty())
      return {{.address = address(), .reason = condition_.problem, .is_recorded = false}};
    return {{address(),
             fmt::format("the clear could not be recorded in {}, whose disk may hang",
                         options_.mark_folders.shown()),
             /*will_retry=*/false}};
  }
  const bool kept = drops_.Contains(stored) || drops_.ContainsRootOf(stored);
  if (!kept && drops_.count() < PendingDrops::kMaxCount) return std::nullopt;
  if (!kept) return {{address(), "too many clears wait for it", false}};
  std::string reason = problem();
  if (drops_.AwaitsLostWrite(stored)) {
    reason =
        "an earlier write got no answer and may yet arrive, so the clear is repeated until that "
        "is no longer possible";
  }
  if (!reason.empty() && drops_.lacks_marks()) {
    reason += fmt::format(". Until a file can be created in {}, a restart would forget the clear",
                          options_.mark_folders.shown());
  }
  const bool is_recorded = !options_.mark_folders.empty() && !drops_.lacks_marks();
  return {{.address = address(), .reason = std::move(reason), .is_recorded = is_recorded}};
}

std::vector<std::shared_ptr<const OwnerlessSearch>> ThreadedStore::SearchOwnerless() {
  MutexLock lock(mutex_);
  if (next_search_ == nullptr) {
    next_search_ = std::make_shared<OwnerlessSearch>(WithoutLogin(options_.url));
  }
  Wake();
  return {next_search_};
}

bool ThreadedStore::Recover() {
  must_end_pauses_.store(true);
  Wake();
  MutexLock lock(mutex_);
  return has_failed_;
}

StoreNumbers ThreadedStore::numbers() const {
  MutexLock lock(mutex_);
  StoreNumbers numbers = numbers_;
  numbers.pending_drops = drops_.count() + ordered_drops_.size();
  return numbers;
}

std::string ThreadedStore::problem() const {
  MutexLock lock(mutex_);
  return condition_.problem;
}

void ThreadedStore::Run() {
  setpriority(PRIO_PROCESS, 0, kStoreThreadNice);  // On Linux, 0 is this thread.
  const NoSignals no_signals;
  const SteadyClock clock;
  TimeUs close_at = kNever;
  while (true) {
    const TimeUs now = clock.Now();
    if (mailbox_.closed()) close_at = std::min(close_at, now + kMaxClosingUs);
    Inbox taken = mailbox_.With([](Inbox& inbox) { return std::exchange(inbox, {}); });
    KeepOrderedDrops();  // After the messages are taken, so that none overtakes an earlier drop.
    drops_.Tend(now);
    RefreshDrops(taken.messages);
    for (Message& message : taken.messages) Deliver(std::move(message), now);
    for (const uint64_t ticket : taken.recalls) TakeRecall(ticket);
    StartDrops(now);
    if (running_search_count_ < kMaxRunningSearches) TakeSearches();
    if (must_end_pauses_.exchange(false)) EndPauses();
    const Condition condition = Turn(now);
    late_writes_.UpdateMarks(UnixTimeUs());
    new_replies_.Stamp(clock.Now());
    Publish(condition);
    const bool drops_rest = drops_.running_count() == 0 && drops_.NextDue() > now + kClosingPauseUs;
    if (close_at != kNever && ((condition.idle && drops_rest) || now >= close_at)) break;
    WaitForEvents(clock.Now());
  }
  if (const Status marked = late_writes_.Abandon(UnixTimeUs()); !marked.ok()) {
    Log(
        fmt::format("warning: unanswered writes to {} could not be recorded, so a clear soon after "
                    "the restart may miss them: {}",
                    address(), MessageOf(marked)));
  }
  if (drops_.lacks_marks() || (options_.mark_folders.empty() && drops_.count() > 0)) {
    Log(fmt::format(
        "warning: pending clears of {} are lost, because no file can be created in {}; repeat them",
        address(), options_.mark_folders.shown()));
  }
  Leave();
}

void ThreadedStore::StartDrops(TimeUs now) {
  const TimeUs unix_now = UnixTimeUs();
  for (Drop& drop : drops_.Start(now)) {
    // Storage nodes date a late write by its arrival, and may have passed it on.
    if (drop.late.lost_until > 0) drop.at = unix_now;
    drop.late = late_writes_.BeginSweep(drop.root, unix_now);
    drop.keys.insert(drop.late.keys.begin(), drop.late.keys.end());
    if (drop.late.lost_until > 0) {
      drop.next_sweep_by = SteadyClock().Now() + drop.late.lost_until - unix_now;
    }
    BeginDrop(drop);
  }
}

void ThreadedStore::TakeSearches() {
  std::shared_ptr<OwnerlessSearch> search;
  {
    MutexLock lock(mutex_);
    search = std::exchange(next_search_, nullptr);
  }
  if (search == nullptr) return;
  ++running_search_count_;
  BeginSearch(search);
}

void ThreadedStore::EndSearch(OwnerlessSearch& search, OwnerlessSearch::Result result) {
  search.result.store(result);
  --running_search_count_;
  Wake();  // Another search may be waiting.
}

std::vector<BlockHash> ThreadedStore::StoredRootAndOwners(const BlockHash& root) const {
  std::vector<BlockHash> roots = owners().OwnersOf(root);
  roots.push_back(root);
  for (BlockHash& each : roots) each = codec_.StoredRoot(each);
  return roots;
}

LateWrites::Write ThreadedStore::BeginWrite(const BlockHash& root, std::string key) {
  LateWrites::Write write = {StoredRootAndOwners(root), std::move(key)};
  late_writes_.Begin(write);
  return write;
}

void ThreadedStore::EndWrite(const LateWrites::Write& write) {
  late_writes_.End(write);
  for (const BlockHash& root : write.roots) drops_.NoteWrite(root, write.key);
}

void ThreadedStore::NoteLostWrite(const LateWrites::Write& write) {
  late_writes_.NoteLost(write, UnixTimeUs());
}

bool ThreadedStore::IsBeingDropped(const BlockHash& root) const {
  const auto waits = [this](const BlockHash& each) { return drops_.Contains(each); };
  return drops_.count() > 0 && std::ranges::any_of(StoredRootAndOwners(root), waits);
}

// Another server's clear binds this one from its reply on, which is sooner than Tend notices it.
// Offers need no check of their own, because they follow a search.
void ThreadedStore::RefreshDrops(const std::vector<Message>& messages) {
  if (options_.mark_folders.empty()) return;
  std::set<BlockHash> roots;
  for (const Message& message : messages) {
    if (const auto* find = std::get_if<StoreFind>(&message)) roots.insert(find->root);
    if (const auto* load = std::get_if<StoreLoad>(&message)) roots.insert(load->root);
  }
  for (const BlockHash& root : roots) {
    for (const BlockHash& each : StoredRootAndOwners(root)) drops_.Refresh(each);
  }
}

void ThreadedStore::Deliver(Message message, TimeUs now) {
  const BlockHash root = std::visit([](const auto& each) { return each.root; }, message);
  if (!IsBeingDropped(root)) {
    return std::visit([&](auto& each) { Take(std::move(each), now); }, message);
  }
  if (const StoreFind* find = std::get_if<StoreFind>(&message)) {
    if (find->ticket != 0) new_replies_.found.push_back({find->ticket, {}});
  } else if (StoreLoad* load = std::get_if<StoreLoad>(&message)) {
    totals_.missing_blocks += load->blocks.size();
    load->loaded = 0;
    new_replies_.loaded.push_back(std::move(*load));
  } else if (std::holds_alternative<StoreOffer>(message)) {
    ++totals_.dropped_blocks;
  }
}

// If the order is not kept, the root's notes stay for the next clear.
void ThreadedStore::DropOwned(const Drop& drop, const BlockHash& stored_root) {
  drops_.Add({stored_root, drop.client, UnixTimeUs(), drop.root}).IgnoreError();
}

void ThreadedStore::EndDrop(const Drop& drop, bool confirmed, std::string refusal) {
  drops_.End(drop, confirmed, SteadyClock().Now());
  drop_refusals_.erase(drop.root);
  if (!refusal.empty()) drop_refusals_.emplace(drop.root, std::move(refusal));
}

void ThreadedStore::Publish(Condition condition) {
  // Another server may have finished a drop that was refused here.
  while (!drop_refusals_.empty() && !drops_.Contains(drop_refusals_.begin()->first)) {
    drop_refusals_.erase(drop_refusals_.begin());
  }
  if (condition.problem.empty() && !drop_refusals_.empty()) {
    condition.problem = drop_refusals_.begin()->second;
  }
  {
    MutexLock lock(mutex_);
    // A store that has never answered keeps the problem that it began with.
    if (!condition_.tried && !condition.tried) condition.problem = condition_.problem;
    condition.tried |= condition_.tried;
    has_failed_ |= condition.tried && !condition.problem.empty();
    condition_ = condition;
    numbers_ = totals_;
  }
  mailbox_.Reply(&new_replies_);
  if (condition.tried) published_.NotifyAll();
  LogChange();
}

// One line when a problem begins, one if it turns out to be the login, and one when it is over.
void ThreadedStore::LogChange() {
  std::string line;
  {
    MutexLock lock(mutex_);
    const bool has_problem = !condition_.problem.empty();
    const bool is_new = has_problem != problem_logged_ || (condition_.refused && !refusal_logged_);
    if (!opened_ || !condition_.tried || !is_new) return;
    problem_logged_ = has_problem;
    refusal_logged_ = condition_.refused;
    line = has_problem ? condition_.problem : "the store works again";
  }
  options_.log("--kv-remote: " + line);
}

void ThreadedStore::WaitForEvents(TimeUs now) {
  std::vector<pollfd> events = {{wake_.get(), POLLIN, 0}};
  const TimeUs until = std::min({AddEvents(now, &events), now + kMaxWaitUs, drops_.NextDue()});
  if (until <= now) return;
  poll(events.data(), events.size(), static_cast<int>((until - now + 999) / 1000));
  eventfd_t ignored = 0;
  eventfd_read(wake_.get(), &ignored);
}

}  // namespace kvasir
