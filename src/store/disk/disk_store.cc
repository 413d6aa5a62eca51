#include "store/disk/disk_store.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <chrono>
#include <filesystem>
#include <random>
#include <system_error>
#include <utility>

#include "base/byte_size.h"
#include "io/descriptor.h"

namespace kvasir {
namespace {

constexpr int kWorkers = 8;
constexpr uint32_t kMaxWriters = 2;  // The others are left for loads, for which requests wait.
constexpr int kNiceness = 10;
constexpr size_t kMaxWaitingUses = 256;
constexpr std::chrono::seconds kKeeperTurn{1};
constexpr uint32_t kReadEveryTurns = 10;  // By a process that cannot write.
constexpr TimeUs kDayUs = 86'400'000'000;
constexpr uint64_t kWritesADay = 10;  // Multiples of the directory's limit.
// Free space that a directory with a size limit leaves to others, at most a tenth of the disk.
constexpr uint64_t kSpareBytes = 64 << 20;
// A use updates the time of the block's file only if that time is older by more than this.
constexpr TimeUs kRememberUseUs = 600'000'000;
// An unfinished file of this age has no writer any more.
constexpr time_t kAbandonedSeconds = 600;
constexpr const char* kUnfinished = "writing-";
constexpr const char* kDropped = "dropped-";

TimeUs SteadyNow() { return SteadyClock().Now(); }

TimeUs WallNow() {
  return std::chrono::duration_cast<std::chrono::microseconds>(
             std::chrono::system_clock::now().time_since_epoch())
      .count();
}

timespec ToTimespec(TimeUs stamp) {
  return {static_cast<time_t>(stamp / 1'000'000), static_cast<long>(stamp % 1'000'000 * 1000)};
}

void SetStamp(int file, TimeUs stamp) {
  const timespec times[2] = {{0, UTIME_OMIT}, ToTimespec(stamp)};
  ::futimens(file, times);  // Without it the block only seems to have been used earlier.
}

struct CloseFolder {
  void operator()(DIR* folder) const { ::closedir(folder); }
};
using Folder = std::unique_ptr<DIR, CloseFolder>;

bool IsAbandoned(int folder, const char* name) {
  struct stat status {};
  return ::fstatat(folder, name, &status, AT_SYMLINK_NOFOLLOW) == 0 &&
         status.st_ctime + kAbandonedSeconds < WallNow() / 1'000'000;
}

void ApplyTo(DiskIndex* index, const DiskChange& change) {
  switch (change.kind) {
    case DiskChange::Kind::kWritten:
      index->Insert(change.entry);
      break;
    case DiskChange::Kind::kUsed:
      index->Use(change.entry.name, change.entry.stamp);
      break;
    case DiskChange::Kind::kErased:
      index->Erase(change.entry.name);
      break;
    case DiskChange::Kind::kRootErased:
      index->EraseRoot(change.entry.root);
      break;
  }
}

// Adds the blocks of one root to the index. `no_writers`: no process is writing a block.
void ReadFolder(const std::string& path, const BlockHash& root, bool no_writers, DiskIndex* index) {
  struct File {
    ino_t inode;
    BlockHash name;
  };
  std::vector<File> files;
  const Folder folder(::opendir(path.c_str()));
  if (folder == nullptr) return;
  const int folder_file = ::dirfd(folder.get());
  while (const dirent* file = ::readdir(folder.get())) {
    if (const std::optional<BlockHash> name = BlockHashFromHex(file->d_name)) {
      files.push_back({file->d_ino, *name});
    } else if (std::string_view(file->d_name).starts_with(kUnfinished) &&
               (no_writers || IsAbandoned(folder_file, file->d_name))) {
      ::unlinkat(folder_file, file->d_name, 0);
    }
  }
  // By inode, roughly the order on the disk: several times as fast as the order of the folder.
  std::sort(files.begin(), files.end(),
            [](const File& a, const File& b) { return a.inode < b.inode; });
  for (const File& file : files) {
    struct stat status {};
    if (::fstatat(folder_file, ToHex(file.name).c_str(), &status, AT_SYMLINK_NOFOLLOW) != 0 ||
        !S_ISREG(status.st_mode)) {
      continue;
    }
    const TimeUs stamp = TimeUs{status.st_mtim.tv_sec} * 1'000'000 + status.st_mtim.tv_nsec / 1000;
    index->Insert({file.name, root, static_cast<uint64_t>(status.st_size), stamp, 1});
  }
}

std::string ErrorText(int error) { return std::generic_category().message(error); }

std::string DropProblem(const std::string& directory, const std::string& error) {
  return fmt::format("cleared KV is not deleted in {}: {}", directory, error);
}

// Reads until `to` is full or the file ends; the number of bytes, or -1.
ssize_t ReadAll(int file, std::span<std::byte> to) {
  size_t done = 0;
  while (done < to.size()) {
    const ssize_t got = ::pread(file, to.data() + done, to.size() - done, static_cast<off_t>(done));
    if (got < 0 && errno == EINTR) continue;
    if (got < 0) return -1;
    if (got == 0) break;
    done += static_cast<size_t>(got);
  }
  return static_cast<ssize_t>(done);
}

// 0, or the error.
int WriteAll(int file, std::span<const std::byte> from) {
  size_t done = 0;
  while (done < from.size()) {
    const ssize_t put =
        ::pwrite(file, from.data() + done, from.size() - done, static_cast<off_t>(done));
    if (put < 0 && errno == EINTR) continue;
    if (put < 0) return errno;
    done += static_cast<size_t>(put);
  }
  return 0;
}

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
      wall_minus_steady_us_(WallNow() - SteadyNow()),
      direct_flag_(O_DIRECT),
      index_(options_.evict_by_uses) {
  threads_.emplace_back([this] { Keep(); });
  for (int i = 0; i < kWorkers; ++i) threads_.emplace_back([this] { Work(); });
}

DiskStore::~DiskStore() {
  {
    MutexLock lock(queue_mutex_);
    stopping_ = true;
  }
  work_came_.NotifyAll();
  keeper_woken_.NotifyAll();
  for (std::thread& thread : threads_) thread.join();
}

// The interface: queues of work.

void DiskStore::Find(StoreFind find) {
  {
    MutexLock lock(queue_mutex_);
    // A disk that hangs must not fill the memory with uses to remember.
    if (find.ticket == 0 && finds_.size() >= kMaxWaitingUses) return;
    finds_.push_back(std::move(find));
  }
  work_came_.NotifyOne();
}

void DiskStore::Load(StoreLoad load) {
  auto reading = std::make_shared<Reading>();
  reading->stored_root = codec_.StoredRoot(load.root);
  reading->loaded = load.blocks.size();
  reading->load = std::move(load);
  {
    MutexLock lock(queue_mutex_);
    readings_.push_back(std::move(reading));
  }
  work_came_.NotifyAll();
}

void DiskStore::Offer(StoreOffer offer) {
  {
    MutexLock lock(queue_mutex_);
    offers_.push_back(std::move(offer));
  }
  work_came_.NotifyOne();
}

void DiskStore::Poll(StoreReplies* replies) {
  MutexLock lock(queue_mutex_);
  replies_.MoveTo(replies);
}

void DiskStore::DropRoot(const BlockHash& root) {
  const BlockHash stored_root = codec_.StoredRoot(root);
  {
    MutexLock lock(queue_mutex_);
    std::erase_if(offers_, [&](const StoreOffer& offer) { return offer.root == root; });
    for (const auto& writing : writings_) writing->dropped |= writing->offer.root == root;
  }
  {
    MutexLock lock(mutex_);
    RenameFolder(stored_root, &drops_[stored_root]);
  }
  const DiskChange change = {DiskChange::Kind::kRootErased, {{}, stored_root}};
  Tell({&change, 1});
  {
    MutexLock lock(queue_mutex_);
    drop_came_ = true;
  }
  keeper_woken_.NotifyAll();
}

void DiskStore::Erase(const BlockHash& stored_root, const BlockHash& stored_name) {
  const DiskChange change = {DiskChange::Kind::kErased, {stored_name, stored_root}};
  {
    MutexLock lock(mutex_);
    Apply(change);
  }
  Tell({&change, 1});
  ::unlink((FolderOf(stored_root) + "/" + ToHex(stored_name)).c_str());
}

std::optional<uint64_t> DiskStore::SealedBytes(const BlockHash& stored_root,
                                               const BlockHash& stored_name) const {
  if (IsHidden(stored_root)) return std::nullopt;
  const std::string path = FolderOf(stored_root) + "/" + ToHex(stored_name);
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW));
  std::array<std::byte, BlockCodec::kHeaderBytes> header;
  if (file.get() < 0 || ReadAll(file.get(), header) != std::ssize(header)) return std::nullopt;
  return BlockCodec::SealedBytesOf(header);
}

