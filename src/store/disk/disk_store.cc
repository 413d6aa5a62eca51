#include "store/disk/disk_store.h"

#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <filesystem>
#include <system_error>
#include <utility>

#include "base/byte_size.h"
#include "base/unix_time.h"

namespace kvasir {
namespace {

constexpr int kWorkers = 8;
constexpr int kNiceness = 10;
constexpr std::chrono::seconds kKeeperTurn{1};
constexpr TimeUs kWatcherTurnUs = 1'000'000;
constexpr uint32_t kReadEveryTurns = 10;  // By a process that cannot write.
constexpr uint32_t kAdoptEveryTurns = 60;
// Tidying lists every root, so it pauses for kTidyPauseUs per kRootsForTidyPause roots.
constexpr TimeUs kTidyPauseUs = 100'000;
constexpr size_t kRootsForTidyPause = 100;
// A use updates the time of the block's file only if that time is older by more than this.
constexpr TimeUs kRememberUseUs = 600'000'000;
constexpr size_t kSampledFiles = 16;  // For each question.

TimeUs SteadyNow() { return SteadyClock().Now(); }

}  // namespace

Status DiskStore::MakeDirectory(const Options& options) {
  std::error_code error;
  const bool created = std::filesystem::create_directories(options.directory, error);
  if (!error && ::access(options.directory.c_str(), R_OK | X_OK) != 0) {
    error = std::error_code(errno, std::generic_category());
  }
  if (error) {
    return InvalidArgument("{}: {}; choose another directory", options.directory, error.message());
  }
  struct statvfs disk {};
  if (::statvfs(options.directory.c_str(), &disk) == 0 &&
      options.max_bytes > uint64_t{disk.f_blocks} * disk.f_frsize) {
    return InvalidArgument("{}: {} do not fit on this disk, which has {} in all; give less",
                           options.directory, ShownBytes(options.max_bytes),
                           ShownBytes(uint64_t{disk.f_blocks} * disk.f_frsize));
  }
  if (created) ::chmod(options.directory.c_str(), 0700);
  return OkStatus();
}

StatusOr<std::unique_ptr<DiskStore>> DiskStore::Open(Options options, BlockCodec codec) {
  if (!options.absent_disk.has_value() && !options.only_erases)
    KV_RETURN_IF_ERROR(MakeDirectory(options));
  if (options.max_bytes != 0 && options.max_bytes < codec.largest_sealed_bytes()) {
    return InvalidArgument("{}: {} are less than one block of KV, which has {}; give more",
                           options.directory, ShownBytes(options.max_bytes),
                           ShownBytes(codec.largest_sealed_bytes()));
  }
  return std::unique_ptr<DiskStore>(new DiskStore(std::move(options), std::move(codec)));
}

DiskStore::DiskStore(Options options, BlockCodec codec)
    : options_(std::move(options)),
      codec_(std::move(codec)),
      wall_minus_steady_us_(UnixTimeUs() - SteadyNow()),
      files_(options_.absent_disk.has_value() ? *options_.absent_disk
                                              : FolderDisk::Of(options_.directory)),
      index_(options_.evict_by_uses),
      space_(options_.max_bytes, files_, index_),
      drops_(files_, index_, options_.keeps_clears) {
  if (!options_.absent_disk.has_value()) drops_.AdoptEarlierMarks();
  threads_.emplace_back([this] { Keep(); });
  const int worker_count = options_.only_erases ? 1 : kWorkers;
  for (int i = 0; i < worker_count; ++i) threads_.emplace_back([this] { Work(); });
}

DiskStore::~DiskStore() {
  drop_calls_.Finish();
  mailbox_.Close();
  WakeKeeper();
  for (std::thread& thread : threads_) thread.join();
}

void DiskStore::Load(StoreLoad load) {
  mailbox_.Post(std::move(load));
  mailbox_.WakeAll();  // Each block is a job.
}

void DiskStore::DropRoot(const BlockHash& root) {
  OrderDrop(root);
  drop_calls_.Post([this, root] { CarryOutDrop(root, [this] { drop_calls_.NoteProgress(); }); });
}

void DiskStore::DropRootNow(const BlockHash& root, const std::function<void()>& on_step) {
  OrderDrop(root);
  CarryOutDrop(root, on_step);
}

void DiskStore::OrderDrop(const BlockHash& root) {
  mailbox_.With([&](DiskQueue& queue) { queue.DropRoot(root); });
  for (const BlockHash& stored : codec_.ClearedRoots(root))
    drops_.Order(stored, options_.owners->ClientOf(root));
}

void DiskStore::CarryOutDrop(const BlockHash& root, const std::function<void()>& on_step) {
  {
    // A write that has left the queue must reach the index before its root is erased there.
    MutexLock lock(write_end_mutex_);
    mailbox_.With([&](DiskQueue& queue) { queue.DropRoot(root); });
  }
  for (const BlockHash& stored : codec_.ClearedRoots(root)) drops_.CarryOut(stored, on_step);
  untidy_.store(true);
  WakeKeeper();
}

// The roots of a dropped owner have no drops of their own until the disk has listed them.
bool DiskStore::IsHidden(const BlockHash& root) const {
  const auto is_dropped = [this](const BlockHash& owner) {
    return drops_.AwaitsRename(codec_.StoredRoot(owner));
  };
  return (drops_.count() > 0 && std::ranges::any_of(options_.owners->OwnersOf(root), is_dropped)) ||
         drops_.IsHidden(codec_.StoredRoot(root));
}

std::vector<BlockHash> DiskStore::RootsOf(const BlockHash& stored_owner) const {
  return files_.RootsOf(stored_owner);
}

int DiskStore::NoteOwners(const BlockHash& root, const std::optional<BlockHash>& member) const {
  files_.NoteModel(codec_.StoredRoot(root), options_.model);
  for (const BlockHash& owner : options_.owners->OwnersOf(root, member)) {
    if (const int error = files_.NoteOwner(codec_.StoredRoot(root), codec_.StoredRoot(owner))) {
      return error;
    }
  }
  return 0;
}

std::vector<std::shared_ptr<const OwnerlessSearch>> DiskStore::SearchOwnerless() {
  const auto search = std::make_shared<OwnerlessSearch>(options_.directory);
  Search({search, [](const std::vector<BlockHash>& roots) { return !roots.empty(); }});
  return {search};
}

void DiskStore::CancelWrites(const BlockHash& name) {
  MutexLock lock(write_end_mutex_);
  while (mailbox_.With([&](DiskQueue& queue) { return queue.Cancel(name); }))
    write_ended_.Wait(write_end_mutex_);
}

void DiskStore::Erase(const BlockHash& stored_root, const BlockHash& stored_name) {
  const DiskChange change = {DiskChange::Kind::kErased, {stored_name, stored_root}};
  index_.Apply(change);
  index_.TellOthers({&change, 1});
  files_.Remove(change.entry);
}

bool DiskStore::Contains(const BlockHash& stored_root, const BlockHash& stored_name) const {
  if (drops_.IsHidden(stored_root)) return false;
  return was_read() ? index_.Contains(stored_name) : files_.Exists({stored_name, stored_root});
}

std::vector<UnconfirmedDrop> DiskStore::UnconfirmedDrops(const BlockHash& root) const {
  std::vector<UnconfirmedDrop> drops;
  for (const BlockHash& stored_root : codec_.ClearedRoots(root)) {
    if (drop_calls_.is_stalled() && drops_.AwaitsRename(stored_root)) {
      return {{options_.directory, "the disk does not answer, so a restart would forget the clear",
               /*will_retry=*/false}};
    }
    if (auto drop = drops_.Unconfirmed(stored_root)) drops.push_back(*std::move(drop));
  }
  return drops;
}

bool DiskStore::Recover() {
  MutexLock lock(mutex_);
  return numbers_.dropped_blocks > 0 && (problem_.empty() || has_room_again_);
}

StoreNumbers DiskStore::numbers() const {
  StoreNumbers numbers;
  {
    MutexLock lock(mutex_);
    numbers = numbers_;
  }
  numbers.blocks = index_.blocks();
  numbers.bytes = index_.bytes();
  numbers.limit_bytes = space_.usable_bytes();
  numbers.evicted_blocks = space_.evicted_blocks();
  numbers.pending_drops = drops_.count();
  return numbers;
}

std::string DiskStore::problem() const {
  if (watched_calls_.is_stalled()) return HangProblem();
  if (files_.disk().hangs() && !was_read())
    return fmt::format("KV is not saved in {}: {}", options_.directory, kHangingDisk);
  if (std::string failure = drops_.problem(); !failure.empty()) return failure;
  MutexLock lock(mutex_);
  return problem_;
}

bool DiskStore::was_read() const {
  MutexLock lock(mutex_);
  return was_read_;
}

void DiskStore::WaitUntilRead() {
  MutexLock lock(mutex_);
  while (!was_read_) keeper_woken_.Wait(mutex_);
}

void DiskStore::FollowOthers() {
  const uint64_t written_bytes = index_.FollowOthers();
  MutexLock lock(mutex_);
  budget_.NoteWritesOfOthers(written_bytes);
  written_today_.store(budget_.written_bytes());
}

// Says why blocks are not saved, once; empty: they are.
void DiskStore::SetProblem(const std::string& reason) {
  const std::string problem =
      reason.empty() ? "" : "KV is not saved in " + options_.directory + ": " + reason;
  {
    MutexLock lock(mutex_);
    if (problem == problem_) return;
    problem_ = problem;
  }
  if (!options_.log) return;
  options_.log(problem.empty() ? "KV is saved in " + options_.directory + " again" : problem);
}

// The steady clock stands still while a laptop sleeps. Smaller changes of the difference are noise,
// which would upset the order of a prefix's blocks.
TimeUs DiskStore::StampOf(TimeUs steady_time) {
  constexpr TimeUs kMinSleepUs = 2'000'000;
  const TimeUs wall_now = UnixTimeUs();
  const TimeUs difference = wall_now - SteadyNow();
  if (difference > wall_minus_steady_us_.load() + kMinSleepUs)
    wall_minus_steady_us_.store(difference);
  return steady_time + wall_minus_steady_us_.load();
}

// The workers.

void DiskStore::Work() {
  ::setpriority(PRIO_PROCESS, 0, kNiceness);  // On Linux, of this thread.
  while (const std::optional<DiskQueue::Job> job = mailbox_.Take()) {
    std::visit([this](const auto& each) { Do(each); }, *job);
  }
}

void DiskStore::Do(const StoreErase& erase) {
  FollowOthers();
  const BlockHash stored_root = codec_.StoredRoot(erase.root);
  for (const BlockHash& name : erase.names) Erase(stored_root, codec_.StoredName(name, 0));
}

void DiskStore::Do(const DiskQueue::Searches& searches) {
  using Result = OwnerlessSearch::Result;
  const std::vector<BlockHash> roots = files_.OwnerlessRoots();
  for (const auto& [awaited, finds_some] : searches) {
    if (const std::shared_ptr<OwnerlessSearch> search = awaited.lock())
      search->result.store(finds_some(roots) ? Result::kSome : Result::kNone);
  }
  mailbox_.With([](DiskQueue& queue) { queue.EndSearches(); });
  mailbox_.WakeOne();
}

void DiskStore::Do(const StoreFind& find) {
  FollowOthers();
  const TimeUs now = StampOf(SteadyNow());
  StoreReplies replies;
  StoreReplies::Found& found = replies.found.emplace_back();
  found.ticket = find.ticket;
  std::vector<DiskChange> changes;
  const BlockHash stored_root = codec_.StoredRoot(find.root);
  const size_t count = IsHidden(find.root) ? 0 : find.names.size();
  // The user may delete files. So those that may be loaded are checked, and the last few others.
  // The index answers for the rest, unless a file was missing.
  size_t samples = find.ticket == 0 ? 0 : kSampledFiles;
  for (size_t i = count; i-- > find.first;) {
    for (uint32_t group = 0; group < find.group_count; ++group) {
      const BlockHash name = codec_.StoredName(find.names[i], group);
      const DiskIndex::Entry block = {name, stored_root, 0, now - static_cast<TimeUs>(i)};
      if (Holds(block, /*checks_file=*/samples > 0 || i + find.needed >= count, &changes)) {
        found.groups.resize(std::max(found.groups.size(), i + 1));
        found.groups[i] |= static_cast<uint8_t>(1 << group);
        if (samples > 0) --samples;
      } else if (!changes.empty() && changes.back().kind == DiskChange::Kind::kErased) {
        samples = SIZE_MAX;
      }
    }
  }
  index_.TellOthers(changes);
  // An earlier release may have saved them.
  if (!found.groups.empty()) NoteOwners(find.root, find.member);
  if (find.ticket == 0) return;
  replies.Stamp(SteadyNow());
  mailbox_.Reply(&replies);
}

// Whether the block is there; if so, notes the use. Until the directory has been listed, the file
// decides also without `checks_file`.
bool DiskStore::Holds(const DiskIndex::Entry& block, bool checks_file,
                      std::vector<DiskChange>* changes) {
  const auto [before, listed] = index_.NoteUse(block.name, block.stamp);
  if (listed && !before.has_value()) return false;
  if ((checks_file || !listed) && !files_.Exists(block)) {
    if (!before.has_value()) return false;
    index_.Apply(changes->emplace_back(DiskChange{DiskChange::Kind::kErased, block}));
    return false;
  }
  changes->push_back({DiskChange::Kind::kUsed, block});
  if (before.has_value() && block.stamp - *before > kRememberUseUs) files_.SetStamp(block);
  return true;
}

void DiskStore::Do(const DiskQueue::BlockRead& job) {
  StoreLoad& shared = job.reading->load;
  const bool read = job.wanted && !mailbox_.closed() && SteadyNow() < shared.deadline &&
                    Read(shared.root, shared.blocks[job.block]);
  std::optional<StoreLoad> load =
      mailbox_.With([&](DiskQueue& queue) { return queue.EndRead(job, read); });
  if (!load.has_value()) return;
  {
    MutexLock lock(mutex_);
    numbers_.missing_blocks += load->blocks.size() - load->loaded;
    numbers_.loaded_blocks += load->loaded;
    for (uint32_t i = 0; i < load->loaded; ++i) {
      numbers_.loaded_bytes += codec_.sealed_bytes(load->blocks[i].group);
    }
  }
  StoreReplies replies;
  replies.loaded.push_back(*std::move(load));
  replies.Stamp(SteadyNow());
  mailbox_.Reply(&replies);
}

bool DiskStore::Read(const BlockHash& root, const StoreLoad::Block& block) {
  if (IsHidden(root)) return false;
  const BlockHash stored_root = codec_.StoredRoot(root);
  const BlockHash name = codec_.StoredName(block.name, block.group);
  const std::span<std::byte> buffer = block.buffer.bytes();
  const size_t bytes = codec_.sealed_bytes(block.group);
  std::optional<size_t> got;
  watched_calls_.RunHere([&] {
    got = files_.Read({name, stored_root}, buffer.first(BlockBuffers::WholePages(bytes)));
  });
  if (got >= bytes && codec_.Open(name, block.group, buffer.first(bytes))) return true;
  FollowOthers();
  // If it was evicted while we read it, its file has another block now.
  if (!index_.Contains(name)) return false;
  if (!got.has_value()) {
    index_.Apply({DiskChange::Kind::kErased, {name, stored_root}});
    return false;
  }
  Erase(stored_root, name);
  MutexLock lock(mutex_);
  ++numbers_.damaged_blocks;
  return false;
}

void DiskStore::Do(const std::shared_ptr<DiskQueue::Writing>& writing) {
  const StoreOffer& offer = writing->offer;
  DiskIndex::Entry entry;
  entry.name = codec_.StoredName(offer.name, offer.group);
  entry.root = codec_.StoredRoot(offer.root);
  entry.bytes = BlockBuffers::WholePages(codec_.sealed_bytes(offer.group));
  entry.stamp = StampOf(offer.used_at) - static_cast<TimeUs>(offer.index);
  FollowOthers();
  const bool is_there = !offer.replace && index_.Contains(entry.name);
  const bool writes = !is_there && MayWrite(entry.bytes);
  const int error = writes ? Write(offer, entry) : 0;
  MutexLock ending(write_end_mutex_);
  write_ended_.NotifyAll();
  const bool dropped = mailbox_.With([&](DiskQueue& queue) { return queue.EndWrite(writing); });
  mailbox_.WakeOne();
  if (!dropped && (is_there || (writes && error == 0))) offer.NoteSaved();
  if (!writes) return;
  if (dropped) files_.Remove(entry);
  const bool stored = error == 0 && !dropped;
  space_.Release(entry, stored);
  const std::string failure = error == 0 ? "" : std::generic_category().message(error);
  {
    MutexLock lock(mutex_);
    ++(stored ? numbers_.stored_blocks : numbers_.dropped_blocks);
    if (stored) numbers_.written_bytes += entry.bytes;
    if (dropped) return;
    budget_.NoteWrite(entry.bytes, error, SteadyNow());
    written_today_.store(budget_.written_bytes());
    write_failure_ = failure;
    has_room_again_ = false;
  }
  SetProblem(failure);
}

// Reserves room, which the caller must release. Returns 0 or the errno.
int DiskStore::Write(const StoreOffer& offer, const DiskIndex::Entry& entry) {
  const auto write = [&](const std::optional<DiskIndex::Entry>& evicted) {
    int error = 0;
    watched_calls_.RunHere([&] {
      files_.MakeFolder(entry.root);
      NoteOwners(offer.root, offer.member);
      error = files_.Write(entry, offer.buffer.bytes().first(entry.bytes), evicted);
    });
    // A block without its notes would escape a clear, and the empty folder may have lost them.
    if (error == 0 && (error = NoteOwners(offer.root, offer.member)) != 0) files_.Remove(entry);
    if (error == 0 && !evicted.has_value()) space_.NoteNewFile();
    return error;
  };
  offer.Sealed(codec_);
  const uint64_t lowerings = space_.lowering_count();
  const int error = write(space_.Reserve(entry));
  if (error == 0 || !space_.YieldToQuota(entry, error, lowerings)) return error;
  if (!warned_of_quota_.exchange(true) && options_.log) {
    options_.log(
        fmt::format("warning: the file system's quota is full, so {} keeps only {} of KV for now; "
                    "give it a smaller size to leave room for other files",
                    options_.directory, ShownBytes(space_.usable_bytes())));
  }
  return write(std::nullopt);
}

// Counts the block as dropped if the answer is no.
bool DiskStore::MayWrite(uint64_t bytes) {
  const bool writable = index_.journal() != nullptr && bytes <= space_.usable_bytes();
  const uint64_t limit_bytes = space_.limit_bytes();
  MutexLock lock(mutex_);
  offered_bytes_ = std::min(bytes, limit_bytes);
  if (writable && budget_.Allows(bytes, limit_bytes, SteadyNow())) return true;
  ++numbers_.dropped_blocks;
  return false;
}

// The keeper.

void DiskStore::WakeKeeper() {
  MutexLock lock(mutex_);
  keeper_wanted_ = true;
  keeper_woken_.NotifyAll();
}

void DiskStore::Keep() {
  std::string logged_drop_problem;
  for (uint32_t turn = 0;; ++turn) {
    // The first turn has normal priority, because the first requests may need blocks on the disk.
    if (turn == 1) ::setpriority(PRIO_PROCESS, 0, kNiceness);
    const std::shared_ptr<DiskJournal> journal = OpenJournal();
    FollowOthers();
    if (!options_.only_erases) TendBlocks(journal.get(), turn);
    if (turn == 0) AllowWrites();
    index_.FreeErased();
    if (journal != nullptr) Tidy();
    if (journal != nullptr && turn % kAdoptEveryTurns == 0) drops_.AdoptFolders();
    drops_.DeleteFolders();
    const std::string failure = drops_.problem();
    const bool is_new = failure != std::exchange(logged_drop_problem, failure);
    if (is_new && !failure.empty() && options_.log) options_.log(failure);
    if (!WaitForNextTurn()) return;
  }
}

// Lists the directory if that is due, and keeps it within its limit. `journal` may be null.
void DiskStore::TendBlocks(const DiskJournal* journal, uint32_t turn) {
  if (index_.must_list() || (journal == nullptr && turn % kReadEveryTurns == 0)) {
    ReadDirectory(/*alone=*/turn == 0 && journal != nullptr && !journal->IsShared());
  }
  const bool disk_has_room = space_.Measure();
  if (journal == nullptr) return;
  if (turn == 0 || journal->IsShared()) WarnOfShrinking(journal->IsShared());
  space_.EvictToLimit();
  ReportRoom(disk_has_room);
  RememberToday(*journal);
}

// Before the directory has been read, a block may be there without our knowing it.
void DiskStore::AllowWrites() {
  mailbox_.With([](DiskQueue& queue) { queue.AllowWrites(); });
  mailbox_.WakeAll();
  MutexLock lock(mutex_);
  was_read_ = true;
  keeper_woken_.NotifyAll();
}

// False if the store ends.
bool DiskStore::WaitForNextTurn() {
  const auto wake = std::chrono::steady_clock::now() + kKeeperTurn;
  {
    MutexLock lock(mutex_);
    while (!keeper_wanted_ && keeper_woken_.WaitUntil(mutex_, wake)) {
    }
    keeper_wanted_ = false;
  }
  return !mailbox_.closed();
}

// Opens it at the start, and again if the directory was removed. nullptr if that fails.
std::shared_ptr<DiskJournal> DiskStore::OpenJournal() {
  std::shared_ptr<DiskJournal> journal = index_.journal();
  // Another folder of the same name may lie under the mount point, and must get no blocks.
  if (journal != nullptr && !journal->WasRemoved() && !files_.disk().IsUnmounted()) {
    journal->Trim();
    return journal;
  }
  if (options_.only_erases && ::access(options_.directory.c_str(), F_OK) != 0) return nullptr;
  const bool is_unmounted = EnsurePrivateFolder(files_.disk()) == ENODEV;
  StatusOr<std::shared_ptr<DiskJournal>> opened = Internal("{}", kUnmountedDisk);
  if (!is_unmounted) opened = DiskJournal::Open(options_.directory);
  SetProblem(std::string(MessageOf(opened.status())));
  journal = opened.ok() ? *opened : nullptr;
  remembered_ = opened.ok() ? journal->ReadDay() : DiskJournal::Day();
  {
    MutexLock lock(mutex_);
    budget_.Resume(remembered_);
  }
  index_.SetJournal(journal);
  return journal;
}

// `alone` is as in DiskFiles::List.
void DiskStore::ReadDirectory(bool alone) {
  DiskIndex listed(options_.evict_by_uses);
  index_.BeginListing();
  files_.List(alone, &listed);
  index_.EndListing(std::move(listed));
}

// Servers with equal limits also exceed them for a moment, but only by a little.
void DiskStore::WarnOfShrinking(bool is_shared) {
  const uint64_t bytes = index_.bytes();
  const uint64_t limit_bytes = space_.limit_bytes();
  const uint64_t margin_bytes = limit_bytes / 8 + kWorkers * codec_.largest_sealed_bytes();
  if (bytes <= limit_bytes + margin_bytes || !options_.log) return;
  if (std::exchange(warned_of_shrinking_, true)) return;
  options_.log(fmt::format(
      "warning: {} holds {} of KV, but this process allows {}, so it evicts the rest now{}",
      options_.directory, ShownBytes(bytes), ShownBytes(limit_bytes),
      is_shared ? ". Other processes use this directory too; give all the same size" : ""));
}

// Removes what evicted and dropped roots have left.
void DiskStore::Tidy() {
  if (SteadyNow() < next_tidy_at_) return;
  const uint64_t evictions = space_.evicted_blocks();
  const bool has_evicted = std::exchange(tidied_evictions_, evictions) != evictions;
  if (!untidy_.exchange(false) && !has_evicted) return;
  const size_t count = files_.Tidy([this](const BlockHash& root) { return index_.HasRoot(root); });
  next_tidy_at_ = SteadyNow() + static_cast<TimeUs>(count / kRootsForTidyPause) * kTidyPauseUs;
}

// Makes a lack of room the store's problem, for as long as it lasts.
void DiskStore::ReportRoom(bool disk_has_room) {
  const uint64_t limit_bytes = space_.limit_bytes();
  const bool lacked_room = lacked_room_;
  std::string reason;
  {
    MutexLock lock(mutex_);
    reason =
        budget_.WhyNoRoom(std::max(codec_.largest_sealed_bytes(), offered_bytes_), limit_bytes);
    has_room_again_ |= disk_has_room && budget_.NoteFreeSpace();
    lacked_room_ = !reason.empty();
    if (!lacked_room_) reason = write_failure_;
  }
  if (lacked_room_ || lacked_room) SetProblem(reason);
}

// The limit of a day holds for all servers that use the directory.
void DiskStore::RememberToday(const DiskJournal& journal) {
  DiskJournal::Day today;
  {
    MutexLock lock(mutex_);
    today = budget_.Today(UnixTimeUs());
    written_today_.store(budget_.written_bytes());
  }
  // An idle server writes nothing.
  if (today != std::exchange(remembered_, today)) journal.WriteDay(today);
}

// The watcher.

// Returns the pause until its next turn.
TimeUs DiskStore::Watch() {
  const bool hangs = watched_calls_.is_stalled();
  const bool hung = std::exchange(warned_of_hang_, hangs);
  if (hangs != hung && options_.log)
    options_.log(hangs ? HangProblem() : "the disk of " + options_.directory + " answers again");
  if (watched_calls_.silence_us() == 0)
    watched_calls_.Post([directory = options_.directory] { FolderDisk::WaitFor(directory); });
  return kWatcherTurnUs;
}

std::string DiskStore::HangProblem() const {
  return fmt::format("KV is not saved in {}: {}", options_.directory, FolderDisk::kLongHang);
}

}  // namespace kvasir
