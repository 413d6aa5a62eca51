#include "io/mount_points.h"

#include <absl/strings/str_replace.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <map>
#include <system_error>
#include <tuple>

namespace kvasir {
namespace {

// Leaves out the root, and a folder that is mounted on itself, as systemd's sandboxes have them.
std::vector<Mount> ReadMounts() {
  struct Line {
    std::string id, parent, device;
    Mount mount;
  };
  std::map<std::string, Line> lines;
  std::ifstream file("/proc/self/mountinfo");
  std::string rest;
  for (Line line;
       file >> line.id >> line.parent >> line.device >> line.mount.root >> line.mount.point;
       std::getline(file, rest)) {
    lines[line.id] = line;
  }
  std::vector<Mount> mounts;
  for (const auto& [id, line] : lines) {
    const auto parent = lines.find(line.parent);
    const bool is_on_itself = line.mount.point == line.mount.root && parent != lines.end() &&
                              parent->second.device == line.device;
    if (line.mount.point != "/" && !is_on_itself) mounts.push_back(line.mount);
  }
  std::ranges::sort(mounts, {},
                    [](const Mount& mount) { return std::tie(mount.point, mount.root); });
  mounts.erase(std::unique(mounts.begin(), mounts.end()), mounts.end());
  return mounts;
}

// As a mount point, with a slash at its end.
std::string SpelledAsMount(const std::string& path, bool follows_links) {
  std::error_code ignored;
  const std::filesystem::path whole = std::filesystem::absolute(path, ignored);
  const std::filesystem::path resolved =
      follows_links ? std::filesystem::weakly_canonical(whole, ignored) : whole.lexically_normal();
  return absl::StrReplaceAll((resolved / "").string(),
                             {{" ", "\\040"}, {"\t", "\\011"}, {"\n", "\\012"}, {"\\", "\\134"}});
}

}  // namespace

std::vector<Mount> MountsAbove(const std::string& path, bool follows_links) {
  const std::string spelled = SpelledAsMount(path, follows_links);
  std::vector<Mount> mounts = ReadMounts();
  std::erase_if(mounts,
                [&](const Mount& mount) { return !spelled.starts_with(mount.point + "/"); });
  return mounts;
}

std::vector<std::pair<std::string, Mount>> MountsBelow(const std::string& folder) {
  const std::string spelled = SpelledAsMount(folder, /*follows_links=*/true);
  std::vector<std::pair<std::string, Mount>> mounts;
  for (const Mount& mount : ReadMounts()) {
    if (mount.point.starts_with(spelled))
      mounts.emplace_back(mount.point.substr(spelled.size()), mount);
  }
  return mounts;
}

bool AreMounted(const std::vector<Mount>& mounts) {
  if (mounts.empty()) return true;
  const std::vector<Mount> mounted = ReadMounts();
  return std::ranges::all_of(mounts, [&mounted](const Mount& wanted) {
    return std::ranges::any_of(mounted, [&wanted](const Mount& each) {
      return each.point == wanted.point && (wanted.root.empty() || each.root == wanted.root);
    });
  });
}

}  // namespace kvasir
