#include "cli/weight_cache.h"

#include <xxhash.h>

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <vector>

#include "io/whole_file.h"

namespace kvasir {
namespace {

// The trailer comes last, so that the weights start at offset 0, aligned for huge pages.
struct WeightTrailer {
  Digest digest;
  uint64_t checksum;
};

template <typename Range>
uint64_t QuickHash(const Range& range, uint64_t seed = 0) {
  return XXH3_64bits_withSeed(range.data(), std::span(range).size_bytes(), seed);
}

}  // namespace

StatusOr<WeightCache> WeightCache::Open(const std::string& folder,
                                        const std::vector<MappedFile>& files, int thread_count) {
  std::error_code error;
  std::filesystem::create_directories(folder, error);
  if (error) return InvalidArgument("cannot create the folder {}: {}", folder, error.message());
  const std::filesystem::path source = std::filesystem::canonical(files[0].path(), error);
  WeightCache cache;
  cache.path_ = fmt::format("{}/{:.100}-{:016x}.weights", folder, source.stem().string(),
                            QuickHash(source.string()));
  // Any other build may lay the weights out differently.
  KV_ASSIGN_OR_RETURN(const MappedFile program, MappedFile::Open("/proc/self/exe"));
  cache.source_hash_ = QuickHash(program.bytes());
  for (const MappedFile& part : files) {
    cache.source_hash_ = QuickHash(part.version(), cache.source_hash_);
  }
  KV_ASSIGN_OR_RETURN(cache.team_, WorkerTeam::Create(thread_count));
  return cache;
}

std::optional<RepackedWeights> WeightCache::Read() {
  StatusOr<MappedFile> file = MappedFile::Open(path_);
  WeightTrailer trailer;
  if (!file.ok() || file->bytes().size() <= sizeof(trailer)) return std::nullopt;
  file->ExpectWholeRead();
  const std::span<const std::byte> bytes =
      file->bytes().first(file->bytes().size() - sizeof(trailer));
  std::memcpy(&trailer, bytes.data() + bytes.size(), sizeof(trailer));
  if (Checksum(bytes, trailer.digest) != trailer.checksum) return std::nullopt;
  return RepackedWeights{bytes, trailer.digest, std::make_shared<MappedFile>(*std::move(file))};
}

Status WeightCache::Write(const Weights& weights) {
  const std::span<const std::byte> bytes = weights.bytes();
  const WeightTrailer trailer = {weights.digest(), Checksum(bytes, weights.digest())};
  KV_ASSIGN_OR_RETURN(WholeFile file,
                      WholeFile::Create(path_, bytes.size() + sizeof(trailer),
                                        WholeFile::Existing::kReplace, /*mode=*/0600));
  KV_RETURN_IF_ERROR(file.WriteAt(0, bytes));
  KV_RETURN_IF_ERROR(file.WriteAt(bytes.size(), std::as_bytes(std::span(&trailer, 1))));
  return file.Commit();
}

uint64_t WeightCache::Checksum(std::span<const std::byte> bytes, const Digest& digest) {
  constexpr size_t kPieceBytes = size_t{32} << 20;
  std::vector<uint64_t> sums((bytes.size() + kPieceBytes - 1) / kPieceBytes);
  team_->Run([&](int) {
    team_->For(static_cast<uint32_t>(sums.size()), 1, [&](uint32_t i, uint32_t) {
      const std::span<const std::byte> rest = bytes.subspan(i * kPieceBytes);
      sums[i] = QuickHash(rest.first(std::min(kPieceBytes, rest.size())));
    });
  });
  return QuickHash(sums, QuickHash(digest, source_hash_));
}

}  // namespace kvasir
