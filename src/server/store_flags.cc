#include "server/store_flags.h"

#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "io/text_file.h"
#include "server/flags/option_values.h"

namespace kvasir {
namespace {

// Whether the directory of "DIRECTORY,SIZE" has the first digits of a size such as 1,5G.
bool EndsInPartOfSize(const std::string& directory) {
  const size_t last = directory.find_last_not_of("0123456789");
  return last != std::string::npos && last + 1 < directory.size() && directory[last] == ',';
}

}  // namespace

std::string DefaultKvDirectory() {
  const std::string cache = UserFolder("XDG_CACHE_HOME", ".cache");
  return cache.empty() ? cache : cache + "/kvasir/kv";
}

std::vector<std::string> SplitUrls(const std::string& text) {
  std::vector<std::string> urls;
  for (const std::string_view part : SplitList(text)) {
    if (urls.empty() || part.find("://") != std::string_view::npos) {
      urls.emplace_back(part);
    } else {
      urls.back() += "," + std::string(part);
    }
  }
  return urls;
}

StatusOr<DiskStore::Options> ParseDirectory(std::string_view option, const std::string& text) {
  if (SchemeOf(text).starts_with("postgres"))
    return InvalidArgument("{} takes a directory; give a database to `serve --responses`", option);
  DiskStore::Options options;
  const size_t comma = text.rfind(',');
  options.directory = text.substr(0, comma);
  // Anything else may be a misspelt auto or off.
  if (options.directory.find('/') == std::string::npos) {
    return InvalidArgument(
        "{} '{}': use {}DIRECTORY[,SIZE]; a directory needs a slash, such as ./kv", option, text,
        option == "--kv-disk" ? "auto[,SIZE], off or " : "");
  }
  if (comma == std::string::npos) return options;
  if (EndsInPartOfSize(options.directory)) {
    return InvalidArgument(
        "{} '{}': a size takes a decimal point, as in 1.5G; if the comma belongs to the "
        "directory, end its name with a slash",
        option, text);
  }
  const StatusOr<uint64_t> bytes = ParseByteSize(text.substr(comma + 1));
  if (!bytes.ok()) {
    return InvalidArgument("{} '{}': {}; the form is DIRECTORY,SIZE, such as /data/kv,20G", option,
                           text, MessageOf(bytes.status()));
  }
  options.max_bytes = *bytes;
  return options;
}

StatusOr<DiskStore::Options> ParseKvDisk(const std::string& text) {
  constexpr std::string_view kAutoWithSize = "auto,";
  DiskStore::Options options;
  if (text == "off") return options;
  options.directory = DefaultKvDirectory();
  if (text == "auto") return options;
  if (!text.starts_with(kAutoWithSize)) return ParseDirectory("--kv-disk", text);
  const StatusOr<uint64_t> bytes = ParseByteSize(text.substr(kAutoWithSize.size()));
  if (!bytes.ok()) {
    return InvalidArgument("--kv-disk '{}': {}; the form is auto,SIZE, such as auto,20G", text,
                           MessageOf(bytes.status()));
  }
  options.max_bytes = *bytes;
  return options;
}

Status StoreFlags::ReadKey() {
  if (key.has_value() || !key_file.has_value()) return OkStatus();
  const StatusOr<std::vector<std::string>> lines = ReadLines(*key_file);
  if (!lines.ok()) return WithPrefix(lines.status(), "--store-key");
  const auto parsed = BlockCodec::ParseKey(lines->size() == 1 ? lines->front() : "");
  if (parsed.ok()) key = *parsed;
  return WithPrefix(parsed.status(), "--store-key " + *key_file);
}

std::string StoreFlags::DiskDirectory() const {
  return ParseKvDisk(disk).value_or(DiskStore::Options()).directory;
}

void StoreFlags::NoteDisk() {
  if (has_noted_disk()) return;
  disk_at_start = FolderDisk::AtStart(DiskDirectory());
  if (disk_at_start.is_absent()) LogLine(disk_at_start.advice());
}

MarkFolders StoreFlags::mark_folders() const {
  return {DiskDirectory(), remote.has_value() ? InStateFolder(kept_files::kMarksFolder) : ""};
}

std::string StoreFlags::HomeOfPrompts() const {
  if (!DiskDirectory().empty() && disk_absence().empty()) return DiskDirectory();
  return remote.has_value() ? StateFolder() : "";
}

std::string StoreFlags::ClearTimesPath() const {
  const std::string directory = DiskDirectory();
  return directory.empty() ? directory : directory + "/" + kept_files::kClearTimes;
}

std::optional<std::string> StoreFlags::UsualResponseFolder() const {
  // Only without any other store does `off` ask for a server that saves nothing.
  if (disk == "off" && !remote.has_value()) return std::nullopt;
  // Cleaners delete cache folders, so `auto` avoids them.
  return disk == "off" || has_default_disk() ? InStateFolder(kept_files::kResponsesFolder)
                                             : DiskDirectory();
}

bool StoreFlags::SharesRecordsWith(const StoreFlags& other) const {
  return responses == other.responses && key_file == other.key_file &&
         (responses.has_value() || UsualResponseFolder() == other.UsualResponseFolder());
}

}  // namespace kvasir