// After this no process finds the root's blocks any more. The keeper deletes them.
void DiskStore::RenameFolder(const BlockHash& stored_root, Drop* drop) {
  const std::string folder =
      fmt::format("{}/{}{}-{}", options_.directory, kDropped, ::getpid(), next_file_.fetch_add(1));
  const int error = ::rename(FolderOf(stored_root).c_str(), folder.c_str()) == 0 ? 0 : errno;
  if (error == 0) drop->folders.push_back(folder);
  // A read-only file system refuses even if there is no such folder.
  drop->renamed = error == 0 || error == ENOENT ||
                  (::access(FolderOf(stored_root).c_str(), F_OK) != 0 && errno == ENOENT);
  drop->error = drop->renamed ? "" : ErrorText(error);
  Apply({DiskChange::Kind::kRootErased, {{}, stored_root}});
}

bool DiskStore::IsHidden(const BlockHash& stored_root) const {
  MutexLock lock(mutex_);
  const auto drop = drops_.find(stored_root);
  return drop != drops_.end() && !drop->second.renamed;
}

std::vector<UnconfirmedDrop> DiskStore::UnconfirmedDrops(const BlockHash& root) const {
  const BlockHash stored_root = codec_.StoredRoot(root);
  MutexLock lock(mutex_);
  const auto drop = drops_.find(stored_root);
  if (drop == drops_.end()) return {};
  return {{options_.directory, drop->second.error}};
}

