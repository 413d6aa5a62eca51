// The mount points of this process, spelled as in /proc/self/mountinfo: a blank is \040.
// Device numbers would miss a bind mount within one file system.
// Thread: any.
#ifndef KVASIR_IO_MOUNT_POINTS_H_
#define KVASIR_IO_MOUNT_POINTS_H_

#include <string>
#include <vector>

namespace kvasir {

// The mount points at or above a path, which need not exist. The top folder is left out, and so is a
// folder that is bound onto itself, as in systemd's sandbox. It waits for the file system only if
// it follows links.
std::vector<std::string> MountPointsAbove(const std::string& path, bool follows_links = true);

bool AreMounted(const std::vector<std::string>& mount_points);

}  // namespace kvasir

#endif  // KVASIR_IO_MOUNT_POINTS_H_
