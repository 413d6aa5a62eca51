#include "server/response_places.h"

#include <fcntl.h>
#include <unistd.h>

#include <cctype>
#include <cstdlib>
#include <filesystem>
#include <string>
#include <utility>

#include "io/descriptor.h"
#include "io/file_lock.h"
#include "io/home_path.h"
#include "server/flags/option_values.h"
#include "store/postgres/postgres_records.h"

namespace kvasir {
namespace {

// Empty if no variable names one. systemd sets STATE_DIRECTORY, as a list.
std::string ResponseStateFolder() {
  const char* const of_unit = std::getenv("STATE_DIRECTORY");
  if (of_unit != nullptr && *of_unit == '/' &&
      !ExpandHome(FirstVariable({"XDG_STATE_HOME"})).value_or("").starts_with('/')) {
    const std::string folders = of_unit;
    return folders.substr(0, folders.find(':')) + "/responses";
  }
  const std::string state = UserFolder("XDG_STATE_HOME", ".local/state");
  return state.empty() ? state : state + "/kvasir/responses";
}

Status MakeWritableFolder(const std::string& directory) {
  DiskStore::Options folder;
  folder.directory = directory;
  KV_RETURN_IF_ERROR(DiskStore::MakeDirectory(folder));
  if (::access(directory.c_str(), W_OK) == 0) return OkStatus();
  return InvalidArgument("{} is not writable; change its owner, or name another", directory);
}

bool HasResponseTable(const std::string& directory) {
  return !directory.empty() && ::access((directory + "/responses.db").c_str(), R_OK) == 0;
}

// Sets the tables that --kv-disk implies. Cleaners delete cache folders, so `auto` avoids them.
Status ChooseLocalTables(const StoreFlags& flags, RecordStore::Options* options) {
  if (flags.disk == "off") return OkStatus();
  const bool is_unmounted = flags.has_noted_disk() && flags.disk_at_start.IsUnmounted();
  if (!flags.has_default_disk()) {
    KV_ASSIGN_OR_RETURN(const DiskStore::Options folder, ParseKvDisk(flags.disk));
    // If the directory cannot be made, StoreOpener::Prepare ends the start.
    if (is_unmounted || DiskStore::MakeDirectory(folder).ok())
      options->local = {folder.directory, RecordQuotaBeside(folder.max_bytes)};
    if (is_unmounted) options->local.absent_disk = flags.disk_at_start;
    return OkStatus();
  }
  const std::string state = ResponseStateFolder(), cache = DefaultKvDirectory();
  const bool has_cache = !is_unmounted && MakeWritableFolder(cache).ok();
  if (MakeWritableFolder(state).ok()) {
    options->local = {state, RecordQuotaBeside(0)};
    if (has_cache || HasResponseTable(cache)) options->former = {cache, RecordQuotaBeside(0)};
    // Release 0.5.0 followed a relative path.
    const std::string given = FirstVariable({"XDG_STATE_HOME"}, "/");
    if (!given.starts_with('/') && HasResponseTable(given + "/kvasir/responses"))
      options->former = {given + "/kvasir/responses", RecordQuotaBeside(0)};
    return OkStatus();
  }
  if (has_cache) options->local = {cache, RecordQuotaBeside(0)};
  // The responses in a read-only folder must not seem deleted, and then return.
  if (HasResponseTable(state)) {
    options->former = {state, RecordQuotaBeside(0)};
  } else if (!has_cache && HasResponseTable(cache)) {
    options->former = {cache, RecordQuotaBeside(0)};
  }
  if (!options->remote.name.empty() || flags.responses.has_value()) return OkStatus();
  options->log(fmt::format(
      "warning: stored responses {}, because {}; give --responses DIR",
      has_cache ? "stay in the cache folder " + cache : "last only until a restart",
      state.empty() ? "neither HOME nor XDG_STATE_HOME is set" : state + " cannot be written"));
  return OkStatus();
}

// Whether responses may be in a folder other than the `chosen` one.
bool HasResponsesLeft(const std::string& directory, const std::string& chosen) {
  std::error_code ignored;
  if (std::filesystem::equivalent(directory, chosen, ignored)) return false;
  return RecordTable({directory}).HasTexts().value_or(true);
}

// For a --kv-disk other than auto, which takes the responses away from their default folders.
void LogDefaultResponsesLeft(const StoreFlags& flags, const RecordStore::Options& usual,
                             const std::string& chosen) {
  // A child's parent may use those folders, and otherwise it has warned.
  if (flags.has_default_disk() || !flags.spare_directory.empty()) return;
  for (const std::string& directory : {ResponseStateFolder(), DefaultKvDirectory()}) {
    std::error_code ignored;
    if (std::filesystem::equivalent(directory, usual.local.directory, ignored)) continue;
    if (!HasResponseTable(directory) || !HasResponsesLeft(directory, chosen)) continue;
    usual.log(fmt::format(
        "warning: stored responses remain in {0}; with --kv-disk {1} they are neither read nor "
        "erased. To keep using them, give --responses {0}, or --kv-disk auto[,SIZE] alone",
        directory, flags.disk));
  }
}

// `usual` has the places without --responses. Searching a remote store would delay the start.
void LogResponsesLeft(const RecordStore::Options& usual, const std::string& chosen) {
  constexpr const char* kAdvice =
      "with --responses they are neither read nor erased (docs/RESPONSES.md says how to erase "
      "them)";
  for (const RecordTable::Options& table : {usual.local, usual.former}) {
    if (HasResponsesLeft(table.directory, chosen))
      usual.log(
          fmt::format("warning: stored responses remain in {}; {}", table.directory, kAdvice));
  }
  if (!usual.remote.name.empty())
    usual.log(fmt::format("if stored responses remain in {}, then {}", usual.remote.name, kAdvice));
}

StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseDatabase(std::string url,
                                                             const RecordStore::Options& usual) {
  PostgresRecords::Options options;
  // A comma may also separate hosts, but no host is a number with a unit.
  const size_t comma = url.rfind(',');
  if (comma != std::string::npos && std::isalpha(static_cast<unsigned char>(url.back())) != 0) {
    options.max_bytes = ParseByteSize(url.substr(comma + 1)).value_or(0);
    if (options.max_bytes != 0) url.erase(comma);
  }
  KV_ASSIGN_OR_RETURN(options.address, PostgresAddress(url));
  options.url = std::move(url);
  if (const std::string outbox = usual.local.directory + "/postgresql";
      !usual.local.directory.empty() &&
      (MakeWritableFolder(outbox).ok() || HasResponseTable(outbox)))
    options.outbox.directory = outbox;
  options.key = usual.key;
  options.log = usual.log;
  auto records = std::make_unique<PostgresRecords>(std::move(options));
  KV_RETURN_IF_ERROR(records->CheckAccess());
  LogResponsesLeft(usual, "");
  return records;
}

std::unique_ptr<RecordKeeper> OpenResponseTables(const RecordStore::Options& options) {
  const Descriptor folder(::open(options.local.directory.c_str(), O_RDONLY | O_CLOEXEC));
  if (folder.get() >= 0 && LockReachOf(folder.get()) == LockReach::kUncertain) {
    options.log(fmt::format(
        "warning: the locks of {} may not reach other machines; if several store responses there, "
        "give --responses a local folder or PostgreSQL",
        options.local.directory));
  }
  return std::make_unique<RecordStore>(options);
}

}  // namespace

StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseKeeper(const StoreFlags& flags,
                                                           RecordStore::Options options) {
  KV_RETURN_IF_ERROR(ChooseLocalTables(flags, &options));
  if (!flags.responses.has_value()) {
    LogDefaultResponsesLeft(flags, options, /*chosen=*/"");
    return OpenResponseTables(options);
  }
  const std::string& place = *flags.responses;
  if (IsPostgresUrl(place)) {
    StatusOr<std::unique_ptr<RecordKeeper>> keeper = OpenResponseDatabase(place, options);
    if (!keeper.ok()) return WithPrefix(keeper.status(), "--responses");
    LogDefaultResponsesLeft(flags, options, /*chosen=*/"");
    return keeper;
  }
  // The value is not shown, because it may be a mistyped address with a password.
  const size_t slash = place.find('/');
  if (slash == std::string::npos || place.find_first_of(":=@") < slash ||
      (place.starts_with("postgres") && place.find("//") == slash)) {
    return InvalidArgument(
        "--responses must be a directory with a slash, such as ./responses, or a URL such as "
        "postgresql://USER@HOST/DATABASE");
  }
  KV_ASSIGN_OR_RETURN(const DiskStore::Options folder, ParseDirectory("--responses", place));
  KV_RETURN_IF_ERROR(WithPrefix(MakeWritableFolder(folder.directory), "--responses"));
  LogResponsesLeft(options, folder.directory);
  LogDefaultResponsesLeft(flags, options, folder.directory);
  options.local = {folder.directory,
                   folder.max_bytes != 0 ? folder.max_bytes : RecordQuotaBeside(0)};
  options.former = {};
  options.remote = {};
  return OpenResponseTables(options);
}

}  // namespace kvasir