StoreNumbers DiskStore::numbers() const {
  MutexLock lock(mutex_);
  StoreNumbers numbers = numbers_;
  numbers.blocks = index_.blocks();
  numbers.bytes = index_.bytes();
  numbers.limit_bytes = limit_bytes_;
  numbers.pending_drops = drops_.size();
  return numbers;
}

std::string DiskStore::problem() const {
  MutexLock lock(mutex_);
  for (const auto& [root, drop] : drops_) {
    if (!drop.error.empty()) return DropProblem(options_.directory, drop.error);
  }
  return problem_;
}

void DiskStore::WaitUntilRead() {
  MutexLock lock(queue_mutex_);
  while (!was_read_) keeper_woken_.Wait(queue_mutex_);
}

std::string DiskStore::FolderOf(const BlockHash& stored_root) const {
  return options_.directory + "/" + ToHex(stored_root);
}

std::string DiskStore::PathOf(const DiskIndex::Entry& block) const {
  return FolderOf(block.root) + "/" + ToHex(block.name);
}

// The index, and the other processes.

std::shared_ptr<DiskJournal> DiskStore::journal() const {
  MutexLock lock(mutex_);
  return journal_;
}

void DiskStore::Apply(const DiskChange& change) {
  ApplyTo(&index_, change);
  if (change.kind == DiskChange::Kind::kWritten) written_today_ += change.entry.bytes;
  if (meanwhile_.has_value()) meanwhile_->push_back(change);
}

