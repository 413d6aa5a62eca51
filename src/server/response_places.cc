#include "server/response_places.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <filesystem>
#include <string>
#include <utility>
#include <vector>

#include "io/descriptor.h"
#include "io/file_lock.h"
#include "io/home_path.h"
#include "io/log.h"
#include "server/flags/option_values.h"
#include "store/postgres/postgres_records.h"
#include "store/records/folder_notes.h"
#include "store/records/record_chain.h"

namespace kvasir {
namespace {

bool DiskAnswers(const std::string& folder) { return !FolderDisk::Probe(folder).hangs(); }

std::string DefaultResponseFolder() { return InStateFolder("responses"); }
std::string ResponseNotesFolder() { return InStateFolder("response-folders"); }

// The default folder is always searched, and needs no note.
std::shared_ptr<Descriptor> NoteResponseFolder(const std::string& directory) {
  if (directory.empty() || directory == DefaultResponseFolder() || StateFolder().empty())
    return nullptr;
  return NoteFolder(ResponseNotesFolder(), directory);
}

Status MakeWritableFolder(const std::string& directory) {
  DiskStore::Options folder;
  folder.directory = directory;
  KV_RETURN_IF_ERROR(DiskStore::MakeDirectory(folder));
  if (::access(directory.c_str(), W_OK) == 0) return OkStatus();
  return InvalidArgument("{} is not writable; change its owner, or name another", directory);
}

// Creates the table's folder, unless its disk is absent. The table then fails until that is back.
StatusOr<RecordTable::Options> PrepareTable(const std::string& directory, uint64_t max_bytes) {
  if (directory.empty()) return InvalidArgument("neither HOME nor XDG_STATE_HOME is set");
  if (const FolderDisk disk = FolderDisk::AtStart(directory); disk.is_absent()) {
    LogLine(disk.advice());
    return RecordTable::Options{directory, max_bytes, disk};
  }
  KV_RETURN_IF_ERROR(MakeWritableFolder(directory));
  return RecordTable::Options{directory, max_bytes};
}

// The table that --kv-disk implies. Cleaners delete cache folders, so `auto` avoids them.
StatusOr<RecordTable::Options> UsualTable(const StoreFlags& flags,
                                          const RecordStore::Options& options) {
  // Only without any other store does `off` ask for a server that saves nothing.
  if (flags.disk == "off" && !flags.remote.has_value() && !flags.responses.has_value())
    return RecordTable::Options();
  const FolderDisk disk =
      flags.has_noted_disk() ? flags.disk_at_start : FolderDisk::Probe(flags.DiskDirectory());
  const bool is_absent = disk.is_absent();
  if (flags.disk != "off" && !flags.has_default_disk()) {
    KV_ASSIGN_OR_RETURN(const DiskStore::Options folder, ParseKvDisk(flags.disk));
    RecordTable::Options table = {folder.directory, RecordQuotaBeside(folder.max_bytes)};
    if (is_absent) table.absent_disk = disk;
    // If the directory cannot be made, StoreOpener::Prepare ends the start.
    return is_absent || DiskStore::MakeDirectory(folder).ok() ? table : RecordTable::Options();
  }
  StatusOr<RecordTable::Options> state = PrepareTable(DefaultResponseFolder(), /*max_bytes=*/0);
  if (state.ok()) return state;
  const bool has_cache = !disk.path.empty() && !is_absent && MakeWritableFolder(disk.path).ok();
  if (options.remote.name.empty() && !flags.responses.has_value()) {
    options.log(fmt::format(
        "warning: stored responses {}, because {}; give --responses DIR",
        has_cache ? "stay in the cache folder " + disk.path : "last only until a restart",
        StateFolder().empty() ? "neither HOME nor XDG_STATE_HOME is set"
                              : DefaultResponseFolder() + " cannot be written"));
  }
  return has_cache ? RecordTable::Options{disk.path, /*max_bytes=*/0} : RecordTable::Options();
}

// Whether a folder has texts, which a release that left no notes may have put there. Every start notes
// such a folder, so one that hangs is known by its note.
bool MayHaveUnnotedTexts(const std::string& directory) {
  return !directory.empty() && DiskAnswers(directory) && !RecordTable({directory}).IsSpent();
}

// All folders but those `in_use` in which this user's servers may have left responses.
std::vector<RecordStore::FormerFolder> FormerFolders(const StoreFlags& flags,
                                                     std::vector<std::string> in_use) {
  std::vector<RecordStore::FormerFolder> folders;
  const auto add = [&](const std::string& directory, const std::string& note) {
    const auto is_same = [&](const std::string& other) {
      std::error_code ignored;
      return directory == other ||
             (!other.empty() && DiskAnswers(other) && DiskAnswers(directory) &&
              std::filesystem::equivalent(directory, other, ignored));
    };
    if (directory.empty() || std::ranges::any_of(in_use, is_same)) return;
    in_use.push_back(directory);
    folders.push_back({directory, note});
    if (!DiskAnswers(directory)) folders.back().absent_disk = FolderDisk::Probe(directory);
  };
  // A home that this user cannot enter is another user's.
  const auto is_barred = [](const std::string& directory) {
    return !directory.empty() && DiskAnswers(directory) && ::access(directory.c_str(), F_OK) != 0 &&
           errno == EACCES;
  };
  if (!is_barred(DefaultResponseFolder())) add(DefaultResponseFolder(), "");
  std::vector<std::string> others = {flags.DiskDirectory(), DefaultKvDirectory()};
  // Release 0.5.0 followed a relative path.
  if (const std::string given = FirstVariable({"XDG_STATE_HOME"}, "/"); !given.starts_with('/'))
    others.push_back(given + "/kvasir/responses");
  for (const std::string& directory : others) {
    // Responses must not depend on the disk of the KV, which may hang, unless it has some.
    if (is_barred(directory) || !MayHaveUnnotedTexts(directory)) continue;
    NoteResponseFolder(directory);
    add(directory, "");
  }
  for (const auto& [directory, note] : ReadFolderNotes(ResponseNotesFolder())) add(directory, note);
  return folders;
}

// Makes the chain's current store, with its new responses in `options.local`.
void OpenResponseTables(const RecordStore::Options& options, RecordChain::Options* chain) {
  const std::string& directory = options.local.directory;
  const Descriptor folder(
      options.local.absent_disk.has_value() ? -1 : ::open(directory.c_str(), O_RDONLY | O_CLOEXEC));
  if (folder.get() >= 0 && LockReachOf(folder.get()) == LockReach::kUncertain) {
    options.log(fmt::format(
        "warning: the locks of {} may not reach other machines; if several store responses there, "
        "give --responses a local folder or PostgreSQL",
        directory));
  }
  chain->claims.push_back(NoteResponseFolder(directory));
  chain->current = std::make_unique<RecordStore>(options);
}

// The folder of the erasures that wait for a database. Those from before a change of --kv-disk keep
// their folder in use, until they are done.
std::string DatabaseOutboxFolder(const RecordStore::Options& usual, const std::string& address) {
  constexpr const char* kName = "/postgresql";
  std::vector<std::string> folders = {usual.local.directory, DefaultResponseFolder()};
  for (const auto& [folder, note] : ReadFolderNotes(ResponseNotesFolder()))
    folders.push_back(folder);
  const std::string outbox = RecordCodec(usual.key).Name("outbox", address);
  for (const std::string& folder : folders) {
    if (folder.empty() || !DiskAnswers(folder)) continue;
    RecordTable table({folder + kName});
    if (!table.IsUnused() && std::ranges::count(table.Outboxes(), outbox) > 0)
      return folder + kName;
  }
  const std::string own = usual.local.directory + kName;
  const bool is_usable = !usual.local.directory.empty() && !usual.local.absent_disk.has_value() &&
                         (MakeWritableFolder(own).ok() || !RecordTable({own}).IsUnused());
  return is_usable ? own : "";
}

Status OpenResponseDatabase(std::string url, const RecordStore::Options& usual,
                            RecordChain::Options* chain) {
  PostgresRecords::Options options;
  // A comma may also separate hosts, but no host is a number with a unit.
  const size_t comma = url.rfind(',');
  if (comma != std::string::npos && std::isalpha(static_cast<unsigned char>(url.back())) != 0) {
    options.max_bytes = ParseByteSize(url.substr(comma + 1)).value_or(0);
    if (options.max_bytes != 0) url.erase(comma);
  }
  KV_ASSIGN_OR_RETURN(options.address, PostgresAddress(url));
  options.url = std::move(url);
  options.outbox.directory = DatabaseOutboxFolder(usual, options.address);
  chain->saves_erasures = !options.outbox.directory.empty();
  options.key = usual.key;
  options.log = usual.log;
  auto records = std::make_unique<PostgresRecords>(std::move(options));
  KV_RETURN_IF_ERROR(records->CheckAccess());
  chain->current = std::move(records);
  return OkStatus();
}

// The table of a --responses that names no database.
StatusOr<RecordTable::Options> NamedTable(const std::string& place) {
  // The value is not shown, because it may be a mistyped address with a password.
  const size_t slash = place.find('/');
  if (slash == std::string::npos || place.find_first_of(":=@") < slash ||
      (place.starts_with("postgres") && place.find("//") == slash)) {
    return InvalidArgument(
        "--responses must be a directory with a slash, such as ./responses, or a URL such as "
        "postgresql://USER@HOST/DATABASE");
  }
  KV_ASSIGN_OR_RETURN(const DiskStore::Options folder, ParseDirectory("--responses", place));
  StatusOr<RecordTable::Options> table = PrepareTable(folder.directory, folder.max_bytes);
  if (!table.ok()) return WithPrefix(table.status(), "--responses");
  return table;
}

// Makes --responses the chain's current store, and the `usual` places its earlier one.
Status OpenNamedPlace(const StoreFlags& flags, const std::string& place, RecordStore::Options usual,
                      RecordChain::Options* chain) {
  RecordStore::Options named = {.local = {}, .remote = {}, .key = usual.key, .log = usual.log};
  // Without any texts there, responses must not depend on it.
  const bool is_unmounted =
      usual.local.absent_disk.has_value() && DiskAnswers(usual.local.directory);
  if (is_unmounted || MayHaveUnnotedTexts(usual.local.directory))
    NoteResponseFolder(usual.local.directory);
  if (IsPostgresUrl(place)) {
    KV_RETURN_IF_ERROR(WithPrefix(OpenResponseDatabase(place, usual, chain), "--responses"));
  } else {
    KV_ASSIGN_OR_RETURN(named.local, NamedTable(place));
    OpenResponseTables(named, chain);
    chain->saves_erasures = !named.local.absent_disk.has_value();
    usual.local = {};
    if (chain->saves_erasures) usual.local = {named.local.directory + "/remote", /*max_bytes=*/0};
  }
  // Only a remote store needs an outbox. Without one, a folder that has no texts is not written.
  if (usual.remote.name.empty()) usual.local = {};
  chain->claims.push_back(NoteResponseFolder(usual.local.directory));
  usual.former = FormerFolders(flags, {named.local.directory, usual.local.directory});
  usual.reports_old_blocks = false;
  usual.gets_new_texts = false;
  chain->earlier = std::make_unique<RecordStore>(usual);
  return OkStatus();
}

}  // namespace

StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseKeeper(const StoreFlags& flags,
                                                           RecordStore::Options options) {
  KV_ASSIGN_OR_RETURN(options.local, UsualTable(flags, options));
  RecordChain::Options chain = {.current = nullptr,
                                .has_key = options.key.has_value(),
                                .saves_erasures = !options.local.directory.empty()};
  if (flags.responses.has_value()) {
    KV_RETURN_IF_ERROR(OpenNamedPlace(flags, *flags.responses, std::move(options), &chain));
  } else {
    options.former = FormerFolders(flags, {options.local.directory});
    options.kv_directory = flags.DiskDirectory();
    OpenResponseTables(options, &chain);
  }
  return std::make_unique<RecordChain>(std::move(chain));
}

}  // namespace kvasir
