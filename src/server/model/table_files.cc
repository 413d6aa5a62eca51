#include "server/model/table_files.h"

#include <sys/inotify.h>

#include <filesystem>
#include <memory>
#include <utility>
#include <vector>

#include "hub/source_digest.h"
#include "io/descriptor.h"
#include "io/log.h"
#include "io/writer_lock.h"

namespace kvasir {
namespace {

// A file's date misses a write after a rename, and a copy that restores the date. The kernel's
// events miss writes by other machines, and may be unavailable. So this class uses both.
class OverwriteWatch {
 public:
  explicit OverwriteWatch(const ModelSource& source) {
    for (const MappedFile& file : source.files()) {
      if (source.is_folder() && !file.path().ends_with(".safetensors")) continue;
      files_.emplace_back(&file,
                          ::inotify_add_watch(events_.get(), file.path().c_str(), IN_MODIFY));
    }
  }

  const MappedFile* FindOverwritten() const {
    inotify_event event = {};
    bool written = false;
    while (!written && ::read(events_.get(), &event, sizeof(event)) > 0) {
      written = (event.mask & IN_MODIFY) != 0;
    }
    for (const auto& [file, watch] : files_) {
      if ((written && watch == event.wd) || file->WasOverwritten()) return file;
    }
    return nullptr;
  }

 private:
  const Descriptor events_{::inotify_init1(IN_NONBLOCK | IN_CLOEXEC)};
  std::vector<std::pair<const MappedFile*, int>> files_;
};

void UseDigestNote(const ModelSource& source, const std::string& path,
                   WeightsLoadOptions& loading) {
  loading.known_digest = DigestNote::Read(path, source);
  if (loading.known_digest.has_value()) return;
  std::error_code error;
  std::filesystem::create_directories(std::filesystem::path(path).parent_path(), error);
  // The lock lasts as long as `loading`, so only one of several starting servers reads the table.
  const auto lock = std::make_shared<WriterLock>(path, LogLine);
  loading.known_digest = DigestNote::Read(path, source);
  if (loading.known_digest.has_value()) return;
  loading.keep_digest = [&source, path, lock](const Digest& digest) {
    if (DigestNote::For(source, digest).Write(path)) return;
    LogLine(
        fmt::format("warning: cannot write {}, so each start reads the whole n-gram table; make "
                    "its folder writable",
                    path));
  };
}

}  // namespace

void UseTableFiles(const ModelSource& source, const std::string& digest_path,
                   const std::function<void(const Status&)>& on_overwritten,
                   WeightsLoadOptions& loading) {
  constexpr size_t kLargeTableBytes = size_t{64} << 20;
  const StatusOr<ModelConfig> config = ReadModelConfig(source.gguf());
  const size_t bytes =
      config.ok() ? Weights::Outline(source.gguf(), *config).table().byte_count() : 0;
  if (bytes == 0) return;
  loading.table.check_unchanged = [watch = std::make_shared<OverwriteWatch>(source),
                                   on_overwritten] {
    const MappedFile* file = watch->FindOverwritten();
    if (file == nullptr) return;
    on_overwritten(Internal(
        "{}: was overwritten or touched while the model reads its n-gram table from the disk; "
        "start again, and replace model files by renaming",
        file->path()));
  };
  if (bytes >= kLargeTableBytes) UseDigestNote(source, digest_path, loading);
}

}  // namespace kvasir
