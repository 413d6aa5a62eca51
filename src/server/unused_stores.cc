#include "server/unused_stores.h"

#include <filesystem>
#include <memory>
#include <system_error>
#include <utility>

namespace kvasir {
namespace {

// Any will do, because no block is read or written.
KvLayout LayoutForErasing() {
  KvLayout layout;
  layout.groups.push_back({.layers = {0}, .kv_heads = 1, .head_dim = 64});
  return layout;
}

}  // namespace

Status AddDefaultFolderToErase(const StoreFlags& flags, OpenedStores* opened) {
  DiskStore::Options options;
  options.directory = DefaultKvDirectory();
  options.keeps_clears = options.only_erases = true;
  std::error_code ignored;
  const bool is_in_use =
      flags.disk_at_start.path == options.directory || flags.has_default_disk() ||
      std::filesystem::equivalent(flags.DiskDirectory(), options.directory, ignored);
  const bool may_have_kv = std::filesystem::is_directory(options.directory, ignored) ||
                           FolderDisk::Of(options.directory).IsUnmounted();
  if (is_in_use || !may_have_kv) return OkStatus();
  KV_ASSIGN_OR_RETURN(std::unique_ptr<DiskStore> store,
                      DiskStore::Open(options, BlockCodec(LayoutForErasing(), flags.key)));
  opened->stores.push_back(std::move(store));
  return OkStatus();
}

StatusOr<OpenedStores> OpenToErase(StoreOpener& opener) {
  opener.only_erases = true;
  KV_ASSIGN_OR_RETURN(OpenedStores opened,
                      opener.Open(LayoutForErasing(), /*gpu=*/nullptr, /*evict_by_uses=*/false,
                                  /*buffer_bytes=*/0));
  KV_RETURN_IF_ERROR(AddDefaultFolderToErase(opener, &opened));
  return opened;
}

}  // namespace kvasir