void DiskStore::Tell(std::span<const DiskChange> changes) {
  if (const std::shared_ptr<DiskJournal> others = journal()) others->Append(changes);
}

void DiskStore::FollowOthers() {
  MutexLock following(follow_mutex_);
  const std::shared_ptr<DiskJournal> others = journal();
  if (others == nullptr) return;
  std::vector<DiskChange> changes;
  const bool whole = others->Read(&changes);
  MutexLock lock(mutex_);
  for (const DiskChange& change : changes) Apply(change);
  must_list_ |= !whole;
}

// Takes blocks out of the index until `room_bytes` more fit. The caller removes their files.
std::vector<DiskChange> DiskStore::Evict(uint64_t room_bytes) {
  std::vector<DiskChange> evicted;
  while (index_.bytes() + room_bytes > limit_bytes_) {
    const std::optional<DiskIndex::Entry> victim = index_.TakeVictim();
    if (!victim.has_value()) break;
    ++numbers_.evicted_blocks;
    Apply(evicted.emplace_back(DiskChange{DiskChange::Kind::kErased, *victim}));
  }
  return evicted;
}

// The workers.

void DiskStore::Work() {
  ::setpriority(PRIO_PROCESS, 0, kNiceness);  // On Linux, of this thread.
  while (true) {
    Job job = TakeJob();
    if (std::holds_alternative<Stop>(job)) return;
    if (StoreFind* find = std::get_if<StoreFind>(&job)) {
      Do(std::move(*find));
    } else if (const BlockRead* read = std::get_if<BlockRead>(&job)) {
      Do(*read);
    } else {
      Do(std::get<std::shared_ptr<Writing>>(job));
    }
  }
}

DiskStore::Job DiskStore::TakeJob() {
  MutexLock lock(queue_mutex_);
  while (true) {
    if (stopping_ && offers_.empty()) {
      work_came_.NotifyAll();  // So that all workers end.
      return Stop();
    }
    if (!finds_.empty()) {
      Job job = std::move(finds_.front());
      finds_.pop_front();
      return job;
    }
    if (!readings_.empty()) {
      const std::shared_ptr<Reading> reading = readings_.front();
      BlockRead job{reading, reading->next++};
      ++reading->under_way;
      if (reading->next >= reading->load.blocks.size()) readings_.pop_front();
      return job;
    }
    // Before the directory has been read, a block may be there without our knowing it.
    if (!offers_.empty() && was_read_ && writings_.size() < kMaxWriters) {
      writings_.push_back(std::make_shared<Writing>(Writing{std::move(offers_.front())}));
      offers_.pop_front();
      return writings_.back();
    }
    work_came_.Wait(queue_mutex_);
  }
}

void DiskStore::Do(StoreFind find) {
  FollowOthers();
  bool listed = false;
  {
    MutexLock lock(queue_mutex_);
    listed = was_read_;
  }
  const TimeUs now = wall_minus_steady_us_ + SteadyNow();
  StoreReplies::Found found;
  found.ticket = find.ticket;
  std::vector<DiskChange> changes;
  const BlockHash stored_root = codec_.StoredRoot(find.root);
  if (IsHidden(stored_root)) find.names.clear();
  for (size_t i = find.first; i < find.names.size(); ++i) {
    for (uint32_t group = 0; group < find.group_count; ++group) {
      const BlockHash name = codec_.StoredName(find.names[i], group);
      if (!Holds({name, stored_root, 0, now - static_cast<TimeUs>(i)}, listed, &changes)) continue;
      found.groups.resize(i + 1);
      found.groups[i] |= static_cast<uint8_t>(1 << group);
    }
  }
  Tell(changes);
  if (find.ticket == 0) return;
  found.ended_at = SteadyNow();
  MutexLock lock(queue_mutex_);
  replies_.found.push_back(std::move(found));
}

