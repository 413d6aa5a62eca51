#include "server/response_places.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <utility>

#include "io/descriptor.h"
#include "io/file_lock.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "server/earlier_folders.h"
#include "server/flags/option_values.h"
#include "store/import/import_source.h"
#include "store/import/unimported_texts.h"
#include "store/records/record_chain.h"

namespace kvasir {
namespace {

// Creates the table's folder, unless its disk is absent. The table then fails until that is back.
Status PrepareTable(const StoreFlags& flags, const std::string& directory,
                    RecordTable::Options* table) {
  if (directory.empty()) return InvalidArgument("neither HOME nor XDG_STATE_HOME is set");
  const bool is_kv_disk = flags.has_noted_disk() && directory == flags.DiskDirectory();
  table->folder = is_kv_disk ? flags.disk_at_start : FolderDisk::AtStart(directory);
  if (table->folder.is_absent()) {
    LogOnce(table->folder.advice());
    return OkStatus();
  }
  DiskStore::Options folder;
  folder.directory = directory;
  KV_RETURN_IF_ERROR(DiskStore::MakeDirectory(folder));
  EnsurePrivateFolder(table->folder);  // A new folder gets its id, by which an import knows it.
  if (::access(directory.c_str(), W_OK) == 0) return OkStatus();
  return InvalidArgument("{} is not writable; change its owner, or name another", directory);
}

// Like the marks of KV, erasures wait for PostgreSQL in two folders. The state folder outlasts a cleaned
// or changed cache, and --kv-disk may be a container's only lasting volume.
std::vector<RecordTable::Options> PostgresOutboxes(const StoreFlags& flags) {
  const std::string name = std::string("/") + kept_files::kPostgresOutbox;
  std::vector<RecordTable::Options> outboxes;
  if (const std::string state = InStateFolder(kept_files::kResponsesFolder); !state.empty()) {
    RecordTable::Options outbox;
    const bool is_writable = PrepareTable(flags, state + name, &outbox).ok();
    if (!outbox.folder.is_absent() && (is_writable || !RecordTable(outbox).IsUnused()))
      outboxes.push_back(outbox);
  }
  if (flags.has_noted_disk() && !flags.disk_at_start.is_absent())
    outboxes.push_back({FolderDisk::Of(flags.DiskDirectory() + name)});
  return outboxes;
}

StatusOr<ResponsePlace> PostgresPlace(const StoreFlags& flags) {
  PostgresRecords::Options options;
  std::string url = *flags.responses;
  // A comma may also separate hosts, but no host is a number with a unit.
  const size_t comma = url.rfind(',');
  if (comma != std::string::npos && std::isalpha(static_cast<unsigned char>(url.back())) != 0) {
    options.max_bytes = ParseByteSize(url.substr(comma + 1)).value_or(0);
    if (options.max_bytes != 0) url.erase(comma);
  }
  KV_ASSIGN_OR_RETURN(options.address, PostgresAddress(url));
  options.url = std::move(url);
  options.outboxes = PostgresOutboxes(flags);
  options.key = flags.key;
  options.log = LogLine;
  return ResponsePlace{std::move(options)};
}

// Reads a --responses that names no database.
StatusOr<DiskStore::Options> NamedFolder(const std::string& place) {
  // The value is not shown, because it may be a mistyped address with a password.
  const size_t slash = place.find('/');
  if (slash == std::string::npos || place.find_first_of(":=@") < slash ||
      (place.starts_with("postgres") && place.find("//") == slash)) {
    return InvalidArgument(
        "--responses must be a directory with a slash, such as ./responses, or a URL such as "
        "postgresql://USER@HOST/DATABASE");
  }
  return ParseDirectory("--responses", place);
}

// Creates the database if it is missing, so that only its first start says so.
void AnnounceTable(const RecordStore::Options& options) {
  const FolderDisk& folder = options.table.folder;
  if (!options.refusal.empty()) LogLine("warning: no response is stored: " + options.refusal);
  if (!options.refusal.empty() || folder.path.empty() || folder.is_absent()) return;
  if (RecordTable table(options.table); table.IsUnused()) {
    if (table.Create().ok()) LogLine(NewDatabaseLine(folder.path));
  }
  const Descriptor opened(::open(folder.path.c_str(), O_RDONLY | O_CLOEXEC));
  if (opened.get() >= 0 && LockReachOf(opened.get()) == LockReach::kUncertain) {
    LogLine(fmt::format(
        "warning: the locks of {} may not reach other machines; if several store responses there, "
        "give --responses a local folder or PostgreSQL",
        folder.path));
  }
}

// The folder is only read, so it gets no id and no record of its mounts.
StatusOr<bool> FolderHasResponses(const std::string& folder) {
  const FolderDisk disk = FolderDisk::Probe(folder);
  if (disk.is_absent()) return Internal("{}", disk.absence());
  // A service or a container may have another user's HOME. It has stored nothing there.
  if (::access(folder.c_str(), F_OK) != 0 && errno == EACCES) return false;
  return HasResponses(*OpenFolderSource(folder), UnixTimeUs());
}

}  // namespace

Status CheckNoResponsesAreHidden(const StoreFlags& flags) {
  const std::string state = InStateFolder(kept_files::kResponsesFolder);
  const std::string own = flags.UsualResponseFolder().value_or("");
  if (flags.responses.has_value() || state.empty() || own.empty() || own == state)
    return OkStatus();
  const FolderDisk disk = flags.has_noted_disk() ? flags.disk_at_start : FolderDisk::Probe(own);
  if (disk.is_absent() || !RecordTable({disk}).IsUnused()) return OkStatus();
  const StatusOr<bool> has_responses = FolderHasResponses(state);
  if (!has_responses.value_or(true)) return OkStatus();
  const std::string hidden =
      has_responses.ok()
          ? "hides those in the state folder"
          : fmt::format("may hide some in the state folder, which cannot be read ({})",
                        MessageOf(has_responses.status()));
  return InvalidArgument(
      "--kv-disk would get a new database of stored responses, which {}. To go on with them, add "
      "--responses {}; to keep this server apart from them, add --responses {}",
      hidden, state, own);
}

StatusOr<ResponsePlace> PrepareResponsePlace(const StoreFlags& flags) {
  if (flags.responses.has_value() && IsPostgresUrl(*flags.responses)) {
    StatusOr<ResponsePlace> place = PostgresPlace(flags);
    return place.ok() ? place : WithPrefix(place.status(), "--responses");
  }
  RecordStore::Options sqlite = {.key = flags.key, .log = LogLine};
  if (flags.responses.has_value()) {
    KV_ASSIGN_OR_RETURN(const DiskStore::Options named, NamedFolder(*flags.responses));
    sqlite.table.max_bytes = named.max_bytes;
    KV_RETURN_IF_ERROR(
        WithPrefix(PrepareTable(flags, named.directory, &sqlite.table), "--responses"));
  } else if (const std::optional<std::string> folder = flags.UsualResponseFolder()) {
    KV_RETURN_IF_ERROR(ParseKvDisk(flags.disk).status());
    sqlite.table.max_bytes = 0;
    // The table of a read-only folder can still be read, and may become writable.
    const Status status = PrepareTable(flags, *folder, &sqlite.table);
    if (!status.ok() && RecordTable(sqlite.table).IsUnused())
      sqlite.refusal = fmt::format("{}; give --responses DIR", MessageOf(status));
  }
  return ResponsePlace{.sqlite = std::move(sqlite)};
}

StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseKeeper(const ResponsePlace& place,
                                                           const StoreFlags& flags,
                                                           const StoreMembers& remote) {
  RecordChain::Options chain = {.database = nullptr, .has_store_key = flags.key.has_value()};
  if (!remote.name.empty()) {
    const auto unimported = std::make_shared<UnimportedTexts>(remote);
    KV_RETURN_IF_ERROR(unimported->CheckAtStart());
    chain.find_unimported = std::bind_front(&UnimportedTexts::Find, unimported);
  }
  if (place.postgres.has_value()) {
    auto records = std::make_unique<PostgresRecords>(*place.postgres);
    KV_RETURN_IF_ERROR(WithPrefix(records->CheckAccess(), "--responses"));
    chain.database = std::move(records);
  } else {
    chain.database = std::make_unique<RecordStore>(place.sqlite);
  }
  return std::make_unique<RecordChain>(std::move(chain));
}

void AnnounceResponsePlace(const ResponsePlace& place, const StoreFlags& flags) {
  if (!place.postgres.has_value()) AnnounceTable(place.sqlite);
  if (flags.remote.has_value() && !flags.responses.has_value()) {
    LogLine(
        "stored responses stay on this server, so their conversations need a router and a lasting "
        "state folder; to share them among servers, give --responses postgresql://...");
  }
  LogUnimportedFolders(place.sqlite.table.folder);
}

}  // namespace kvasir
