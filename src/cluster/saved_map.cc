#include "cluster/saved_map.h"

#include <span>

#include "cluster/cluster_map.h"
#include "io/text_file.h"
#include "io/whole_file.h"

namespace kvasir {

SavedMap::SavedMap(const std::string& directory)
    : path_(directory.empty() ? "" : directory + "/cluster-map"),
      map_(MapFromJson(ReadText(path_).value_or("")).value_or(StoreMap())) {}

void SavedMap::Save(const StoreMap& map) {
  if (path_.empty() || map.epoch <= map_.epoch) return;
  map_ = map;
  const std::string json = MapToJson(map);
  StatusOr<WholeFile> file =
      WholeFile::Create(path_, json.size(), WholeFile::Existing::kReplace, 0600);
  if (file.ok() && file->WriteAt(0, std::as_bytes(std::span(json))).ok())
    file->Commit().IgnoreError();
}

}  // namespace kvasir
