#include "store/disk/kv_by_model.h"

#include <unistd.h>

#include <cerrno>
#include <ctime>
#include <memory>
#include <system_error>

#include "store/disk/disk_files.h"
#include "store/disk/disk_journal.h"
#include "store/records/old_blocks.h"
#include "store/records/record.h"

namespace kvasir {

std::map<std::string, KvOfModel> ListKvByModel(const std::string& directory) {
  const DiskFiles files(directory);
  DiskIndex index(/*by_uses=*/false);
  files.List(/*alone=*/false, &index);
  std::map<BlockHash, std::string> models;
  std::map<std::string, KvOfModel> by_model;
  for (const DiskIndex::Entry& block : index.List()) {
    const auto [model, is_new] = models.try_emplace(block.root);
    if (is_new) model->second = files.ModelOf(block.root).value_or(kUnknownModel);
    KvOfModel& kv = by_model[model->second];
    kv.bytes += block.bytes;
    kv.blocks.push_back(block);
  }
  return by_model;
}

Status CheckKvIsListable(const std::string& directory) {
  const DiskFiles files(directory);
  if (files.disk().IsUnmounted()) return Internal("{}", files.disk().advice());
  std::vector<std::string> folders = {directory};
  for (const BlockHash& root : files.Roots()) folders.push_back(files.FolderOf(root));
  for (const std::string& folder : folders) {
    const int error = ::access(folder.c_str(), R_OK | X_OK) == 0 ? 0 : errno;
    // A running server may just have removed a root's folder.
    if (error == 0 || (error == ENOENT && folder != directory)) continue;
    return Internal("{}: cannot look for KV: {}; check the path, its permissions and its disk",
                    folder, std::generic_category().message(error));
  }
  return OkStatus();
}

StatusOr<uint64_t> RemoveKv(const std::string& directory, const KvOfModel& kv) {
  const StatusOr<std::shared_ptr<DiskJournal>> journal = DiskJournal::Open(directory);
  if (!journal.ok())
    return Internal("{}: cannot remove KV: {}", directory, MessageOf(journal.status()));
  const TimeUs old_until = OldBlocksUntil(directory);
  const bool has_old = old_until > TimeUs{::time(nullptr)} * 1'000'000;
  const DiskFiles files(directory);
  uint64_t bytes = 0;
  for (const DiskIndex::Entry& block : kv.blocks) {
    if (has_old && block.stamp < old_until - kRecordLifeUs) continue;
    const DiskChange change = {DiskChange::Kind::kErased, block};
    (*journal)->Append({&change, 1});
    files.Remove(block);
    if (!files.IsGone(block))
      return Internal("{}: cannot remove KV; check its permissions", files.FolderOf(block.root));
    bytes += block.bytes;
  }
  files.Tidy();
  return bytes;
}

}  // namespace kvasir
