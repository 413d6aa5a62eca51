#include "hub/checked_mapping.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <xxhash.h>
#if defined(__x86_64__) && __has_include(<xxh_x86dispatch.h>)
#include <xxh_x86dispatch.h>  // With AVX2, hashing takes half the time.
#endif

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <utility>

#include "base/huge_buffer.h"

namespace kvasir {
namespace {

// Much less than an expert. Linux also cuts a request at the disk's read-ahead size, which is at least
// this by default.
constexpr size_t kCheckedPieceBytes = size_t{124} << 10;

}  // namespace

std::vector<CheckedMapping::Piece> CheckedMapping::PiecesOf(uint64_t offset,
                                                            std::span<const std::byte> bytes) {
  std::vector<Piece> pieces;
  for (size_t at = 0; at < bytes.size(); at += kCheckedPieceBytes) {
    const size_t size = std::min(kCheckedPieceBytes, bytes.size() - at);
    pieces.push_back({offset + at, size, XXH3_64bits(&bytes[at], size)});
  }
  return pieces;
}

CheckedMapping::CheckedMapping(MappedFile file)
    : file_(std::move(file)), descriptor_(::open(file_.path().c_str(), O_RDONLY | O_CLOEXEC)) {}

StatusOr<std::unique_ptr<CheckedMapping>> CheckedMapping::Open(const std::string& path) {
  KV_ASSIGN_OR_RETURN(MappedFile file, MappedFile::Open(path));
  std::unique_ptr<CheckedMapping> mapping(new CheckedMapping(std::move(file)));
  struct stat opened = {};
  if (::fstat(mapping->descriptor_.get(), &opened) != 0 ||
      opened.st_ino != mapping->file_.inode()) {
    return NotFound("{}: was removed while it was opened", path);
  }
  return mapping;
}

void CheckedMapping::SetPieces(std::vector<Piece> pieces) {
  pieces_ = std::move(pieces);
  states_ = std::vector<PieceState>(pieces_.size());
}

std::span<const CheckedMapping::Piece> CheckedMapping::PiecesIn(
    std::span<const std::byte> range) const {
  const uint64_t begin =
      reinterpret_cast<uintptr_t>(range.data()) - reinterpret_cast<uintptr_t>(file_.bytes().data());
  if (begin >= file_.bytes().size()) return {};
  const auto ends_before = [&](const Piece& piece) { return piece.offset + piece.size <= begin; };
  const auto begins_in = [&](const Piece& piece) { return piece.offset < begin + range.size(); };
  const auto first = std::partition_point(pieces_.begin(), pieces_.end(), ends_before);
  return {first, std::find_if_not(first, pieces_.end(), begins_in)};
}

void CheckedMapping::Request(std::span<const std::byte> range) const {
  for (const Piece& piece : PiecesIn(range)) {
    // If the kernel refuses, only time is lost.
    (void)::posix_fadvise(descriptor_.get(), static_cast<off_t>(piece.offset),
                          static_cast<off_t>(piece.size), POSIX_FADV_WILLNEED);
  }
}

uint64_t CheckedMapping::CurrentVersion() const {
  struct stat now = {};
  if (::fstat(descriptor_.get(), &now) != 0 || std::cmp_less(now.st_size, file_.bytes().size())) {
    return 0;
  }
  // A writer can restore mtime, and some file systems keep no ctime.
  const timespec dates[] = {now.st_mtim, now.st_ctim};
  return XXH3_64bits(dates, sizeof(dates)) | 1;
}

bool CheckedMapping::VerifyPiece(size_t index, uint64_t version) {
  PieceState& state = states_[index];
  state.use.store(use_, std::memory_order_relaxed);
  if (state.version.load(std::memory_order_relaxed) == version) return true;
  const auto bytes = file_.bytes().subspan(pieces_[index].offset, pieces_[index].size);
  if (PopulatePages(bytes) == EFAULT) return false;
  if (XXH3_64bits(bytes.data(), bytes.size()) != pieces_[index].checksum) return false;
  state.version.store(version, std::memory_order_relaxed);
  return true;
}

bool CheckedMapping::Verify(std::span<const std::byte> range) {
  const uint64_t version = CurrentVersion();
  return version != 0 && std::ranges::all_of(PiecesIn(range), [&](const Piece& piece) {
           return VerifyPiece(static_cast<size_t>(&piece - pieces_.data()), version);
         });
}

bool CheckedMapping::Reverify() {
  if (is_in_memory_) return true;
  const uint64_t version = CurrentVersion();
  if (version == 0) return false;
  if (version == reverified_version_) return true;
  for (size_t i = 0; i < states_.size(); ++i) {
    if (states_[i].use == use_ && !VerifyPiece(i, version)) return false;
  }
  reverified_version_ = version;
  return true;
}

void CheckedMapping::MoveToMemory(size_t size, const std::stop_token& stop) {
  constexpr size_t kMoveBytes = 8 * kHugePageBytes;
  const uint64_t version = reverified_version_;
  const auto page = static_cast<size_t>(::sysconf(_SC_PAGESIZE));
  size = (size + page - 1) / page * page;
  // No HugeBuffer, because other threads may map the addresses that a move leaves.
  void* const base = ::mmap(nullptr, size + kHugePageBytes, PROT_READ | PROT_WRITE,
                            MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (base == MAP_FAILED) return;
  (void)::madvise(base, size + kHugePageBytes, MADV_HUGEPAGE);
  std::byte* const target = const_cast<std::byte*>(file_.bytes().data());
  const auto address = reinterpret_cast<uintptr_t>(target);
  // A huge page moves whole only between addresses with the same alignment.
  const size_t lead = (address - reinterpret_cast<uintptr_t>(base)) % kHugePageBytes;
  std::byte* const copy = static_cast<std::byte*>(base) + lead;
  size_t moved = 0;
  while (moved < size && !stop.stop_requested()) {
    const size_t count = std::min(kMoveBytes - (address + moved) % kMoveBytes, size - moved);
    std::memcpy(copy + moved, target + moved, count);
    if (CurrentVersion() != version) break;
    if (::mremap(copy + moved, count, count, MREMAP_MAYMOVE | MREMAP_FIXED, target + moved) ==
        MAP_FAILED) {
      break;
    }
    moved += count;
  }
  if (lead > 0) ::munmap(base, lead);
  ::munmap(copy + moved, size - moved + kHugePageBytes - lead);
  is_in_memory_ = moved == size;
}

}  // namespace kvasir
