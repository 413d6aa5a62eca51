#include "library/convert/work_folder.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <utility>

#include "io/file_lock.h"

namespace kvasir {
namespace {

constexpr std::string_view kWorkFolderPrefix = "kvasir-conversion-";

std::filesystem::path TemporaryFolder() {
  const char* const folder = std::getenv("TMPDIR");
  return folder != nullptr && folder[0] == '/' ? folder : "/tmp";
}

int OpenWithoutLinks(const std::string& folder) {
  return ::open(folder.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
}

}  // namespace

WorkFolder::WorkFolder(std::string path) : path_(std::move(path)), lock_(OpenWithoutLinks(path_)) {}

WorkFolder::~WorkFolder() {
  std::error_code ignored;  // The next start tries again.
  std::filesystem::remove_all(path_, ignored);
}

StatusOr<std::unique_ptr<WorkFolder>> WorkFolder::Create() {
  std::string path = TemporaryFolder() / fmt::format("{}XXXXXX", kWorkFolderPrefix);
  if (::mkdtemp(path.data()) == nullptr) {
    return Internal("a conversion needs a folder in {}: {}; set TMPDIR to one that can be written",
                    TemporaryFolder().string(), std::strerror(errno));
  }
  std::unique_ptr<WorkFolder> folder(new WorkFolder(path));
  const int lock = folder->lock_.get();
  if (TryLockExclusively(lock) == LockAttempt::kBusy || !IsFileAt(lock, path))
    return Internal("a starting server has erased the folder of its conversion");
  return folder;
}

void WorkFolder::EraseLeftovers() {
  std::error_code error, ignored;
  for (std::filesystem::directory_iterator entry(TemporaryFolder(), error), end; entry != end;
       entry.increment(error)) {
    if (!entry->path().filename().string().starts_with(kWorkFolderPrefix)) continue;
    const Descriptor folder(OpenWithoutLinks(entry->path()));
    struct stat status = {};
    if (::fstat(folder.get(), &status) != 0 || status.st_uid != ::geteuid()) continue;
    if (TryLockExclusively(folder.get()) != LockAttempt::kBusy)
      std::filesystem::remove_all(entry->path(), ignored);
  }
}

}  // namespace kvasir
