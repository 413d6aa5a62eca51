#include "catalog/removal.h"

#include <fnmatch.h>

#include <algorithm>
#include <filesystem>
#include <map>

#include "base/byte_size.h"
#include "catalog/renames.h"
#include "catalog/shard_set.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "io/file_lock.h"
#include "io/log.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

constexpr const char* kFilesOfCopy =
    "*.gguf?(.sources|.revisions|.checked|.checksum|.shards|?(.*).settings|.*.renamed)?(.*.part)";

// Removes links to nothing and empty folders, also `path` itself. Returns whether that is gone.
bool Prune(const std::filesystem::path& path) {
  std::error_code error;
  if (std::filesystem::is_directory(std::filesystem::symlink_status(path, error))) {
    for (const std::filesystem::path& entry : EntriesOf(path)) Prune(entry);
  } else if (std::filesystem::exists(path, error) || error) {
    return false;
  }
  return std::filesystem::remove(path, error) || !error;
}

// Removes the references to commits that have no snapshot.
void PruneRefs(const std::filesystem::path& path, const std::filesystem::path& snapshots) {
  for (const std::filesystem::path& entry : EntriesOf(path)) PruneRefs(entry, snapshots);
  const std::string commit = ReadText(path).value_or("");
  std::error_code error;
  if (IsCommit(commit) && !std::filesystem::exists(snapshots / commit, error)) {
    std::filesystem::remove(path, error);
  }
}

bool IsHeldCopy(const std::string& path) {
  const FileUse use = UseOfFile(path);
  if (use == FileUse::kUnknown) {
    LogLine(
        fmt::format("a newer copy replaces {}, but this file system's locks cannot show that it is "
                    "unused; delete it when no server uses it",
                    path));
  }
  return use != FileUse::kUnused;
}

// What a killed writer has left beside a copy that another has finished. REQUIRES: the folder's lock.
void RemoveOldParts(const std::vector<std::string>& files) {
  for (const std::string& file : files) {
    if (file.ends_with(".part")) ::unlink(file.c_str());
  }
}

bool IsMissingCopy(const std::string& path) {
  // A link may lead to a disk that is not mounted.
  std::error_code error;
  return std::filesystem::symlink_status(path, error).type() ==
         std::filesystem::file_type::not_found;
}

bool IsDeadCopy(const std::string& path) {
  return IsMissingCopy(path) || (QuantizedCopy::IsUnused(path) && !IsHeldCopy(path));
}

Status RemoveFile(const std::string& file) {
  std::error_code error;
  std::filesystem::remove(file, error);
  return error ? Internal("{}: cannot remove it: {}", file, error.message()) : OkStatus();
}

Status RemoveCopy(const LocalModel& model) {
  const std::filesystem::path copy_folder = std::filesystem::path(model.place).parent_path();
  const std::unique_ptr<WriterLock> lock = QuantizedCopy::Lock(copy_folder, /*waits=*/true);
  // Another source may have begun to share the copy since the scan.
  const auto is_other = [&model](const CopySource& note) { return note.folder != model.source; };
  const bool stays = RepoOfCacheFolder(copy_folder.filename()).empty() &&
                     std::ranges::any_of(QuantizedCopy::SourcesOf(model.place), is_other);
  return stays ? QuantizedCopy::Release(model.place, model.source) : RemoveFile(model.place);
}

void ForgetSourceWithLastCopy(const LocalModel& removed) {
  const std::filesystem::path copy_folder = std::filesystem::path(removed.place).parent_path();
  for (const std::filesystem::path& file : EntriesOf(copy_folder)) {
    if (std::ranges::count(QuantizedCopy::SourcesOf(file), removed.source, &CopySource::folder) > 0)
      return;
  }
  ShardSet(removed.source, copy_folder.parent_path().parent_path()).Forget();
  ForgetMovesTo(removed.source, copy_folder.parent_path().parent_path());
}

}  // namespace