// Whether the block is there; if so, notes the use. The file decides, because the user may delete
// files, and because the index is empty until the directory has been `listed`.
bool DiskStore::Holds(const DiskIndex::Entry& block, bool listed,
                      std::vector<DiskChange>* changes) {
  std::optional<TimeUs> before;
  {
    MutexLock lock(mutex_);
    before = index_.Use(block.name, block.stamp);
    listed = listed && !must_list_ && !meanwhile_.has_value();
  }
  if (listed && !before.has_value()) return false;
  const std::string path = PathOf(block);
  if (::access(path.c_str(), F_OK) != 0) {
    if (!before.has_value()) return false;
    MutexLock lock(mutex_);
    Apply(changes->emplace_back(DiskChange{DiskChange::Kind::kErased, block}));
    return false;
  }
  changes->push_back({DiskChange::Kind::kUsed, block});
  if (before.has_value() && block.stamp - *before > kRememberUseUs) {
    const timespec times[2] = {{0, UTIME_OMIT}, ToTimespec(block.stamp)};
    ::utimensat(AT_FDCWD, path.c_str(), times, 0);
  }
  return true;
}

void DiskStore::Do(const BlockRead& job) {
  Reading& reading = *job.reading;
  bool read = true;
  {
    MutexLock lock(queue_mutex_);
    // Blocks after a missing one are of no use.
    read = job.block < reading.loaded && !stopping_;
  }
  read = read && SteadyNow() < reading.load.deadline && !IsHidden(reading.stored_root) &&
         Read(reading, &reading.load.blocks[job.block]);
  {
    MutexLock lock(queue_mutex_);
    if (!read) reading.loaded = std::min(reading.loaded, job.block);
    if (--reading.under_way > 0 || reading.next < reading.load.blocks.size()) return;
  }
  // Only the worker that ended last comes here.
  StoreLoad& load = reading.load;
  load.loaded = static_cast<uint32_t>(reading.loaded);
  {
    MutexLock lock(mutex_);
    numbers_.missing_blocks += load.blocks.size() - load.loaded;
    numbers_.loaded_blocks += load.loaded;
    for (uint32_t i = 0; i < load.loaded; ++i) {
      numbers_.loaded_bytes += codec_.sealed_bytes(load.blocks[i].group);
    }
  }
  load.ended_at = SteadyNow();
  MutexLock lock(queue_mutex_);
  replies_.loaded.push_back(std::move(load));
}

bool DiskStore::Read(const Reading& reading, StoreLoad::Block* block) {
  const BlockHash name = codec_.StoredName(block->name, block->group);
  const std::string path = FolderOf(reading.stored_root) + "/" + ToHex(name);
  const std::span<std::byte> sealed =
      block->buffer.bytes().first(codec_.sealed_bytes(block->group));
  ssize_t got = -1;
  const auto read_by = [&](int flags) {
    const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | flags));
    if (file.get() >= 0)
      got =
          ReadAll(file.get(), block->buffer.bytes().first(BlockBuffers::WholePages(sealed.size())));
    return got >= 0;
  };
  const int direct = direct_flag_.load();
  if (!read_by(direct) && errno == EINVAL && direct != 0) {
    direct_flag_.store(0);
    read_by(0);
  }
  if (got >= static_cast<ssize_t>(sealed.size()) && codec_.Open(name, block->group, sealed)) {
    return true;
  }
  FollowOthers();
  {
    MutexLock lock(mutex_);
    // If it was evicted while we read it, its file has another block now.
    if (!index_.Contains(name)) return false;
    if (got >= 0) ++numbers_.damaged_blocks;
    if (got < 0) Apply({DiskChange::Kind::kErased, {name, reading.stored_root}});
  }
  if (got >= 0) Erase(reading.stored_root, name);
  return false;
}

