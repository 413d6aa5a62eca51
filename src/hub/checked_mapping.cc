#include "hub/checked_mapping.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <xxhash.h>

#include <algorithm>
#include <utility>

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
  if (mapping->descriptor_.get() < 0) return NotFound("{}: cannot open the file", path);
  return mapping;
}

void CheckedMapping::SetPieces(std::vector<Piece> pieces) {
  pieces_ = std::move(pieces);
  verified_ = std::vector<std::atomic<uint64_t>>(pieces_.size());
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

bool CheckedMapping::Verify(std::span<const std::byte> range) {
  struct stat now = {};
  // Reading beyond the end of a truncated file would raise SIGBUS.
  if (::fstat(descriptor_.get(), &now) != 0 || std::cmp_less(now.st_size, file_.bytes().size())) {
    return false;
  }
  const uint64_t version = XXH3_64bits(&now.st_mtim, sizeof(now.st_mtim)) | 1;
  for (const Piece& piece : PiecesIn(range)) {
    std::atomic<uint64_t>& verified = verified_[static_cast<size_t>(&piece - pieces_.data())];
    if (verified.load(std::memory_order_relaxed) == version) continue;
    if (XXH3_64bits(&file_.bytes()[piece.offset], piece.size) != piece.checksum) return false;
    verified.store(version, std::memory_order_relaxed);
  }
  return true;
}

}  // namespace kvasir
