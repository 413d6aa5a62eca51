// FolderDisk: whether a folder is present, or its disk is unmounted or hangs.
//
// A process probes each folder once, and passes the value on. A folder that has its id is present,
// whatever its mount points. One without it is unmounted if a mount that led to it is missing or has
// another root. Otherwise it was deleted, and only then may it be created again.
// Thread: any. The functions with capital names wait for the file system, unless they say otherwise.
#ifndef KVASIR_IO_FOLDER_DISK_H_
#define KVASIR_IO_FOLDER_DISK_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/clock.h"
#include "io/mount_points.h"

namespace kvasir {

class DiskCalls;

inline constexpr const char* kUnmountedDisk = "its disk seems to be unmounted; mount it again";
inline constexpr const char* kHangingDisk = "the disk does not answer";

struct FolderDisk {
  enum class State : uint8_t { kPresent, kUnmounted, kHanging };

  static constexpr uint64_t kUnknownDevice = UINT64_MAX;
  static constexpr TimeUs kProbePatienceUs = 5'000'000;
  // A running process reports a hang after this time.
  static constexpr TimeUs kLongHangUs = 30'000'000;
  static constexpr const char* kLongHang = "the disk has not answered for 30 s";

  // Waits as long as the disk hangs. An empty path counts as present.
  static FolderDisk Of(const std::string& path);
  // The same, but it gives up after kProbePatienceUs, and logs the hang.
  static FolderDisk Probe(const std::string& path);
  // Probe, for a folder that this process will write to. It gives the folder an id, and leaves a
  // record in the state folder, by which a later start tells an empty mount point from a new folder.
  static FolderDisk AtStart(const std::string& path);

  // Makes a call that a network's disk cannot answer from its cache.
  static void WaitFor(const std::string& path);
  // WaitFor on `calls`, for repeated checks: a hang then costs only one patience and one thread.
  static bool Answers(const std::string& path, DiskCalls& calls);

  // These tell the result of the last probe.
  bool is_absent() const { return state != State::kPresent; }
  bool hangs() const { return state == State::kHanging; }
  std::string absence() const;  // The reason; empty if it is present.
  std::string advice() const;   // What the operator can do about it.

  // Renews `state`, and waits as Probe does.
  void ProbeAgain();
  // Whether the disk is unmounted now. A missing folder also counts if its nearest existing parent is
  // on another device than before.
  bool IsUnmounted() const;

  std::string path = {};
  uint64_t device = 0;  // The folder's or, if that was missing, its nearest existing parent's.
  std::vector<Mount> mounts = {};  // Those that lead to it.
  std::string id = {};             // Empty: it has none yet.
  State state = State::kPresent;
};

// The path of a folder's record in the state folder; empty if there is no state folder.
std::string RecordOfMounts(const std::string& folder);

// Creates the folder, its id and its parents where they are missing. Only this user can enter them.
// Returns 0 if the folder exists afterwards, ENODEV if its disk is unmounted, or another errno.
int EnsurePrivateFolder(const FolderDisk& disk);

}  // namespace kvasir

#endif  // KVASIR_IO_FOLDER_DISK_H_