void RemoveDeadFiles(const std::string& copy) {
  const std::filesystem::path copy_folder = std::filesystem::path(copy).parent_path();
  const std::unique_ptr<WriterLock> lock = QuantizedCopy::Lock(copy_folder, /*waits=*/false);
  std::error_code error;
  if (lock == nullptr && std::filesystem::exists(copy_folder, error)) return;
  std::map<std::string, std::vector<std::string>> files_of_copy = {{copy, {}}};
  for (const std::filesystem::path& file : EntriesOf(copy_folder)) {
    const std::string name = file.filename();
    const size_t end = name.rfind(".gguf");
    if (lock != nullptr && ::fnmatch(kFilesOfCopy, name.c_str(), FNM_EXTMATCH) == 0)
      files_of_copy[copy_folder / name.substr(0, end).append(".gguf")].push_back(file);
  }
  for (auto& [path, files] : files_of_copy) {
    if (!IsMissingCopy(path)) RemoveOldParts(files);
    if (!IsDeadCopy(path)) continue;
    // The notes go last, so that the next call completes an interrupted one.
    const std::string repacked = RepackedPath(copy_folder.parent_path().parent_path(), path);
    files.insert(files.begin(), {repacked, DigestNotePath(repacked)});
    for (const std::string& file : files) {
      const uint64_t bytes = std::filesystem::file_size(file, error);
      const bool was_removed = std::filesystem::remove(file, error);
      if (error && file == path) break;
      if (!was_removed || (file != path && !file.ends_with(".part"))) continue;
      LogLine(
          fmt::format("deleted {} ({}), {}", file, ShownBytes(bytes),
                      file == path ? "which a newer copy replaces" : "which was never finished"));
    }
  }
  if (lock != nullptr) ::rmdir(copy_folder.c_str());  // Only if it is empty.
}

void RemoveEmptyCopyFolder(const std::string& copy) {
  const std::filesystem::path copy_folder = std::filesystem::path(copy).parent_path();
  const std::unique_ptr<WriterLock> lock = QuantizedCopy::Lock(copy_folder, /*waits=*/false);
  if (lock != nullptr) ::rmdir(copy_folder.c_str());
}

Status RemoveModel(const LocalModel& model) {
  if (model.kind == LocalModel::Kind::kCopy) {
    KV_RETURN_IF_ERROR(RemoveCopy(model));
    RemoveDeadFiles(model.place);
    ForgetSourceWithLastCopy(model);
    return OkStatus();
  }
  if (model.kind == LocalModel::Kind::kRepacked) {
    KV_RETURN_IF_ERROR(RemoveFile(model.place));
    return RemoveFile(DigestNotePath(model.place));
  }
  for (const std::string& file : model.downloads) {
    const Download download = {file, ""};
    KV_RETURN_IF_ERROR(RemoveFile(download.path));
    KV_RETURN_IF_ERROR(RemoveFile(download.record_path()));
    FileLease::RemoveIfDead(download.path);
  }
  if (model.is_local()) return OkStatus();
  const std::filesystem::path repo = model.place;
  if (Prune(repo / "snapshots") && Prune(repo / "blobs")) {
    std::error_code error;
    std::filesystem::remove_all(repo, error);  // The rest only describes files that are gone.
  }
  PruneRefs(repo / "refs", repo / "snapshots");
  return OkStatus();
}

bool DetachCopy(const std::string& copy, const LocalModel& original) {
  std::string folder = QuantizedCopy::FolderOf(copy);
  if (folder.empty()) return false;
  const std::filesystem::path repo = original.place;
  if (original.kind == LocalModel::Kind::kOriginal && !original.type.empty() &&
      repo.filename() == std::filesystem::path(copy).parent_path().filename())
    folder = QuantizedCopy::BindToSnapshot(copy, repo.parent_path());
  const auto is_read = [&folder](const std::string& file) {
    std::error_code error;
    return std::filesystem::equivalent(file, folder + "/config.json", error) ||
           std::filesystem::equivalent(file, FileOfFolder(folder, kAdapterConfigFile), error);
  };
  if (std::ranges::none_of(original.downloads, is_read)) return false;
  const auto source = ModelSource::Open(ModelPath{copy, folder});  // This saves the settings.
  return (source.ok() && (*source)->has_mtp_folder()) ||
         ModelSource::OpenEncoder(folder).value_or(nullptr) != nullptr;
}

}  // namespace kvasir
