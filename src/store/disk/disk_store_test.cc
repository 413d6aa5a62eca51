#include "store/disk/disk_store.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <sys/stat.h>

#include <chrono>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <future>
#include <map>
#include <string>
#include <thread>
#include <vector>

#include "base/eventually_for_test.h"
#include "base/rng.h"
#include "io/descriptor.h"

namespace kvasir {
namespace {

namespace fs = std::filesystem;

KvLayout DiskLayout() {
  KvLayout layout;
  layout.groups.push_back(KvGroup{{0, 1}, 2, 64, 0});
  layout.groups.push_back(KvGroup{{2}, 2, 64, 64});
  return layout;
}

// Blocks of one prefix, with bytes that follow from the name.
class DiskStoreTest : public ::testing::Test {
 protected:
  DiskStoreTest() {
    std::string folder = (fs::temp_directory_path() / "kvasir-XXXXXX").string();
    EXPECT_NE(::mkdtemp(folder.data()), nullptr);
    folder_ = folder;
    buffers_ = *BlockBuffers::Create(codec_.largest_sealed_bytes(), 8 << 20);
  }
  ~DiskStoreTest() override { fs::remove_all(folder_); }

  std::unique_ptr<DiskStore> Open(uint64_t max_blocks = 0) {
    DiskStore::Options options;
    options.directory = folder_;
    options.max_bytes = max_blocks * FileBytes();
    options.owners = owners_;
    options.long_hang_us = long_hang_us_;
    options.log = [this](const std::string& line) {
      MutexLock lock(log_mutex_);
      log_ += line + "\n";
    };
    auto store = DiskStore::Open(options, codec_);
    EXPECT_TRUE(store.ok()) << MessageOf(store.status());
    (*store)->WaitUntilRead();
    return *std::move(store);
  }

  uint64_t FileBytes() const { return (codec_.sealed_bytes(0) + 4095) / 4096 * 4096; }

  static BlockHash Name(int prefix, uint32_t index) {
    BlockHash name;
    std::memcpy(name.bytes.data(), &prefix, sizeof(prefix));
    std::memcpy(name.bytes.data() + 8, &index, sizeof(index));
    return name;
  }
  static BlockHash Root(int number = 7) { return Name(number, UINT32_MAX); }

  void Fill(std::span<std::byte> bytes, const BlockHash& name, uint32_t group) const {
    Rng rng(static_cast<uint64_t>(name.bytes[0]) << 20 | static_cast<uint64_t>(name.bytes[8]) << 4 |
            group);
    for (std::byte& byte : bytes.subspan(BlockCodec::kHeaderBytes, codec_.block_bytes(group))) {
      byte = static_cast<std::byte>(rng.Below(256));
    }
  }

  void Offer(DiskStore& store, int prefix, uint32_t index, uint32_t group = 0, TimeUs used_at = 1) {
    std::optional<BlockBuffer> buffer;
    const auto gets_buffer = [&] {
      buffer = buffers_->Take();
      return buffer.has_value();
    };
    ASSERT_TRUE(Eventually(gets_buffer));
    const BlockHash name = Name(prefix, index);
    Fill(buffer->bytes(), name, group);
    store.Offer({offered_root_, Name(prefix, index / 16 * 16), name, index, group, used_at,
                 *std::move(buffer)});
  }

