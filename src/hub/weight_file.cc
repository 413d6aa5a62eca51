#include "hub/weight_file.h"

#include <fcntl.h>
#include <sys/resource.h>
#include <xxhash.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <memory>
#include <thread>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/mutex.h"
#include "hub/checked_mapping.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "io/page_reader.h"
#include "io/read_faults.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

// Raise this for a change of the bytes that Weights::DescribeLayout does not show.
constexpr uint64_t kWeightFileVersion = 1;

constexpr int kMoverNiceness = 10;

using WeightPieces = std::vector<CheckedMapping::Piece>;

// The trailer comes last, so that the weights start at offset 0, aligned for huge pages.
struct WeightTrailer {
  CachedDigest origin;
  uint64_t checksum;
};

struct MappedWeights {
  std::unique_ptr<CheckedMapping> mapping;
  HugeBuffer resident;
  std::optional<PageReader> reader;
  std::jthread mover;  // The last member: it uses `mapping`.
};

template <typename Range>
uint64_t QuickHash(const Range& range, uint64_t seed = 0) {
  return XXH3_64bits_withSeed(range.data(), std::span(range).size_bytes(), seed);
}

// Gives `mapping` its pieces, and returns the model's digest.
std::optional<CachedDigest> ReadWeightTable(CheckedMapping& mapping, uint64_t weight_bytes,
                                            uint64_t layout_hash) {
  const std::span<const std::byte> all = mapping.file().bytes();
  WeightTrailer trailer = {};
  if (all.size() <= weight_bytes + sizeof(trailer)) return std::nullopt;
  if (PopulatePages(all.subspan(weight_bytes)) == EFAULT) return std::nullopt;
  std::memcpy(&trailer, all.last(sizeof(trailer)).data(), sizeof(trailer));
  const auto table = all.first(all.size() - sizeof(trailer)).subspan(weight_bytes);
  if (QuickHash(table, QuickHash(trailer.origin.digest, layout_hash)) != trailer.checksum) {
    return std::nullopt;
  }
  WeightPieces pieces(table.size() / sizeof(CheckedMapping::Piece));
  std::memcpy(pieces.data(), table.data(), std::span(pieces).size_bytes());
  mapping.SetPieces(std::move(pieces));
  return trailer.origin;
}

// Verifies `bytes`. If `copy` is not null, they move there.
bool VerifyWeights(CheckedMapping& mapping, std::span<const std::byte> bytes, std::byte* copy,
                   WorkerTeam& team) {
  constexpr size_t kClaimBytes = size_t{16} << 20;
  std::atomic<bool> intact{true};
  team.Run([&](int) {
    team.For(static_cast<uint32_t>(bytes.size() / kClaimBytes + 1), 1, [&](uint32_t i, uint32_t) {
      const size_t at = i * kClaimBytes;
      const auto slice = bytes.subspan(at, std::min(kClaimBytes, bytes.size() - at));
      if (!intact) return;
      if (!mapping.Verify(slice)) {
        intact = false;
      } else if (copy != nullptr) {
        std::ranges::copy(slice, copy + at);
        mapping.file().ReleasePages(slice);
      }
    });
  });
  return intact && mapping.Reverify();
}

// A file that is known to be whole gets an earlier date, on a full minute. Any write changes that. So a
// start can find and repair such damage without reading the experts of an untouched file.
bool HasSealedDate(const std::string& path) {
  std::error_code error;
  const auto date = std::filesystem::last_write_time(path, error);
  return !error && date == std::chrono::floor<std::chrono::minutes>(date);
}

void SealDate(const std::string& path) {
  std::error_code error;  // Then each start verifies the whole file.
  std::filesystem::last_write_time(
      path, std::chrono::floor<std::chrono::minutes>(std::chrono::file_clock::now()), error);
}

// Whether a copy of these mapped bytes would have far more huge pages. REQUIRES: they were read.
bool LacksHugePages(std::span<const std::byte> bytes) {
  constexpr size_t kMinBytes = size_t{16} << 20;  // The TLB covers much of a smaller model.
  std::string line;
  std::getline(std::ifstream("/sys/kernel/mm/transparent_hugepage/enabled"), line);
  if (bytes.size() < kMinBytes || line.empty() || line.ends_with("[never]")) return false;
  std::ifstream maps("/proc/self/smaps");
  const std::string start = fmt::format("{:08x}-", reinterpret_cast<uintptr_t>(bytes.data()));
  while (std::getline(maps, line) && !line.starts_with(start)) {
  }
  while (maps >> line && line != "FilePmdMapped:") {
  }
  size_t huge_kib = 0;
  maps >> huge_kib;
  return huge_kib * 1024 < bytes.size() / 10 * 9;
}

