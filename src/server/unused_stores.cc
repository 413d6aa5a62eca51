#include "server/unused_stores.h"

#include <filesystem>
#include <memory>
#include <optional>
#include <system_error>
#include <utility>

#include "io/disk_calls.h"
#include "io/home_path.h"
#include "store/records/folder_notes.h"

namespace kvasir {
namespace {

constexpr TimeUs kFolderPatienceUs = 5'000'000;

// Any will do, because no block is read or written.
KvLayout LayoutForErasing() {
  KvLayout layout;
  layout.groups.push_back({.layers = {0}, .kv_heads = 1, .head_dim = 64});
  return layout;
}

Status AddFolderToErase(const std::string& folder, const StoreFlags& flags, OpenedStores* opened) {
  if (flags.disk_at_start.path == folder) return OkStatus();
  const std::optional<bool> may_have_kv =
      DiskCalls(kFolderPatienceUs).Ask([folder, own = flags.DiskDirectory()] {
        std::error_code ignored;
        if (!std::filesystem::is_directory(folder, ignored))
          return FolderDisk::Of(folder).IsUnmounted();
        return !std::filesystem::equivalent(own, folder, ignored);
      });
  if (!may_have_kv.has_value()) return Internal("{} does not answer", folder);
  if (!*may_have_kv) return OkStatus();
  DiskStore::Options options;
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
