#include "store/mark_files.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <filesystem>
#include <optional>
#include <span>
#include <system_error>
#include <utility>

#include "io/descriptor.h"

namespace kvasir {
namespace {

std::optional<TimeUs> TimeOfMark(const std::string& path) {
  struct stat status {};
  if (::stat(path.c_str(), &status) != 0) return std::nullopt;
  return status.st_mtim.tv_sec * 1'000'000 + status.st_mtim.tv_nsec / 1000;
}

}  // namespace

MarkFiles::MarkFiles(std::string directory, std::string_view kind, std::string_view address)
    : directory_(std::move(directory)),
      kind_start_(fmt::format("{}-", kind)),
      name_start_(
          fmt::format("{}-{:.16}-", kind, ToHex(DigestOf(std::as_bytes(std::span(address)))))) {}

std::string MarkFiles::PathOf(const BlockHash& root) const {
  return fmt::format("{}/{}{}", directory_, name_start_, ToHex(root));
}

std::optional<BlockHash> MarkFiles::RootOfName(const std::string& name) const {
  if (!name.starts_with(kind_start_) || name.size() < name_start_.size()) return std::nullopt;
  return BlockHashFromHex(name.substr(name_start_.size()));
}

std::vector<MarkFiles::Mark> MarkFiles::List() const {
  std::vector<Mark> marks;
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory_, error), end; !error && file != end;
       file.increment(error)) {
    const std::string name = file->path().filename();
    const std::optional<BlockHash> root = RootOfName(name);
    if (!root.has_value()) continue;
    if (const std::optional<TimeUs> time = TimeOfMark(file->path())) {
      marks.push_back({*root, *time, name.starts_with(name_start_)});
    }
  }
  return marks;
}

Status MarkFiles::Put(const BlockHash& root, TimeUs time) const {
  if (directory_.empty()) return OkStatus();
  ::mkdir(directory_.c_str(), 0700);
  const std::string path = PathOf(root);
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
  if (file.get() < 0) return Internal("{}: {}", path, std::generic_category().message(errno));
  const timespec stamp = {time / 1'000'000, time % 1'000'000 * 1000};
  ::futimens(file.get(), std::array{stamp, stamp}.data());
  return OkStatus();
}

void MarkFiles::Remove(const BlockHash& root, TimeUs time) const {
  if (directory_.empty()) return;
  const std::string path = PathOf(root);
  if (TimeOfMark(path).value_or(kNever) <= time) ::unlink(path.c_str());
}

void MarkFiles::RemoveAllUntil(TimeUs time) const {
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory_, error), end; !error && file != end;
       file.increment(error)) {
    const std::filesystem::path& path = file->path();
    if (RootOfName(path.filename()).has_value() && TimeOfMark(path).value_or(kNever) <= time)
      ::unlink(path.c_str());
  }
}

}  // namespace kvasir