  // Until everything that was offered is stored or dropped.
  void Settle() {
    for (int i = 0; i < 60'000 && buffers_->free_count() < buffers_->count(); ++i) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    EXPECT_EQ(buffers_->free_count(), buffers_->count());
  }

  template <typename Done>
  static void PollUntil(DiskStore& store, StoreReplies* replies, const Done& done) {
    for (int i = 0; i < 60'000 && !done(); ++i) {
      store.Poll(replies);
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
  }

  std::vector<uint8_t> Find(DiskStore& store, int prefix, uint32_t count, uint32_t needed = 0) {
    StoreFind find{5, Root(), {}, 2, 0, needed};
    for (uint32_t i = 0; i < count; ++i) find.names.push_back(Name(prefix, i));
    store.Find(std::move(find));
    StoreReplies replies;
    PollUntil(store, &replies, [&] { return !replies.found.empty(); });
    EXPECT_EQ(replies.found.size(), 1u);
    return replies.found.empty() ? std::vector<uint8_t>() : replies.found[0].groups;
  }

  // How many of the first `count` blocks came back as they were.
  uint32_t Load(DiskStore& store, int prefix, uint32_t count, uint32_t group = 0) {
    StoreLoad load;
    load.ticket = 6;
    load.root = Root();
    for (uint32_t i = 0; i < count; ++i) {
      load.blocks.push_back({Name(prefix, i), group, *buffers_->Take()});
    }
    store.Load(std::move(load));
    StoreReplies replies;
    PollUntil(store, &replies, [&] { return !replies.loaded.empty(); });
    if (replies.loaded.empty()) return 0;
    const StoreLoad& loaded = replies.loaded[0];
    std::vector<std::byte> wanted(codec_.sealed_bytes(group));
    for (uint32_t i = 0; i < loaded.loaded; ++i) {
      Fill(wanted, loaded.blocks[i].name, group);
      EXPECT_EQ(std::memcmp(wanted.data() + BlockCodec::kHeaderBytes,
                            loaded.blocks[i].buffer.bytes().data() + BlockCodec::kHeaderBytes,
                            codec_.block_bytes(group)),
                0);
    }
    return loaded.loaded;
  }

  std::vector<fs::path> Files() const {
    std::vector<fs::path> files;
    std::error_code error;
    for (fs::recursive_directory_iterator at(folder_, error), end; at != end; at.increment(error)) {
      if (at->is_regular_file(error) && at->path().filename() != "lock") files.push_back(*at);
    }
    // The store deletes folders while they are listed. Then there may be more.
    if (error) files.emplace_back("unknown");
    return files;
  }
  fs::path FileOf(int prefix, uint32_t index, uint32_t group = 0) const {
    return fs::path(folder_) / ToHex(codec_.StoredRoot(Root())) /
           ToHex(codec_.StoredName(Name(prefix, index), group));
  }

  const BlockCodec codec_{DiskLayout(), std::nullopt};
  std::string folder_;
  TimeUs long_hang_us_ = FolderDisk::kLongHangUs;
  std::shared_ptr<BlockBuffers> buffers_;
  const std::shared_ptr<RootOwners> owners_ = std::make_shared<RootOwners>();
  BlockHash offered_root_ = Root();
  Mutex log_mutex_;
  std::string log_;
};

TEST_F(DiskStoreTest, BlocksOutliveTheStore) {
  {
    const auto store = Open();
    for (uint32_t i = 0; i < 40; ++i) Offer(*store, 1, i);
    for (uint32_t i = 30; i < 40; ++i) Offer(*store, 1, i, 1);
  }
  const auto store = Open();
  const std::vector<uint8_t> held = Find(*store, 1, 60);
  ASSERT_EQ(held.size(), 40u);
  for (uint32_t i = 0; i < 40; ++i) EXPECT_EQ(held[i], i < 30 ? 1 : 3) << i;
  EXPECT_TRUE(Find(*store, 2, 60).empty());
  EXPECT_EQ(Load(*store, 1, 16), 16u);
  EXPECT_EQ(Load(*store, 1, 50), 40u);
  EXPECT_EQ(Load(*store, 1, 5, 1), 0u);
  for (const fs::path& file : Files()) {
    struct stat status {};
    ASSERT_EQ(::stat(file.c_str(), &status), 0);
    EXPECT_EQ(status.st_mode & 0777, 0600u);
  }
}

TEST_F(DiskStoreTest, DamagedFilesAreMissingBlocks) {
  {
    const auto store = Open();
    for (uint32_t i = 0; i < 8; ++i) Offer(*store, 1, i);
  }
  fs::resize_file(FileOf(1, 2), 5000);
  std::fstream(FileOf(1, 5), std::ios::in | std::ios::out | std::ios::binary).seekp(9000).put('x');
  fs::copy_file(FileOf(1, 7), FileOf(1, 6), fs::copy_options::overwrite_existing);
  const auto store = Open();
  EXPECT_EQ(Load(*store, 1, 8), 2u);
  EXPECT_FALSE(fs::exists(FileOf(1, 2)));
  Offer(*store, 1, 2);
  Settle();
  EXPECT_EQ(Load(*store, 1, 8), 5u);
  Offer(*store, 1, 5);
  Settle();
  EXPECT_EQ(Load(*store, 1, 8), 6u);
  EXPECT_EQ(store->numbers().damaged_blocks, 3u);
}

TEST_F(DiskStoreTest, TheEndOfAnOldPrefixIsEvictedFirst) {
  const auto store = Open(20);
  for (uint32_t i = 0; i < 10; ++i) Offer(*store, 1, i, 0, 1'000'000);
  for (uint32_t i = 0; i < 10; ++i) Offer(*store, 2, i, 0, 2'000'000);
  Settle();
  for (uint32_t i = 0; i < 4; ++i) Offer(*store, 3, i, 0, 3'000'000);
  Settle();
  EXPECT_EQ(store->numbers().blocks, 20u);
  EXPECT_EQ(Files().size(), 20u);
  EXPECT_EQ(Find(*store, 1, 10).size(), 6u);  // Now the first prefix was used last.
  for (uint32_t i = 4; i < 9; ++i) Offer(*store, 3, i, 0, 3'000'000);
  Settle();
  EXPECT_EQ(Load(*store, 1, 10), 6u);
  EXPECT_EQ(Load(*store, 2, 10), 5u);
  EXPECT_EQ(Load(*store, 3, 10), 9u);
}

TEST_F(DiskStoreTest, AnEvictedRootLeavesNeitherFolderNorNotes) {
  const auto store = Open(2);
  for (int number = 1; number <= 20; ++number) {
    offered_root_ = Root(number);
    ASSERT_FALSE(owners_->Add(offered_root_, Root(100 + number), 0));
    ASSERT_FALSE(owners_->Add(offered_root_, Root(100), 0));
    Offer(*store, number, 0, 0, number);
    Settle();
  }
  // The lock, two roots, their own owners and the common one.
  for (int i = 0; std::distance(fs::directory_iterator(folder_), {}) != 6; ++i) {
    ASSERT_LT(i, 6000) << "folders stay";
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  EXPECT_EQ(store->RootsOf(Root(120)), std::vector{Root(20)});
  EXPECT_EQ(store->numbers().dropped_blocks, 0u);
}

TEST_F(DiskStoreTest, WarnsBeforeItShrinksADirectoryThatOthersUse) {
  const auto large = Open(100);
  for (uint32_t i = 0; i < 40; ++i) Offer(*large, 1, i);
  Settle();
  Open(40).reset();
  EXPECT_EQ(log_, "");
  Open(10).reset();
  EXPECT_NE(log_.find("give all the same size"), std::string::npos) << log_;
}

TEST_F(DiskStoreTest, SeveralProcessesWriteWithinOneLimit) {
  auto first = Open(20);
  const auto second = Open(20);
  for (uint32_t i = 0; i < 10; ++i) Offer(*first, 1, i, 0, 1'000'000);
  for (uint32_t i = 0; i < 10; ++i) Offer(*second, 2, i, 0, 2'000'000);
  Settle();
  EXPECT_EQ(Find(*first, 2, 10).size(), 10u);
  EXPECT_EQ(Find(*second, 1, 10).size(), 10u);  // The first store must learn of this use.
  for (uint32_t i = 0; i < 4; ++i) Offer(*first, 3, i, 0, SteadyClock().Now());
  Settle();
  EXPECT_EQ(Files().size(), 20u);
  EXPECT_EQ(Load(*second, 1, 10), 10u);
  EXPECT_EQ(Load(*second, 2, 10), 6u);
  EXPECT_EQ(first->numbers().dropped_blocks + second->numbers().dropped_blocks, 0u);
  first.reset();
  EXPECT_EQ(Find(*second, 3, 10).size(), 4u);
}

TEST_F(DiskStoreTest, ADamagedJournalHidesNothing) {
  const auto first = Open();
  const auto second = Open();
  std::ofstream(folder_ + "/lock", std::ios::app) << "half a record";
  for (uint32_t i = 0; i < 4; ++i) Offer(*first, 1, i);
  Settle();
  EXPECT_EQ(Find(*second, 1, 4).size(), 4u);
}

TEST_F(DiskStoreTest, AnswersForEveryNameAndOnlyForFilesThatAreThere) {
  const auto store = Open();
  for (uint32_t i = 48; i < 52; ++i) Offer(*store, 1, i);
  Settle();
  fs::remove(FileOf(1, 49));
  std::vector<uint8_t> wanted(52);
  wanted[48] = wanted[50] = wanted[51] = 1;
  EXPECT_EQ(Find(*store, 1, 64), wanted);
  Offer(*store, 1, 49);
  Settle();
  EXPECT_TRUE(fs::exists(FileOf(1, 49)));
}

TEST_F(DiskStoreTest, TheIndexAnswersForBlocksThatAreNotNeededUntilAFileIsMissing) {
  const auto store = Open();
  for (uint32_t i = 0; i < 40; ++i) Offer(*store, 1, i);
  Settle();
  std::vector<uint8_t> wanted(40, 1);
  for (const uint32_t i : {2u, 10u}) fs::remove(FileOf(1, i));
  EXPECT_EQ(Find(*store, 1, 40), wanted);
  wanted[2] = wanted[10] = 0;
  EXPECT_EQ(Find(*store, 1, 40, /*needed=*/30), wanted);
  for (const uint32_t i : {5u, 39u}) fs::remove(FileOf(1, i));
  wanted[5] = 0;
  wanted.pop_back();
  EXPECT_EQ(Find(*store, 1, 40), wanted);
}

TEST_F(DiskStoreTest, ALackOfRoomIsNotReportedAfterItsEnd) {
  using std::chrono::system_clock;
  std::unique_ptr<DiskStore> store;
  // The limit of the day is used up, and the day ends soon. A slow machine needs a later end.
  for (std::chrono::seconds left(1);; left *= 2) {
    store.reset();
    const auto ends = system_clock::now() + left;
    const auto began = (ends - std::chrono::hours(24)).time_since_epoch();
    const int64_t day[] = {std::chrono::duration_cast<std::chrono::microseconds>(began).count(),
                           int64_t{1} << 40};
    std::ofstream(folder_ + "/lock").write(reinterpret_cast<const char*>(day), sizeof(day));
    store = Open(20);
    if (!store->problem().empty()) break;
    ASSERT_GT(system_clock::now(), ends) << "the limit is not reported";
  }
  for (int i = 0; i < 6000 && !store->problem().empty(); ++i) {
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  EXPECT_EQ(store->problem(), "");
}

TEST_F(DiskStoreTest, GoesOnWhenTheDirectoryIsRemoved) {
  const auto store = Open();
  Offer(*store, 1, 0);
  Settle();
  fs::remove_all(folder_);
  EXPECT_EQ(Load(*store, 1, 1), 0u);
  for (int i = 0; i < 6000 && !fs::exists(FileOf(1, 0)); ++i) {
    Offer(*store, 1, 0);
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  EXPECT_EQ(Load(*store, 1, 1), 1u);
}

TEST_F(DiskStoreTest, AReadThatHangsIsReportedUntilItEnds) {
  long_hang_us_ = 100'000;
  const auto store = Open();
  const auto reports = [&](const std::string& problem, const std::string& last_line) {
    for (int i = 0; i < 60'000; ++i) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
      if (store->problem() != problem) continue;
      MutexLock lock(log_mutex_);
      if (log_.ends_with(last_line + "\n")) return true;
    }
    return false;
  };
  Offer(*store, 1, 0);
  Settle();
  // Opening a pipe waits until it has a writer. The rest of the disk answers meanwhile.
  const std::string pipe = FileOf(1, 0);
  fs::remove(pipe);
  ASSERT_EQ(::mkfifo(pipe.c_str(), 0600), 0);
  auto loading = std::async(std::launch::async, [&] { return Load(*store, 1, 1); });
  const std::string hang = "KV is not saved in " + folder_ + ": the disk has not answered for 30 s";
  EXPECT_TRUE(reports(hang, hang));
  const Descriptor writer(::open(pipe.c_str(), O_RDWR));
  EXPECT_EQ(loading.get(), 0u);
  EXPECT_TRUE(reports("", "the disk of " + folder_ + " answers again"));
}

TEST_F(DiskStoreTest, AnIdleStoreIsNotTakenForAHangingOne) {
  long_hang_us_ = 1'000;
  const auto store = Open();
  Offer(*store, 1, 0);
  Settle();
  ASSERT_EQ(Load(*store, 1, 1), 1u);
  // The watcher probes the disk each second, and this look may fall into a probe.
  bool was_well = false;
  for (int i = 0; i < 6000 && !was_well; ++i) {
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
    was_well = store->problem().empty();
  }
  EXPECT_TRUE(was_well);
}

TEST_F(DiskStoreTest, AFullDiskIsReportedOnceAndBlocksAreDropped) {
  const auto store = Open();
  Offer(*store, 1, 0);
  Settle();
  // No file may grow: a write fails as on a full disk.
  std::signal(SIGXFSZ, SIG_IGN);
  struct rlimit before {};
  ::getrlimit(RLIMIT_FSIZE, &before);
  const struct rlimit none = {8192, before.rlim_max};
  ::setrlimit(RLIMIT_FSIZE, &none);
  for (uint32_t i = 1; i < 5; ++i) Offer(*store, 1, i);
  Settle();
  ::setrlimit(RLIMIT_FSIZE, &before);
  EXPECT_EQ(store->numbers().dropped_blocks, 4u);
  EXPECT_NE(store->problem().find(folder_), std::string::npos);
  EXPECT_EQ(std::count(log_.begin(), log_.end(), '\n'), 1) << log_;
  EXPECT_EQ(Files().size(), 1u) << "no half of a file is left";
  EXPECT_EQ(Load(*store, 1, 5), 1u);
  for (int i = 0; i < 6000 && !store->problem().empty(); ++i) {
    Offer(*store, 1, 1);
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  EXPECT_EQ(Load(*store, 1, 5), 2u);
}

TEST_F(DiskStoreTest, ForgetsARootAndUnfinishedFiles) {
  {
    const auto store = Open();
    Offer(*store, 1, 0);
  }
  const fs::path unfinished = FileOf(1, 0).parent_path() / "writing-1-1";
  std::ofstream(unfinished) << "half";
  const auto store = Open();
  EXPECT_FALSE(fs::exists(unfinished));
  EXPECT_EQ(store->numbers().blocks, 1u);
  store->DropRoot(Root(8));
  EXPECT_EQ(Load(*store, 1, 1), 1u);
  store->DropRoot(Root());
  EXPECT_TRUE(Find(*store, 1, 1).empty());
  for (int i = 0; !Files().empty(); ++i) {
    ASSERT_LT(i, 6000) << "the files stay";
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}

TEST_F(DiskStoreTest, DeletingADroppedFolderFollowsNoLink) {
  const fs::path folder = folder_;
  fs::create_directories(folder / "other/kept");
  fs::create_directory_symlink("other", folder / "dropped-1-1");
  const auto store = Open();
  StoreReplies replies;
  PollUntil(*store, &replies, [&] { return !fs::is_symlink(folder / "dropped-1-1"); });
  EXPECT_FALSE(fs::is_symlink(folder / "dropped-1-1"));
  EXPECT_TRUE(fs::exists(folder / "other/kept"));
}

TEST_F(DiskStoreTest, TheFolderOfAKilledClearIsDeletedBesideAnotherServer) {
  const auto other = Open();
  const fs::path dropped = fs::path(folder_) / "dropped-1-1";
  fs::create_directories(dropped / "block");
  const auto restarted = Open();
  StoreReplies replies;
  PollUntil(*restarted, &replies, [&] { return !fs::exists(dropped); });
  EXPECT_FALSE(fs::exists(dropped));
}

TEST_F(DiskStoreTest, WhatIsBeingWrittenIsDroppedToo) {
  const auto store = Open();
  for (int round = 0; round < 50; ++round) {
    for (uint32_t i = 0; i < 6; ++i) Offer(*store, 1, i);
    std::this_thread::sleep_for(std::chrono::microseconds(round * 20));
    store->DropRoot(Root());
    Settle();
    ASSERT_TRUE(Eventually([&] { return store->UnconfirmedDrops(Root()).empty(); }));
    std::error_code error;  // The store may delete the folder at any moment.
    const bool is_empty = fs::is_empty(FileOf(1, 0).parent_path(), error);
    EXPECT_TRUE(is_empty || error == std::errc::no_such_file_or_directory) << "round " << round;
    EXPECT_EQ(store->numbers().blocks, 0u) << "round " << round;
    EXPECT_EQ(Load(*store, 1, 6), 0u);
  }
}

TEST_F(DiskStoreTest, TheDropOfAnOwnerWhoseNotesCannotBeListedHidesItsRootsAndWaits) {
  const BlockHash owner = Root(9);
  ASSERT_FALSE(owners_->Add(Root(), owner, /*tenant=*/0).has_value());
  const auto store = Open();
  Offer(*store, 1, 0);
  Settle();
  const fs::path notes = folder_ + "/owner-" + ToHex(codec_.StoredRoot(owner));
  fs::rename(notes, folder_ + "/notes");
  fs::create_symlink(notes, notes);  // Unlike a lack of permissions, a loop also stops root.
  store->DropRootNow(owner, /*on_step=*/[] {});
  EXPECT_NE(store->UnconfirmedDrops(owner).at(0).reason, "");
  EXPECT_EQ(Load(*store, 1, 1), 0u);
  fs::create_directory_symlink("notes", folder_ + "/link");
  fs::rename(folder_ + "/link", notes);
  StoreReplies none;
  PollUntil(*store, &none, [&] { return store->UnconfirmedDrops(owner).empty(); });
  EXPECT_FALSE(fs::exists(FileOf(1, 0)));
}

TEST_F(DiskStoreTest, LeavesTheModeOfADirectoryAsItIs) {
  fs::permissions(folder_, fs::perms(0755));
  Open();
  EXPECT_EQ(fs::status(folder_).permissions(), fs::perms(0755));
}

TEST_F(DiskStoreTest, SaysWhyADirectoryCannotBeUsed) {
  std::ofstream(folder_ + "/file") << "x";
  DiskStore::Options options;
  options.directory = folder_ + "/file/kv";
  const auto refused = DiskStore::Open(options, codec_);
  ASSERT_FALSE(refused.ok());
  EXPECT_NE(MessageOf(refused.status()).find("Not a directory"), std::string::npos)
      << MessageOf(refused.status());
  options.directory = folder_;
  options.max_bytes = uint64_t{1} << 60;
  const auto too_large = DiskStore::Open(options, codec_);
  ASSERT_FALSE(too_large.ok());
  EXPECT_NE(MessageOf(too_large.status()).find("do not fit"), std::string::npos);
}

TEST(DiskQueueTest, SearchesTakeOneThreadAndShareTheNextListing) {
  DiskQueue queue;
  const auto awaited = std::make_shared<OwnerlessSearch>("");
  const auto take_searches = [&queue] {
    return std::get<DiskQueue::Searches>(queue.Next().value()).size();
  };
  queue.Add(DiskQueue::Search{awaited, nullptr});
  EXPECT_EQ(take_searches(), 1u);
  queue.Add(DiskQueue::Search{{}, nullptr});  // Nobody waits for this one.
  for (int i = 0; i < 7; ++i) queue.Add(DiskQueue::Search{awaited, nullptr});
  queue.Add(StoreFind());
  EXPECT_TRUE(std::holds_alternative<StoreFind>(queue.Next().value()));
  EXPECT_FALSE(queue.Next().has_value());
  queue.EndSearches();
  EXPECT_EQ(take_searches(), 7u);
}

}  // namespace
}  // namespace kvasir