void ReportDamage(const CheckedMapping& mapping, const WeightFile::Options& options) {
  const bool is_gone = RemoveDamagedFile(options.path, mapping.file().inode());
  options.on_damage(Internal("{}: the repacked weights are damaged; {}start again to rebuild them",
                             options.path, is_gone ? "" : "remove the file, and "));
}

ExpertPaging PagingOf(CheckedMapping& mapping, PageReader& reader,
                      const WeightFile::Options& options) {
  const auto verify = [&mapping, options](std::span<const std::byte> range) {
    if (!mapping.Verify(range)) ReportDamage(mapping, options);
  };
  // For single experts, huge pages would read several times the bytes that are needed.
  const auto request = [&mapping, &reader](std::span<const std::byte> range, bool in_bulk) {
    if (!in_bulk || !reader.Read(range)) mapping.Request(range);
  };
  return {request, verify};
}

}  // namespace

WeightFile::WeightFile(const ModelSource& source, const ModelConfig& config, WorkerTeam& team,
                       Options options)
    : source_(source), config_(config), team_(team), options_(std::move(options)) {
  const Weights outline = Weights::Outline(source.gguf(), config, options_.low_bits);
  weight_bytes_ = outline.packed_bytes();
  expert_bytes_ = outline.expert_bytes();
  layout_hash_ = QuickHash(Weights::DescribeLayout(source.gguf(), config, options_.low_bits),
                           kWeightFileVersion);
}

StatusOr<WeightFile> WeightFile::For(const ModelSource& source, const ModelConfig& config,
                                     WorkerTeam& team, Options options) {
  const std::string folder = std::filesystem::path(options.path).parent_path();
  std::error_code error;
  std::filesystem::create_directories(folder, error);
  if (error) return InvalidArgument("cannot create the folder {}: {}", folder, error.message());
  const std::string models_folder = std::filesystem::path(folder).parent_path();
  if (const std::string& file = source.files()[0].path();
      QuantizedCopy::IsKept(file, models_folder))
    FollowMoveOfRepacked(models_folder, file);
  return WeightFile(source, config, team, std::move(options));
}

bool WeightFile::IsOfSource(const CachedDigest& origin) const {
  const std::string note = DigestNotePath(options_.path);
  if (origin.HoldsFor(source_) || CachedDigest::Read(note, source_) == origin.digest) return true;
  if (lock_ == nullptr) return false;  // One process reads the model for all.
  options_.log("the model's files were touched; comparing their content with " + options_.path);
  if (HashSource(source_, team_) != origin.digest) return false;
  // A new trailer would make running servers verify the whole file again.
  if (!CachedDigest::For(source_, origin.digest).Write(note)) {
    options_.log(fmt::format("warning: cannot write {}, so each start compares them", note));
  }
  return true;
}

StatusOr<std::optional<RepackedWeights>> WeightFile::Map() {
  KV_ASSIGN_OR_RETURN(std::optional<RepackedWeights> weights, TryMap());
  if (weights.has_value() || lock_ != nullptr) return weights;
  lock_ = WriterLock::Beside(options_.path, options_.log);
  return TryMap();
}

