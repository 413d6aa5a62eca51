#include "hub/file_names.h"

#include <fmt/core.h>
#include <sys/stat.h>
#include <xxhash.h>

#include <algorithm>
#include <optional>
#include <set>

#include "io/mapped_parts.h"

namespace kvasir {
namespace {

std::string WeightFileName(const std::filesystem::path& label,
                           const std::filesystem::path& source) {
  return fmt::format("{:.100}-{:016x}.weights", label.string(),
                     XXH3_64bits(source.c_str(), source.native().size()));
}

}  // namespace

std::vector<std::filesystem::path> EntriesOf(const std::filesystem::path& folder) {
  std::vector<std::filesystem::path> entries;
  std::error_code error;
  for (std::filesystem::directory_iterator it(folder, error), end; !error && it != end;
       it.increment(error)) {
    entries.push_back(it->path());
  }
  std::ranges::sort(entries, {}, &std::filesystem::path::native);
  return entries;
}

std::string VersionOfFile(const std::string& path) {
  struct stat file = {};
  if (::stat(path.c_str(), &file) != 0) return "";
  return fmt::format("{} {}.{}", file.st_size, file.st_ctim.tv_sec, file.st_ctim.tv_nsec);
}

std::string VersionOfProgram() {
  // The program's ctime differs in each container of an image.
  struct stat program = {};
  (void)::stat("/proc/self/exe", &program);
  return fmt::format("{} {}\n", program.st_size, program.st_mtime);
}

std::vector<std::filesystem::path> PartsOfFile(const std::string& file) {
  const std::optional<PartName> part = ReadPartName(file);
  if (!part.has_value()) return {file};
  std::vector<std::filesystem::path> paths;
  for (uint32_t number = 1; number <= std::min(part->count, kMaxFileParts); ++number) {
    paths.emplace_back(NameOfPart(*part, number));
  }
  return paths;
}

std::string CachedWeightsPath(const std::string& folder, const std::string& source) {
  std::error_code error;
  const std::filesystem::path file = std::filesystem::canonical(source, error);
  return folder + "/" + WeightFileName(file.stem(), file);
}

std::string RepackedPath(const std::string& models_folder, const std::string& source) {
  std::error_code error;
  const std::filesystem::path file = std::filesystem::weakly_canonical(source, error);
  const std::filesystem::path model =
      file.extension() == ".safetensors" ? file.parent_path() : file;
  return models_folder + "/repacked/" + WeightFileName(model.filename(), file);
}

void FollowMoveOfRepacked(const std::string& models_folder, const std::string& copy) {
  const std::string path = RepackedPath(models_folder, copy);
  std::error_code error;
  if (std::filesystem::exists(path, error)) return;
  // Copies with equal content have equal names, each in the folder of its model.
  std::set<std::string> owned;
  for (const std::filesystem::path& home : EntriesOf(models_folder + "/quantized"))
    owned.insert(RepackedPath(models_folder, home / std::filesystem::path(copy).filename()));
  const std::string start = path.substr(0, path.rfind('-') + 1);
  for (const std::filesystem::path& file : EntriesOf(models_folder + "/repacked")) {
    if (!file.native().starts_with(start) || file.extension() != ".weights" || owned.contains(file))
      continue;
    std::filesystem::rename(file, path, error);
    std::filesystem::remove(DigestNotePath(file), error);
    return;
  }
}

std::string DigestNotePath(const std::string& repacked) {
  return std::filesystem::path(repacked).replace_extension("digest");
}

}  // namespace kvasir
