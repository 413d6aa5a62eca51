// KeyWatch: reads the key file again when it changes, and at SIGHUP. KeysInForce decides what follows.
//
// It has a thread of its own, so that neither another file nor a loading model delays the end of a key.
// A change counts once the file has stayed the same between two polls, so that it is not read
// half-written. A file that hangs counts as unreadable.
// Thread: any.
#ifndef KVASIR_DOOR_KEY_WATCH_H_
#define KVASIR_DOOR_KEY_WATCH_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <tuple>
#include <vector>

#include "door/keys_in_force.h"
#include "io/disk_calls.h"
#include "io/job_thread.h"

namespace kvasir {

class KeyWatch {
 public:
  // Gets the arguments of ApiKeys::Replace, in the constructor and then on the watch's thread.
  using Take = std::function<void(const std::vector<KeyEntry>& keys, const std::string& problem)>;

  // `given` has the values of --api-key. `keys` are those of the start, from ReadKeys.
  // REQUIRES: `path` named a regular file then.
  KeyWatch(std::vector<std::string> given, const std::string& path,
           const std::vector<KeyEntry>& keys, Take take);

 private:
  // The inode, the size and the time of the last change. Zeros if the file is missing or hangs.
  using Stamp = std::tuple<uint64_t, int64_t, int64_t, int64_t>;

  Stamp CurrentStamp();
  StatusOr<std::string> ReadFile();
  void Poll();
  void Publish() const;

  const std::string path_;
  const Take take_;
  KeysInForce in_force_;
  DiskCalls disk_;
  Stamp read_;  // When the file was read.
  Stamp seen_;  // At the last poll.
  uint64_t signal_count_;
  std::optional<JobThread> thread_;  // Last, because it uses the others.
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEY_WATCH_H_
