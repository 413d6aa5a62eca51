// The KV in the directory of a DiskStore by model, for `kvasir list` and `kvasir rm`.
//
// Servers may use the directory meanwhile. Thread: any.
#ifndef KVASIR_STORE_DISK_KV_BY_MODEL_H_
#define KVASIR_STORE_DISK_KV_BY_MODEL_H_

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "base/status.h"
#include "store/disk/disk_index.h"

namespace kvasir {

struct KvOfModel {
  uint64_t bytes = 0;
  std::vector<DiskIndex::Entry> blocks;
};

// For roots without the name of a model (DiskFiles::NoteModel).
inline constexpr const char* kUnknownModel = "unknown";

std::map<std::string, KvOfModel> ListKvByModel(const std::string& directory);
// Fails if that list may lack KV, because the directory is missing or a folder is unreadable.
Status CheckKvIsListable(const std::string& directory);

// Deletes the blocks, tells the servers, and returns the freed bytes. Blocks that may be unexpired
// responses of release 0.3.0 stay (store/records/old_blocks.h).
StatusOr<uint64_t> RemoveKv(const std::string& directory, const KvOfModel& kv);

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_KV_BY_MODEL_H_
