// Lists and deletes the KV blocks of a disk cache by model, for `kvasir list` and `kvasir rm`.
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

// Stands for the model of blocks whose folder does not name one (DiskFiles::NoteModel).
inline constexpr const char* kUnknownModel = "unknown";

// Returns the blocks by the name of their model.
std::map<std::string, KvOfModel> ListKvByModel(const std::string& directory);
// Fails if that list may lack KV, because the directory is missing or a folder is unreadable.
Status CheckKvIsListable(const std::string& directory);

// Deletes the blocks, tells the running servers, and returns the freed bytes. Release 0.3.0 has
// stored responses as blocks, so blocks that may be such responses stay until those expire.
StatusOr<uint64_t> RemoveKv(const std::string& directory, const KvOfModel& kv);

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_KV_BY_MODEL_H_
