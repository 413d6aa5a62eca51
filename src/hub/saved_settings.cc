#include "hub/saved_settings.h"

#include <xxhash.h>

#include <cstring>
#include <filesystem>
#include <string_view>

#include "base/status.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "io/mapped_file.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

// The warnings follow it, each with a NUL, then another NUL, and then the GGUF header.
struct SettingsStart {
  uint64_t checksum = 0;  // Covers all later bytes.
  uint64_t stamp = 0;
  uint64_t has_mtp_layer = 0;
};

uint64_t SettingsChecksum(std::string_view file) {
  file.remove_prefix(sizeof(SettingsStart::checksum));
  return XXH3_64bits(file.data(), file.size());
}

}  // namespace

uint64_t SavedSettings::StampOf(const std::string& folder) {
  std::string versions = VersionOfProgram();
  std::error_code error;
  for (const std::string& place : {folder, AdapterOf(folder)}) {
    for (const std::filesystem::path& path : EntriesOf(std::filesystem::canonical(place, error))) {
      versions += path.native() + VersionOfFile(path);
      // These are the files of sentence-transformers' modules.
      versions += VersionOfFile(path / "config.json");
      versions += VersionOfFile(path / "model.safetensors");
    }
  }
  return XXH3_64bits(versions.data(), versions.size());
}

std::optional<SavedSettings> SavedSettings::Read(const std::string& path) {
  const StatusOr<MappedFile> file = MappedFile::Open(path);
  SettingsStart start;
  if (!file.ok() || file->bytes().size() < sizeof(start)) return std::nullopt;
  std::string_view rest(reinterpret_cast<const char*>(file->bytes().data()), file->bytes().size());
  std::memcpy(&start, rest.data(), sizeof(start));
  if (start.checksum != SettingsChecksum(rest)) return std::nullopt;
  rest.remove_prefix(sizeof(start));
  SavedSettings settings = {start.stamp, start.has_mtp_layer != 0, {}, {}};
  // An empty text ends the warnings.
  while (!rest.empty() && rest.front() != '\0') {
    const size_t end = rest.find('\0');
    if (end == std::string_view::npos) return std::nullopt;
    settings.warnings.emplace_back(rest.substr(0, end));
    rest.remove_prefix(end + 1);
  }
  if (rest.empty()) return std::nullopt;
  settings.header = rest.substr(1);
  return settings;
}

void SavedSettings::Write(const std::string& path) const {
  SettingsStart start = {0, stamp, has_mtp_layer};
  std::string bytes(reinterpret_cast<const char*>(&start), sizeof(start));
  for (const std::string& warning : warnings) bytes.append(warning).push_back('\0');
  bytes.append(1, '\0').append(header);
  start.checksum = SettingsChecksum(bytes);
  std::memcpy(bytes.data(), &start, sizeof(start));
  WriteWholeFile(path, bytes).IgnoreError();
}

}  // namespace kvasir
