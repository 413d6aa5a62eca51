#include "server/model/table_files.h"

#include <sys/inotify.h>

#include <filesystem>
#include <fstream>
#include <memory>
#include <utility>
#include <vector>

#include "io/descriptor.h"
#include "io/log.h"
#include "kv/block_hash.h"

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

// The checksum also covers the versions of the model's files, and this program, since another
// build may convert tensors differently. So a stale, torn or damaged note is ignored.
struct DigestNote {
  Digest digest = {};
  BlockHash checksum;

  static DigestNote For(const Digest& digest, const std::string& origin) {
    const std::string text = origin + HexText(digest);
    return {digest, DigestOf(std::as_bytes(std::span(text)))};
  }
};

void UseDigestNote(const ModelSource& source, const std::string& path,
                   WeightsLoadOptions& loading) {
  const StatusOr<MappedFile> program = MappedFile::Open("/proc/self/exe");
  if (!program.ok()) return;
  std::string origin = ToHex(DigestOf(program->bytes()));
  for (const MappedFile& file : source.files()) origin += file.version() + "\n";
  DigestNote found;
  std::ifstream(path).read(reinterpret_cast<char*>(&found), sizeof(found));
  if (found.checksum == DigestNote::For(found.digest, origin).checksum) {
    loading.known_digest = found.digest;
    return;
  }
  loading.keep_digest = [path, origin](const Digest& digest) {
    const DigestNote note = DigestNote::For(digest, origin);
    std::error_code error;
    std::filesystem::create_directories(std::filesystem::path(path).parent_path(), error);
    if (std::ofstream(path).write(reinterpret_cast<const char*>(&note), sizeof(note)).flush())
      return;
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