void DiskStore::Do(const std::shared_ptr<Writing>& writing) {
  const StoreOffer& offer = writing->offer;
  const std::span<std::byte> buffer =
      offer.buffer.bytes().first(BlockBuffers::WholePages(codec_.sealed_bytes(offer.group)));
  DiskIndex::Entry entry;
  entry.name = codec_.StoredName(offer.name, offer.group);
  entry.root = codec_.StoredRoot(offer.root);
  entry.bytes = buffer.size();
  entry.stamp = wall_minus_steady_us_ + offer.used_at - static_cast<TimeUs>(offer.index);
  FollowOthers();
  std::vector<DiskChange> evicted;
  bool dropped = false;
  {
    MutexLock lock(mutex_);
    const bool known = !offer.replace && index_.Contains(entry.name);
    dropped = known || journal_ == nullptr || write_pause_.Lasts(SteadyNow()) ||
              entry.bytes > limit_bytes_ ||
              written_today_ + entry.bytes > kWritesADay * limit_bytes_;
    if (dropped && !known) ++numbers_.dropped_blocks;
    if (!dropped) writing_bytes_ += entry.bytes;
    if (!dropped) evicted = Evict(writing_bytes_);
  }
  if (dropped) {
    EndWriting(writing);
    return;
  }
  offer.Sealed(codec_);
  Tell(evicted);
  for (size_t i = 1; i < evicted.size(); ++i) ::unlink(PathOf(evicted[i].entry).c_str());
  const std::string folder = FolderOf(entry.root);
  int error =
      Write(folder, evicted.empty() ? std::string() : PathOf(evicted[0].entry), entry, buffer);
  if (EndWriting(writing)) {
    ::unlink((folder + "/" + ToHex(entry.name)).c_str());
    error = ECANCELED;
  }
  NoteWritten(entry, error);
}

// Writes a new file, over the file `reused` if there is one. Returns 0 or the error.
int DiskStore::Write(const std::string& folder, const std::string& reused,
                     const DiskIndex::Entry& entry, std::span<const std::byte> bytes) {
  // Servers in different containers share a directory, and may have the same process id.
  thread_local std::mt19937_64 random(std::random_device{}());
  const std::string unfinished = fmt::format("{}/{}{:016x}", folder, kUnfinished, random());
  const std::string path = folder + "/" + ToHex(entry.name);
  const auto write = [&](int flags) {
    const Descriptor file(
        ::open(unfinished.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | flags, 0600));
    if (file.get() < 0) return errno;
    if (const int error = WriteAll(file.get(), bytes)) return error;
    struct stat status {};
    if (::fstat(file.get(), &status) == 0 && status.st_size > static_cast<off_t>(bytes.size()) &&
        ::ftruncate(file.get(), static_cast<off_t>(bytes.size())) != 0) {
      return errno;
    }
    SetStamp(file.get(), entry.stamp);
    return ::rename(unfinished.c_str(), path.c_str()) == 0 ? 0 : errno;
  };
  if (!reused.empty() && ::rename(reused.c_str(), unfinished.c_str()) != 0) {
    ::unlink(reused.c_str());
  }
  const int direct = direct_flag_.load();
  int error = write(direct);
  if (error == ENOENT) {  // The first block of its root, or the directory was removed.
    ::mkdir(options_.directory.c_str(), 0700);
    ::mkdir(folder.c_str(), 0700);
    error = write(direct);
  }
  if (error == EINVAL && direct != 0) {
    direct_flag_.store(0);
    error = write(0);
  }
  if (error != 0) ::unlink(unfinished.c_str());
  return error;
}

