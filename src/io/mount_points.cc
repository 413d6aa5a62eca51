#include "io/mount_points.h"

#include <absl/strings/str_replace.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <map>
#include <set>
#include <system_error>

namespace kvasir {
namespace {

// Leaves out the root, and a folder that is mounted on itself, as systemd's sandboxes have them.
std::set<std::string> ReadMountPoints() {
  struct Mount {
    std::string id, parent, device, source_folder, point;
  };
  std::map<std::string, Mount> mounts;
  std::ifstream lines("/proc/self/mountinfo");
  std::string rest;
  for (Mount mount;
       lines >> mount.id >> mount.parent >> mount.device >> mount.source_folder >> mount.point;
       std::getline(lines, rest)) {
    mounts[mount.id] = mount;
  }
  std::set<std::string> mount_points;
  for (const auto& [id, mount] : mounts) {
    const auto parent = mounts.find(mount.parent);
    const bool is_on_itself = mount.point == mount.source_folder && parent != mounts.end() &&
                              parent->second.device == mount.device;
    if (mount.point != "/" && !is_on_itself) mount_points.insert(mount.point);
  }
  return mount_points;
}

}  // namespace

std::vector<std::string> MountPointsAbove(const std::string& path, bool follows_links) {
  std::error_code ignored;
  const std::filesystem::path whole = std::filesystem::absolute(path, ignored);
  const std::filesystem::path resolved =
      follows_links ? std::filesystem::weakly_canonical(whole, ignored) : whole.lexically_normal();
  const std::string spelled = absl::StrReplaceAll(
      resolved.string() + "/", {{" ", "\\040"}, {"\t", "\\011"}, {"\n", "\\012"}, {"\\", "\\134"}});
  std::vector<std::string> above;
  for (const std::string& mount_point : ReadMountPoints()) {
    if (spelled.starts_with(mount_point + "/")) above.push_back(mount_point);
  }
  return above;
}

bool AreMounted(const std::vector<std::string>& mount_points) {
  if (mount_points.empty()) return true;
  const std::set<std::string> mounted = ReadMountPoints();
  return std::ranges::all_of(mount_points,
                             [&](const std::string& each) { return mounted.contains(each); });
}

}  // namespace kvasir
