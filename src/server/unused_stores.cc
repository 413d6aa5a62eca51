#include "server/unused_stores.h"

#include <filesystem>
#include <memory>
#include <system_error>
#include <utility>

#include "io/home_path.h"
#include "io/private_folder.h"
#include "store/records/folder_notes.h"

namespace kvasir {
namespace {

// Any will do, because no block is read or written.
KvLayout LayoutForErasing() {
  KvLayout layout;
  layout.groups.push_back({.layers = {0}, .kv_heads = 1, .head_dim = 64});
  return layout;
}

Status AddFolderToErase(const std::string& folder, const StoreFlags& flags, OpenedStores* opened) {
  if (flags.disk_at_start.path == folder) return OkStatus();
  DiskStore::Options options;
  const std::string own = flags.DiskDirectory();
  std::error_code ignored;
  if (const FolderDisk disk = FolderDisk::Probe(folder); disk.IsAbsent()) {
    options.absent_disk = disk;
  } else if (!std::filesystem::is_directory(folder, ignored) ||
             (DiskAnswers(own) && std::filesystem::equivalent(own, folder, ignored))) {
    return OkStatus();
  }
  options.directory = folder;
  options.keeps_clears = options.only_erases = true;
  KV_ASSIGN_OR_RETURN(std::unique_ptr<DiskStore> store,
                      DiskStore::Open(options, BlockCodec(LayoutForErasing(), flags.key)));
  opened->stores.push_back(std::move(store));
  return OkStatus();
}

}  // namespace

Status AddEarlierFoldersToErase(const StoreFlags& flags, OpenedStores* opened) {
  if (!flags.has_default_disk())
    KV_RETURN_IF_ERROR(AddFolderToErase(DefaultKvDirectory(), flags, opened));
  if (StateFolder().empty()) return OkStatus();
  const std::string notes = StateFolder() + "/kv-folders";
  if (!flags.has_default_disk() && !flags.DiskDirectory().empty())
    opened->folder_claim = NoteFolder(notes, flags.DiskDirectory());
  for (const auto& [folder, note] : ReadFolderNotes(notes)) {
    if (IsFolderNoteClaimed(note) || folder == DefaultKvDirectory()) continue;
    const std::string advice =
        fmt::format("an earlier --kv-disk cannot be erased; correct that, or delete {}", note);
    KV_RETURN_IF_ERROR(WithPrefix(AddFolderToErase(folder, flags, opened), advice));
  }
  return OkStatus();
}

StatusOr<OpenedStores> OpenToErase(StoreOpener& opener) {
  opener.only_erases = true;
  KV_ASSIGN_OR_RETURN(OpenedStores opened,
                      opener.Open(LayoutForErasing(), /*gpu=*/nullptr, /*evict_by_uses=*/false,
                                  /*buffer_bytes=*/0));
  KV_RETURN_IF_ERROR(AddEarlierFoldersToErase(opener, &opened));
  return opened;
}

}  // namespace kvasir
