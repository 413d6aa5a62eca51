// kvasir bench store: how fast KV blocks are written to a store and loaded again, beside the disk
// itself or a plain TCP connection in the same run.
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/resource.h>
#include <sys/socket.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/counted.h"
#include "base/json.h"
#include "base/rng.h"
#include "bench/timing.h"
#include "cli/command.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "io/descriptor.h"
#include "io/terminal.h"
#include "server/flags/option_values.h"
#include "store/disk/disk_store.h"
#include "store/remote_store.h"

namespace kvasir {
namespace {

constexpr size_t kBufferTotal = size_t{64} << 20;  // As a server has them.
constexpr uint32_t kRunsAtOnce = 8;
constexpr int kRawThreads = 4;
constexpr std::chrono::microseconds kPause{500};  // While a store works.
constexpr double kGigabyte = 1e9;

double CpuSeconds() {
  struct rusage usage {};
  ::getrusage(RUSAGE_SELF, &usage);
  const auto seconds = [](const timeval& time) {
    return static_cast<double>(time.tv_sec) + 1e-6 * static_cast<double>(time.tv_usec);
  };
  return seconds(usage.ru_utime) + seconds(usage.ru_stime);
}

// Speed and processor time of moving some bytes.
struct Rate {
  double gb_s = 0;
  double cpu_s_per_gb = 0;
};

template <typename Move>
Rate Measure(const Move& move) {
  const double cpu = CpuSeconds();
  const double start = NowSeconds();
  const double gigabytes = static_cast<double>(move()) / kGigabyte;
  if (gigabytes == 0) return {};
  return {gigabytes / (NowSeconds() - start), (CpuSeconds() - cpu) / gigabytes};
}

double Median(const std::vector<Rate>& rates, double Rate::*field) {
  std::vector<double> values;
  for (const Rate& rate : rates) values.push_back(rate.*field);
  return Summarise(std::move(values)).median_s;
}

// Medians of a store and of the disk itself, or of plain TCP, and of their ratio in each round.
struct Comparison {
  std::string what;
  std::string name;  // The store's name.
  std::vector<Rate> store;
  std::vector<Rate> raw;
  uint64_t lost_blocks = 0;  // Dropped, or missing; the speed counts only the others.
  std::string_view transport = {};

