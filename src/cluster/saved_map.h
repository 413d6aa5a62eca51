// SavedMap: the last cluster map in which a storage node was current (store/repair/catch_up.h), on its
// disk. It also stands in while etcd is down, or has lost its data. Thread: one.
#ifndef KVASIR_CLUSTER_SAVED_MAP_H_
#define KVASIR_CLUSTER_SAVED_MAP_H_

#include <string>

#include "store/placement.h"

namespace kvasir {

class SavedMap {
 public:
  explicit SavedMap(const std::string& directory);  // Empty: nothing is saved.

  // Does nothing unless `map` is newer. If it fails, the next start only takes more care.
  void Save(const StoreMap& map);
  const StoreMap& map() const { return map_; }  // Its epoch is 0 if there is none.

 private:
  const std::string path_;
  StoreMap map_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_SAVED_MAP_H_