void DiskStore::NoteWritten(const DiskIndex::Entry& entry, int error) {
  const DiskChange change = {DiskChange::Kind::kWritten, entry};
  if (error == 0) Tell({&change, 1});
  {
    MutexLock lock(mutex_);
    writing_bytes_ -= entry.bytes;
    if (error != ECANCELED) disk_was_full_ = error == ENOSPC;
    if (error == 0) {
      Apply(change);
      ++numbers_.stored_blocks;
      numbers_.written_bytes += entry.bytes;
      write_pause_.Reset();
    } else {
      ++numbers_.dropped_blocks;
    }
    // Writes that fail together count once.
    if (error != 0 && error != ECANCELED && !write_pause_.Lasts(SteadyNow())) {
      write_pause_.Begin(SteadyNow());
    }
  }
  if (error != ECANCELED) SetProblem(error == 0 ? "" : ErrorText(error));
}

// Whether the root was dropped while the block was written.
bool DiskStore::EndWriting(const std::shared_ptr<Writing>& writing) {
  bool dropped = false;
  {
    MutexLock lock(queue_mutex_);
    std::erase(writings_, writing);
    dropped = writing->dropped;
  }
  work_came_.NotifyOne();
  return dropped;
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

// The keeper.

void DiskStore::Keep() {
  for (uint32_t turn = 0;; ++turn) {
    // The first turn has normal priority, because the first requests may need blocks on the disk.
    if (turn == 1) ::setpriority(PRIO_PROCESS, 0, kNiceness);
    const bool writes = OpenJournal();
    FollowOthers();
    bool lists = !writes && turn % kReadEveryTurns == 0;
    {
      MutexLock lock(mutex_);
      lists |= must_list_;
    }
    if (lists) ReadDirectory();
    FitToSpace();
    if (writes) RememberToday();
    {
      MutexLock lock(queue_mutex_);
      was_read_ = true;
    }
    work_came_.NotifyAll();
    keeper_woken_.NotifyAll();
    RemoveDropped();
    MutexLock lock(queue_mutex_);
    const auto wake = std::chrono::steady_clock::now() + kKeeperTurn;
    while (!stopping_ && !drop_came_ && keeper_woken_.WaitUntil(queue_mutex_, wake)) {
    }
    if (stopping_) return;
    drop_came_ = false;
  }
}

// Opens it at the start, and again if the directory was removed. False if that fails.
bool DiskStore::OpenJournal() {
  if (const std::shared_ptr<DiskJournal> open = journal(); open != nullptr && !open->WasRemoved()) {
    open->Trim();
    return true;
  }
  ::mkdir(options_.directory.c_str(), 0700);
  const StatusOr<std::shared_ptr<DiskJournal>> opened = DiskJournal::Open(options_.directory);
  SetProblem(std::string(MessageOf(opened.status())));
  remembered_ = opened.ok() ? (*opened)->ReadDay() : DiskJournal::Day();
  MutexLock lock(mutex_);
  journal_ = opened.ok() ? *opened : nullptr;
  if (!opened.ok()) return false;
  must_list_ = true;
  if (remembered_.began != 0) {
    day_began_ = remembered_.began;
    written_today_ = remembered_.written_bytes;
  }
  return true;
}

// The limit of a day holds for all servers that use the directory.
void DiskStore::RememberToday() {
  DiskJournal::Day today;
  {
    MutexLock lock(mutex_);
    const TimeUs now = WallNow();
    if (now < day_began_ || now - day_began_ > kDayUs) {
      day_began_ = now;
      written_today_ = 0;
    }
    today = {day_began_, written_today_};
  }
  // An idle server writes nothing.
  if (today != std::exchange(remembered_, today)) journal()->WriteDay(today);
}

void DiskStore::ReadDirectory() {
  const std::shared_ptr<DiskJournal> others = journal();
  bool no_writers = others != nullptr && !others->IsShared();
  {
    MutexLock lock(queue_mutex_);
    no_writers = no_writers && !was_read_;
  }
  {
    MutexLock lock(mutex_);
    must_list_ = false;
    meanwhile_.emplace();
  }
  DiskIndex index(options_.evict_by_uses);
  const Folder top(::opendir(options_.directory.c_str()));
  while (const dirent* root = top == nullptr ? nullptr : ::readdir(top.get())) {
    const std::optional<BlockHash> root_name = BlockHashFromHex(root->d_name);
    if (std::string_view(root->d_name).starts_with(kDropped) && others != nullptr &&
        (no_writers || IsAbandoned(::dirfd(top.get()), root->d_name))) {
      MutexLock lock(mutex_);
      Drop& left_over = drops_[BlockHash{}];
      left_over.renamed = true;
      left_over.folders.push_back(options_.directory + "/" + root->d_name);
    }
    if (!root_name.has_value()) continue;
    ReadFolder(options_.directory + "/" + root->d_name, *root_name, no_writers, &index);
  }
  MutexLock lock(mutex_);
  for (const DiskChange& change : meanwhile_.value_or(std::vector<DiskChange>())) {
    ApplyTo(&index, change);
  }
  meanwhile_.reset();
  std::swap(index_, index);
}

// Follows the free space, and evicts what is over the limit.
void DiskStore::FitToSpace() {
  struct statvfs space {};
  const bool known = ::statvfs(options_.directory.c_str(), &space) == 0;
  const uint64_t free_bytes = known ? uint64_t{space.f_bavail} * space.f_frsize : 0;
  const uint64_t spare = std::min(kSpareBytes, uint64_t{space.f_blocks} * space.f_frsize / 10);
  std::vector<DiskChange> evicted;
  std::string reason;  // Why nothing more can be saved.
  bool has_room_again = false;
  {
    MutexLock lock(mutex_);
    const uint64_t all = free_bytes + index_.bytes();
    limit_bytes_ = options_.max_bytes == 0
                       ? all / 4
                       : std::min(options_.max_bytes, all - std::min(all, spare));
    if (journal_ == nullptr) return;
    evicted = Evict(0);
    const uint64_t block_bytes = codec_.largest_sealed_bytes();
    if (limit_bytes_ < block_bytes) {
      reason = "the disk has too little free space";
    } else if (written_today_ + block_bytes > kWritesADay * limit_bytes_) {
      reason = "the limit for today is reached, ten times the directory's size limit";
    }
    if (disk_was_full_ && free_bytes > spare) {
      has_room_again = true;
      disk_was_full_ = false;
      write_pause_.Reset();
    }
  }
  Tell(evicted);
  for (const DiskChange& change : evicted) ::unlink(PathOf(change.entry).c_str());
  const bool lacked_room = std::exchange(lacked_room_, !reason.empty());
  if (lacked_room_ || lacked_room || has_room_again) SetProblem(reason);
}

// Deletes the folders of dropped roots. What fails is tried again in the next turn.
void DiskStore::RemoveDropped() {
  std::vector<std::pair<BlockHash, std::string>> folders;
  {
    MutexLock lock(mutex_);
    for (auto& [root, drop] : drops_) {
      if (!drop.renamed) RenameFolder(root, &drop);
      for (const std::string& folder : drop.folders) folders.emplace_back(root, folder);
    }
  }
  for (const auto& [root, folder] : folders) {
    std::error_code error;
    std::filesystem::remove_all(folder, error);
    MutexLock lock(mutex_);
    Drop& drop = drops_[root];
    if (error) drop.error = error.message();
    if (!error) std::erase(drop.folders, folder);
  }
  std::string failure;
  {
    MutexLock lock(mutex_);
    std::erase_if(drops_, [](const auto& each) {
      return each.second.renamed && each.second.folders.empty();
    });
    for (const auto& [root, drop] : drops_) {
      if (!drop.error.empty()) failure = DropProblem(options_.directory, drop.error);
    }
  }
  if (failure != std::exchange(logged_drop_failure_, failure) && !failure.empty() && options_.log) {
    options_.log(failure);
  }
}

}  // namespace kvasir
