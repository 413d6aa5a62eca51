// The mounts of this process, spelled as in /proc/self/mountinfo: a blank is \040.
// Device numbers would miss a bind mount within one file system, and can change with each mount.
// Thread: any.
#ifndef KVASIR_IO_MOUNT_POINTS_H_
#define KVASIR_IO_MOUNT_POINTS_H_

#include <string>
#include <utility>
#include <vector>

namespace kvasir {

struct Mount {
  bool operator==(const Mount&) const = default;

  std::string point = {};
  std::string root = {};  // The folder of its file system that appears there. Empty: any.
};

// The mounts at or above a path, which need not exist. The top folder is left out, and so is a
// folder that is bound onto itself, as in systemd's sandbox. It waits for the file system only if
// it follows links.
std::vector<Mount> MountsAbove(const std::string& path, bool follows_links = true);

// The mounts below a folder, each with its path within the folder. It waits for the file system.
std::vector<std::pair<std::string, Mount>> MountsBelow(const std::string& folder);

bool AreMounted(const std::vector<Mount>& mounts);

}  // namespace kvasir

#endif  // KVASIR_IO_MOUNT_POINTS_H_