StatusOr<std::optional<RepackedWeights>> WeightFile::TryMap() const {
  MarkRebuildable(options_.path);
  StatusOr<std::unique_ptr<CheckedMapping>> opened = CheckedMapping::Open(options_.path);
  if (opened.status().code() == StatusCode::kResourceExhausted) return opened.status();
  if (!opened.ok()) return std::nullopt;
  const auto owner = std::make_shared<MappedWeights>();
  owner->mapping = *std::move(opened);
  CheckedMapping& mapping = *owner->mapping;
  const std::optional<CachedDigest> origin = ReadWeightTable(mapping, weight_bytes_, layout_hash_);
  if (!origin.has_value() || !IsOfSource(*origin)) return std::nullopt;
  const std::span<const std::byte> bytes = mapping.file().bytes().first(weight_bytes_);
  const std::span<const std::byte> resident = bytes.first(weight_bytes_ - expert_bytes_);
  mapping.file().ExpectWholeRead();
  if (!options_.pages_experts && !team_.nodes().empty()) {
    // The page cache lies on whichever NUMA node has read the file.
    const auto copy = std::make_shared<HugeBuffer>();
    KV_ASSIGN_OR_RETURN(
        *copy, Weights::Allocate(source_.gguf(), config_, team_, bytes.size(), options_.low_bits));
    if (!VerifyWeights(mapping, bytes, copy->data(), team_)) return std::nullopt;
    return RepackedWeights{copy->bytes(), copy->bytes().first(resident.size()), origin->digest,
                           std::nullopt, copy};
  }
  const auto check = [&mapping, options = options_] {
    if (!mapping.Reverify()) ReportDamage(mapping, options);
    if (options.pages_experts) mapping.EndUse();  // Otherwise, every step uses all pieces.
  };
  if (!options_.pages_experts) {
    if (!VerifyWeights(mapping, bytes, nullptr, team_)) return std::nullopt;
    if (options_.needs_huge_pages && LacksHugePages(bytes)) {
      owner->mover = std::jthread([&mapping, bytes](const std::stop_token& stop) {
        ::setpriority(PRIO_PROCESS, 0, kMoverNiceness);  // On Linux, of this thread.
        mapping.MoveToMemory(bytes.size(), stop);
      });
    }
    return RepackedWeights{bytes, resident, origin->digest, std::nullopt, owner, check};
  }
  if (!HasSealedDate(options_.path)) {
    if (!VerifyWeights(mapping, bytes.last(expert_bytes_), nullptr, team_)) return std::nullopt;
    mapping.EndUse();
    SealDate(options_.path);
  }
  // In the page cache, a long prefill would evict these weights together with the experts.
  KV_ASSIGN_OR_RETURN(owner->resident, Weights::Allocate(source_.gguf(), config_, team_,
                                                         resident.size(), options_.low_bits));
  if (!VerifyWeights(mapping, resident, owner->resident.data(), team_)) return std::nullopt;
  return RepackedWeights{bytes,          owner->resident.bytes(),
                         origin->digest, PagingOf(mapping, owner->reader.emplace(), options_),
                         owner,          check};
}

Status WeightFile::Write(const WeightsLoadOptions& loading) const {
  const std::string& path = options_.path;
  std::error_code error;
  std::filesystem::remove(path, error);  // The disk need not hold both.
  const auto disk = std::filesystem::space(std::filesystem::path(path).parent_path(), error);
  if (!error && disk.capacity != 0 && disk.available < weight_bytes_) {
    return ResourceExhausted("{}: needs {}, but the disk has only {} free", path,
                             ShownBytes(weight_bytes_), ShownBytes(disk.available));
  }
  KV_ASSIGN_OR_RETURN(
      WholeFile file,
      WholeFile::Create(path, weight_bytes_, WholeFile::Existing::kReplace, /*mode=*/0600));
  Mutex mutex;
  WeightPieces pieces;
  const auto write = [&](uint64_t offset, std::span<const std::byte> bytes) -> Status {
    const WeightPieces own = CheckedMapping::PiecesOf(offset, bytes);
    KV_RETURN_IF_ERROR(file.WriteAt(offset, bytes));
    const MutexLock lock(mutex);
    pieces.insert(pieces.end(), own.begin(), own.end());
    return OkStatus();
  };
  KV_ASSIGN_OR_RETURN(const Digest digest,
                      Weights::Repack(source_.gguf(), config_, team_, loading, write));
  KV_RETURN_IF_ERROR(loading.check_source());
  std::ranges::sort(pieces, {}, &CheckedMapping::Piece::offset);
  const std::span<const std::byte> table = std::as_bytes(std::span(pieces));
  const WeightTrailer trailer = {CachedDigest::For(source_, digest),
                                 QuickHash(table, QuickHash(digest, layout_hash_))};
  KV_RETURN_IF_ERROR(file.WriteAt(weight_bytes_, table));
  KV_RETURN_IF_ERROR(
      file.WriteAt(weight_bytes_ + table.size(), std::as_bytes(std::span(&trailer, 1))));
  KV_RETURN_IF_ERROR(file.Commit());
  if (options_.pages_experts) SealDate(path);
  // Unaligned writes leave small pages in the page cache. Map reads the file into huge ones.
  const Descriptor written(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  (void)::posix_fadvise(written.get(), 0, 0, POSIX_FADV_DONTNEED);
  return OkStatus();
}

}  // namespace kvasir
