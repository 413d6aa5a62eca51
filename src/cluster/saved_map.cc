#include "cluster/saved_map.h"

#include "cluster/cluster_map.h"
#include "io/kept_files.h"
#include "io/text_file.h"
#include "io/whole_file.h"

namespace kvasir {

SavedMap::SavedMap(const std::string& directory)
    : path_(directory.empty() ? "" : directory + "/" + kept_files::kClusterMap),
      map_(MapFromJson(ReadText(path_).value_or("")).value_or(StoreMap())) {}

void SavedMap::Save(const StoreMap& map) {
  if (path_.empty() || map.epoch <= map_.epoch) return;
  map_ = map;
  WriteWholeFile(path_, MapToJson(map), 0600).IgnoreError();
}

}  // namespace kvasir
