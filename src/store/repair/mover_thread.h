// MoverThread: runs a storage node's Mover, which copies KV blocks to the other nodes of its
// cluster, on a thread of low priority. Thread: any.
#ifndef KVASIR_STORE_REPAIR_MOVER_THREAD_H_
#define KVASIR_STORE_REPAIR_MOVER_THREAD_H_

#include <thread>

#include "base/mutex.h"
#include "store/repair/mover.h"

namespace kvasir {

class MoverThread {
 public:
  // Starts the thread. `server` has this node's blocks, and must outlive it.
  MoverThread(Mover::Options options, NodeStorage& server);
  ~MoverThread();

  // Hands the cluster's latest list of nodes to the mover, which breaks off its work. Never waits.
  // A map with the same epoch (version number) as the last one is ignored.
  void Follow(const StoreMap& map);
  MoverNumbers numbers() const { return mover_.numbers(); }

 private:
  void Run();
  bool Wait(TimeUs pause);  // False as soon as there is a new map, or the thread is to stop.

  Mover mover_;
  Mutex mutex_;
  CondVar changed_;
  StoreMap next_map_ KV_GUARDED_BY(mutex_);
  bool stopping_ KV_GUARDED_BY(mutex_) = false;
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_MOVER_THREAD_H_
