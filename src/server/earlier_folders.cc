#include "server/earlier_folders.h"

#include <algorithm>
#include <filesystem>
#include <set>

#include "io/disk_calls.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "io/text_file.h"
#include "server/store_flags.h"
#include "store/import/import_source.h"
#include "store/import/unimported_texts.h"

namespace kvasir {
namespace {

std::vector<std::filesystem::path> EntriesOfStateFolder(const char* name) {
  std::error_code ignored;
  const std::filesystem::directory_iterator entries(InStateFolder(name), ignored);
  return {entries, {}};
}

}  // namespace

std::vector<EarlierFolder> EarlierFolders(const FolderDisk& own) {
  constexpr size_t kMaxPathBytes = 4096;
  std::set<std::string> paths;
  for (const std::string note : EntriesOfStateFolder(kept_files::kFolderNotes))
    paths.insert(ReadBinary(note, kMaxPathBytes).value_or(""));
  for (const std::string folder : EntriesOfStateFolder(kept_files::kNodeFolders))
    paths.insert(folder);
  if (const std::string usual = InStateFolder(kept_files::kResponsesFolder);
      FolderDisk::Of(usual).id.empty())
    paths.insert(usual);
  std::vector<EarlierFolder> folders;
  for (const std::string& path : paths) {
    if (!path.starts_with('/') || path == own.path) continue;
    const FolderDisk disk = FolderDisk::Probe(path);
    std::error_code ignored;
    if (disk.is_absent()) {
      folders.push_back({disk, Internal("{}", disk.absence())});
    } else if (std::filesystem::exists(path + "/" + kept_files::kResponseDatabase, ignored) &&
               (own.id.empty() || disk.id != own.id)) {
      folders.push_back({disk, AwaitsImport(*OpenFolderSource(path), UnixTimeUs())});
    }
  }
  return folders;
}

std::optional<EarlierFolder> CacheFolderWithResponses() {
  const FolderDisk disk = FolderDisk::Probe(DefaultKvDirectory());
  if (disk.path.empty() || disk.is_absent()) return std::nullopt;
  const std::unique_ptr<ImportSource> source = OpenFolderSource(disk.path);
  const StatusOr<bool> awaits_import = AwaitsImport(*source, UnixTimeUs());
  const bool is_of_interest =
      awaits_import.value_or(true) || HasResponses(*source, UnixTimeUs()).value_or(true);
  if (!is_of_interest) return std::nullopt;
  return EarlierFolder{disk, awaits_import};
}

void LogUnimportedFolders(const FolderDisk& own) {
  DiskCalls calls(2 * FolderDisk::kProbePatienceUs);
  calls.Post([own] {
    for (const auto& [disk, awaits_import] : EarlierFolders(own)) {
      if (!awaits_import.value_or(true)) continue;
      LogLine(fmt::format(
          "warning: this server does not read the stored responses in {0}{1}; to go on with them, "
          "run `kvasir import {0}` with its options",
          disk.path,
          awaits_import.ok() ? "" : fmt::format(" ({})", MessageOf(awaits_import.status()))));
    }
  });
  calls.Wait();
}

Status CheckNodeFolders(const std::string& disk, uint16_t port) {
  std::vector<std::string> folders;
  if (!disk.empty()) folders.push_back(disk);
  for (const std::filesystem::path& folder : EntriesOfStateFolder(kept_files::kNodeFolders)) {
    if (folder.filename().string().starts_with(fmt::format("{}-", port))) folders.push_back(folder);
  }
  for (const std::string& folder : folders) {
    const std::unique_ptr<ImportSource> source = OpenFolderSource(folder);
    KV_ASSIGN_OR_RETURN(const bool awaits_import, AwaitsImport(*source, UnixTimeUs()));
    if (awaits_import) return NeedsImport("this node's folder " + folder, folder);
  }
  return OkStatus();
}

}  // namespace kvasir
