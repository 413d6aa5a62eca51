#include "io/mount_points.h"

#include <absl/strings/str_replace.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>
#include <system_error>

namespace kvasir {
namespace {

std::set<std::string> ReadMountPoints() {
  std::set<std::string> mount_points;
  std::ifstream lines("/proc/self/mountinfo");
  // ID PARENT DEVICE SOURCE_FOLDER MOUNT_POINT ...
  for (std::string skipped, source, mount_point;
       lines >> skipped >> skipped >> skipped >> source >> mount_point;
       std::getline(lines, skipped)) {
    if (mount_point != "/" && mount_point != source) mount_points.insert(mount_point);
  }
  return mount_points;
}

}  // namespace

std::vector<std::string> MountPointsAbove(const std::string& path) {
  std::error_code ignored;
  const std::filesystem::path resolved =
      std::filesystem::weakly_canonical(std::filesystem::absolute(path, ignored), ignored);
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