  Timing ratio() const {
    std::vector<double> ratios;
    for (size_t i = 0; i < store.size(); ++i) ratios.push_back(store[i].gb_s / raw[i].gb_s);
    return Summarise(std::move(ratios));
  }
};

// A layout whose blocks have nearly so many bytes.
KvLayout LayoutFor(uint64_t block_bytes) {
  KvLayout layout;
  layout.groups.push_back(KvGroup{{0}, 3, 64, 0});
  const uint64_t layers = std::max<uint64_t>(1, block_bytes / layout.block_bytes(0));
  for (uint32_t layer = 1; layer < layers; ++layer) layout.groups[0].layers.push_back(layer);
  return layout;
}

BlockHash NameOf(const BlockHash& root, uint32_t prefix, uint32_t index) {
  const TokenId tokens[] = {TokenId{static_cast<int32_t>(prefix)},
                            TokenId{static_cast<int32_t>(index)}};
  return ChildHash(root, tokens);
}

class BenchStoreCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"bench", "store"}; }
  std::string description() const override {
    return "Measure how fast KV is saved and loaded, beside the disk itself or plain TCP";
  }

  void Register(Options& options) override {
    options.Add("--dir", &parent_, "Folder on the disk to measure; a new folder in it is used")
        .Type("DIR")
        .ShowDefault();
    options
        .Add("--kv-remote", &remote_,
             "Measure this storage node, Redis or Valkey server, beside a TCP connection within "
             "this "
             "machine; several addresses are compared with each other")
        .Type("URL[,URL...]");
    options.Add("--block", &block_, "Size of a KV block; 360K is SmolLM2's, 2M that of an 8B model")
        .Type("SIZE")
        .Check(ParseProblem<ParseByteSize>)
        .ShowDefault();
    options.Add("--size", &size_, "Size of the store; about twice as much KV is written")
        .Type("SIZE")
        .Check(ParseProblem<ParseByteSize>)
        .ShowDefault();
    options.Add("-r,--rounds", &rounds_, "Rounds; each measures the disk itself and the store")
        .Type("N")
        .Range(1, 1000)
        .ShowDefault();
    AddClientLogin(options, login_, "Stores");
    AddRdma(options, login_, "Stores");
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const uint64_t block_bytes, ParseByteSize(block_));
    KV_ASSIGN_OR_RETURN(const uint64_t size, ParseByteSize(size_));
    const BlockCodec codec(LayoutFor(block_bytes), std::nullopt);
    runs_ = static_cast<uint32_t>(size / (codec.sealed_bytes(0) * kRunBlocks));
    if (runs_ < 2 * kRunsAtOnce) {
      return InvalidArgument("--size {} is less than {} blocks of {}; give more", size_,
                             2 * kRunsAtOnce * kRunBlocks, ShownBytes(codec.sealed_bytes(0)));
    }
    KV_ASSIGN_OR_RETURN(access_, login_.Access(remote_));
    KV_ASSIGN_OR_RETURN(buffers_, BlockBuffers::Create(codec.largest_sealed_bytes(), kBufferTotal));
    // A store may still have the blocks of an earlier call, which it would not take again.
    root_ = NameOf(BlockHash(), static_cast<uint32_t>(::getpid()),
                   static_cast<uint32_t>(SteadyClock().Now() >> 10));
    folder_ = parent_ + "/kvasir-bench-" + std::to_string(::getpid());
    CatchInterrupts();
    const StatusOr<int> code = MeasureAll(codec);
    std::error_code ignored;
    std::filesystem::remove_all(folder_, ignored);
    return code;
  }

 private:
  // One for each address, or the one on the disk.
  StatusOr<std::vector<std::unique_ptr<BlockStore>>> Open(const BlockCodec& codec) const {
    std::vector<std::unique_ptr<BlockStore>> stores;
    if (!remote_.empty()) {
      for (const std::string& url : SplitUrls(remote_)) {
        KV_ASSIGN_OR_RETURN(
            stores.emplace_back(),
            OpenRemoteStore({.url = url, .log = LogLine, .access = access_}, codec));
      }
      return stores;
    }
    DiskStore::Options options;
    options.directory = folder_ + "/kv";
    options.max_bytes = runs_ * kRunBlocks * (codec.sealed_bytes(0) + BlockBuffers::kPageBytes);
    options.log = LogLine;
    KV_ASSIGN_OR_RETURN(std::unique_ptr<DiskStore> store, DiskStore::Open(options, codec));
    store->WaitUntilRead();
    stores.push_back(std::move(store));
    return stores;
  }

  StatusOr<int> MeasureAll(const BlockCodec& codec) {
    const std::vector<std::string> names =
        remote_.empty() ? std::vector<std::string>{""} : SplitUrls(remote_);
    std::vector<Comparison> writing, loading;
    for (const std::string& name : names) {
      writing.push_back({"write", WithoutLogin(name), {}, {}});
      loading.push_back({"load", WithoutLogin(name), {}, {}});
    }
    // The first rounds fill the store, the later ones write over evicted blocks.
    const uint32_t runs = std::max(1u, 2 * runs_ / static_cast<uint32_t>(rounds_));
    const uint64_t bytes = uint64_t{runs} * kRunBlocks * codec.sealed_bytes(0);
    {
      KV_ASSIGN_OR_RETURN(const auto stores, Open(codec));
      for (int round = 0; round < rounds_ && !Interrupted().load(); ++round) {
        for (size_t i = 0; i < stores.size(); ++i) {
          writing[i].raw.push_back(Measure([&] {
            return remote_.empty() ? WriteRaw(runs, codec.sealed_bytes(0)) : SendRaw(bytes);
          }));
          writing[i].store.push_back(Measure([&] { return Write(*stores[i], codec, runs); }));
          KV_RETURN_IF_ERROR(
              NoteRound(*stores[i], stores[i]->numbers().dropped_blocks, &writing[i]));
        }
        next_prefix_ += runs;
      }
    }
    const double start = NowSeconds();
    KV_ASSIGN_OR_RETURN(const auto stores, Open(codec));
    const double open_s = NowSeconds() - start;
    for (int round = 0; round < rounds_ && !Interrupted().load(); ++round) {
      for (size_t i = 0; i < stores.size(); ++i) {
        loading[i].raw.push_back(Measure([&] {
          return remote_.empty() ? ReadRaw(folder_ + "/kv")
                                 : SendRaw(uint64_t{runs_} * kRunBlocks * codec.sealed_bytes(0));
        }));
        loading[i].store.push_back(Measure([&] { return Load(*stores[i], codec); }));
        KV_RETURN_IF_ERROR(NoteRound(*stores[i], stores[i]->numbers().missing_blocks, &loading[i]));
      }
    }
    if (Interrupted().load()) return kExitInterrupted;
    std::vector<Comparison> all = std::move(writing);
    all.insert(all.end(), loading.begin(), loading.end());
    Print(all, open_s, stores[0]->numbers(), codec.sealed_bytes(0));
    return kExitOk;
  }

  // Fails if the round has measured a store that does not work.
  static Status NoteRound(const BlockStore& store, uint64_t lost_blocks, Comparison* comparison) {
    comparison->lost_blocks = lost_blocks;
    comparison->transport = store.numbers().transport;
    const std::string problem = store.problem();
    if (Interrupted().load() || (problem.empty() && comparison->store.back().gb_s > 0)) {
      return OkStatus();
    }
    return Internal("the store has failed to {} blocks: {}", comparison->what,
                    problem.empty() ? "it keeps none; give a smaller --size" : problem);
  }

  // Sends `bytes` over a TCP connection from one thread to another. Uses all buffers in turn, so
  // that the data does not come from the processor's caches, as with real blocks.
  uint64_t SendRaw(uint64_t bytes) {
    const Descriptor listening(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    sockaddr_in address = {};
    address.sin_family = AF_INET;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    socklen_t size = sizeof(address);
    sockaddr* const any = reinterpret_cast<sockaddr*>(&address);
    if (::bind(listening.get(), any, size) != 0 || ::listen(listening.get(), 1) != 0 ||
        ::getsockname(listening.get(), any, &size) != 0) {
      return 0;
    }
    std::thread sender([&] {
      const Descriptor to(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
      if (::connect(to.get(), any, size) != 0) return;
      const std::vector<BlockBuffer> buffers = TakeHalf();
      size_t turn = 0;
      for (uint64_t sent = 0; sent < bytes; ++turn) {
        const std::span<std::byte> from = buffers[turn % buffers.size()].bytes();
        const ssize_t put = ::send(to.get(), from.data(),
                                   std::min<uint64_t>(from.size(), bytes - sent), MSG_NOSIGNAL);
        if (put <= 0) return;
        sent += static_cast<uint64_t>(put);
      }
    });
    const Descriptor from(::accept(listening.get(), nullptr, nullptr));
    const std::vector<BlockBuffer> buffers = TakeHalf();
    uint64_t received = 0;
    for (size_t turn = 0; received < bytes; ++turn) {
      const std::span<std::byte> to = buffers[turn % buffers.size()].bytes();
      const ssize_t got = ::recv(from.get(), to.data(), to.size(), MSG_WAITALL);
      if (got <= 0) break;
      received += static_cast<uint64_t>(got);
    }
    sender.join();
    return received;
  }

  uint64_t Write(BlockStore& store, const BlockCodec& codec, uint32_t runs) {
    const StoreNumbers before = store.numbers();
    for (uint32_t i = 0; i < runs * kRunBlocks; ++i) {
      std::optional<BlockBuffer> buffer = buffers_->Take();
      while (!buffer.has_value()) {
        std::this_thread::sleep_for(kPause);
        buffer = buffers_->Take();
      }
      const uint32_t prefix = next_prefix_ + i / kRunBlocks;
      store.Offer({root_, NameOf(root_, prefix, 0), NameOf(root_, prefix, i % kRunBlocks),
                   i % kRunBlocks, 0, SteadyClock().Now(), *std::move(buffer)});
    }
    // Each block ends as stored or as dropped.
    const uint64_t end = before.stored_blocks + before.dropped_blocks + uint64_t{runs} * kRunBlocks;
    StoreNumbers after = store.numbers();
    while (buffers_->free_count() < buffers_->count() ||
           (after.stored_blocks + after.dropped_blocks < end && !Interrupted().load())) {
      std::this_thread::sleep_for(kPause);
      after = store.numbers();
    }
    return (after.stored_blocks - before.stored_blocks) * codec.sealed_bytes(0);
  }

  // As much into one file, from several threads.
  uint64_t WriteRaw(uint32_t runs, size_t block_bytes) {
    const std::string path = folder_ + "/raw";
    const size_t piece = (block_bytes + BlockBuffers::kPageBytes - 1) / BlockBuffers::kPageBytes *
                         BlockBuffers::kPageBytes;
    const uint32_t pieces = runs * kRunBlocks;
    {
      const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_DIRECT | O_CLOEXEC, 0600));
      OnThreads([&](int thread) {
        const std::optional<BlockBuffer> buffer = buffers_->Take();
        for (uint32_t i = static_cast<uint32_t>(thread); i < pieces; i += kRawThreads) {
          if (::pwrite(file.get(), buffer->bytes().data(), piece, static_cast<off_t>(i * piece)) <
              0) {
            return;
          }
        }
      });
    }
    std::filesystem::remove(path);
    return uint64_t{pieces} * piece;
  }

  // Random runs of the prefixes that are there, several at a time.
  uint64_t Load(BlockStore& store, const BlockCodec& codec) {
    uint64_t bytes = 0;
    uint32_t asked = 0, answered = 0;
    StoreReplies replies;
    while (answered < runs_ && !Interrupted().load()) {
      for (; asked < runs_ && asked - answered < kRunsAtOnce; ++asked) {
        const uint32_t prefix =
            next_prefix_ - 1 - static_cast<uint32_t>(rng_.Below(runs_ * 9 / 10));
        StoreLoad load;
        load.root = root_;
        load.run = NameOf(root_, prefix, 0);
        for (uint32_t i = 0; i < kRunBlocks; ++i) {
          std::optional<BlockBuffer> buffer = buffers_->Take();
          if (!buffer.has_value()) break;  // Blocks so large that a run does not fit.
          load.blocks.push_back({NameOf(root_, prefix, i), 0, *std::move(buffer)});
        }
        if (load.blocks.empty()) break;
        store.Load(std::move(load));
      }
      replies.Clear();
      store.Poll(&replies);
      answered += static_cast<uint32_t>(replies.loaded.size());
      for (const StoreLoad& load : replies.loaded) bytes += load.loaded * codec.sealed_bytes(0);
      if (replies.loaded.empty()) std::this_thread::sleep_for(kPause);
    }
    return bytes;
  }

  // Random files of the directory, whole, from several threads; nothing is checked.
  uint64_t ReadRaw(const std::string& directory) {
    std::vector<std::string> files;
    for (const auto& entry : std::filesystem::recursive_directory_iterator(directory)) {
      if (entry.is_regular_file() && entry.file_size() > 0) files.push_back(entry.path());
    }
    std::vector<uint64_t> bytes(kRawThreads);
    const size_t reads = size_t{runs_} * kRunBlocks / kRawThreads;
    const uint64_t seed = rng_.Below(1 << 30);
    OnThreads([&](int thread) {
      Rng rng(seed + static_cast<uint64_t>(thread));
      const std::optional<BlockBuffer> buffer = buffers_->Take();
      for (size_t i = 0; i < reads && !Interrupted().load(); ++i) {
        const Descriptor file(
            ::open(files[rng.Below(files.size())].c_str(), O_RDONLY | O_DIRECT | O_CLOEXEC));
        const ssize_t got = ::pread(file.get(), buffer->bytes().data(), buffer->bytes().size(), 0);
        bytes[static_cast<size_t>(thread)] += got > 0 ? static_cast<uint64_t>(got) : 0;
      }
    });
    uint64_t total = 0;
    for (const uint64_t part : bytes) total += part;
    return total;
  }

  std::vector<BlockBuffer> TakeHalf() {
    std::vector<BlockBuffer> taken;
    for (uint32_t i = 0; i < buffers_->count() / 2; ++i) taken.push_back(*buffers_->Take());
    return taken;
  }

  template <typename Work>
  static void OnThreads(const Work& work) {
    std::vector<std::thread> threads;
    for (int i = 0; i < kRawThreads; ++i) threads.emplace_back([&work, i] { work(i); });
    for (std::thread& thread : threads) thread.join();
  }

  void Print(const std::vector<Comparison>& all, double open_s, const StoreNumbers& numbers,
             size_t block_bytes) const {
    const bool several = all.size() > 2;
    if (json_) {
      Json json = {{"block_bytes", block_bytes},
                   {"blocks", numbers.blocks},
                   {"rounds", rounds_},
                   {"open_s", open_s}};
      for (const Comparison& one : all) {
        (several ? json[one.name] : json)[one.what] = {
            {"gb_s", Median(one.store, &Rate::gb_s)},
            {"raw_gb_s", Median(one.raw, &Rate::gb_s)},
            {"ratio", one.ratio().median_s},
            {one.what == "write" ? "dropped_blocks" : "missing_blocks", one.lost_blocks},
            {"transport", one.transport},
            {"ratio_spread", one.ratio().spread},
            {"cpu_s_per_gb", Median(one.store, &Rate::cpu_s_per_gb)},
            {"raw_cpu_s_per_gb", Median(one.raw, &Rate::cpu_s_per_gb)}};
      }
      return PrintOut("{}\n", DumpJson(json, 1));
    }
    const std::string raw = remote_.empty() ? "disk" : "TCP";
    PrintOut("{:<8}{:>10}{:>12}{:>18}{:>12}{:>12}\n", "", "GB/s", raw + " GB/s", "share of " + raw,
             "CPU s/GB", raw + "'s");
    for (const Comparison& one : all) {
      PrintOut("{:<8}{:>10.2f}{:>12.2f}{:>10.2f} +-{:3.0f} %{:>12.2f}{:>12.2f}{}\n", one.what,
               Median(one.store, &Rate::gb_s), Median(one.raw, &Rate::gb_s), one.ratio().median_s,
               50.0 * one.ratio().spread, Median(one.store, &Rate::cpu_s_per_gb),
               Median(one.raw, &Rate::cpu_s_per_gb), several ? "  " + one.name : "");
    }
    for (const Comparison& one : all) {
      if (one.lost_blocks > 0) {
        PrintOut("{}: {} {}{}, and not counted\n", one.what, Counted(one.lost_blocks, "block"),
                 one.what == "write" ? "dropped" : "missing", several ? " at " + one.name : "");
      }
      const Comparison& first = one.what == all[0].what ? all[0] : all[all.size() / 2];
      if (&one == &first) continue;
      const Comparison versus = {one.what, one.name, first.store, one.store};
      PrintOut("{}: {} is {:.2f} times as fast as {}\n", one.what, first.name,
               versus.ratio().median_s, one.name);
    }
    PrintOut("\nblocks of {}; store opened in {:.0f} ms; medians of {}, each with {} first\n",
             ShownBytes(block_bytes), open_s * 1e3, Counted(rounds_, "round"), raw);
  }

  std::string parent_ = ".";
  std::string remote_;  // Empty: the disk is measured.
  std::string block_ = "360K";
  std::string size_ = "2G";
  int rounds_ = 7;
  bool json_ = false;

  StoreLoginFlags login_;

  StoreAccess access_;
  std::string folder_;
  BlockHash root_;
  uint32_t runs_ = 0;  // That the store holds.
  uint32_t next_prefix_ = 0;
  std::shared_ptr<BlockBuffers> buffers_;
  Rng rng_{1};
};

}  // namespace

std::unique_ptr<Command> MakeBenchStoreCommand() { return std::make_unique<BenchStoreCommand>(); }

}  // namespace kvasir
