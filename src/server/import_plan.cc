#include "server/import_plan.h"

#include <algorithm>
#include <filesystem>
#include <set>

#include "io/dns_watch.h"
#include "io/file_lock.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "server/response_places.h"

namespace kvasir {
namespace {

// A node may have missed a clear that the others got, so all nodes are one place.
constexpr const char* kPlaceOfNodes = "nodes";

// `remote` is a value of --kv-remote. etcd lists only storage nodes.
bool NamesStorageNodes(const std::string& remote) {
  return std::ranges::any_of(SplitUrls(remote), [](const std::string& url) {
    const std::string_view scheme = SchemeOf(WithoutDnsPrefix(url).value_or(url));
    return scheme == "node" || scheme == "etcd" || scheme == "etcds";
  });
}

bool FolderHas(const std::string& folder, const char* name) {
  std::error_code ignored;
  return std::filesystem::exists(folder + "/" + name, ignored);
}

Status RefuseIfInUse(const std::string& folder) {
  for (const char* name :
       {kept_files::kResponseDatabase, kept_files::kJournal, kept_files::kNodeFolderLock}) {
    if (FolderHas(folder, name) && UseByOtherProcesses(folder + "/" + name) != FileUse::kUnused) {
      return InvalidArgument(
          "--remove: {} is in use, belongs to another user, or is on a network's disk, which "
          "cannot tell. Stop its server or node, and run the import as the folder's owner, or "
          "without "
          "--remove",
          folder);
    }
  }
  return OkStatus();
}

class ImportPlanner {
 public:
  ImportPlanner(StoreOpener& stores, bool removes) : stores_(stores) { plan_.removes = removes; }

  StatusOr<ImportPlan> Plan(const std::vector<std::string>& sources) {
    KV_ASSIGN_OR_RETURN(remote_, stores_.RemoteMembers());
    plan_.key = stores_.key;
    KV_ASSIGN_OR_RETURN(const ResponsePlace place, PrepareResponsePlace(stores_));
    KV_RETURN_IF_ERROR(NameTarget(place));
    remote_place_ = NamesStorageNodes(remote_.name) ? kPlaceOfNodes : OutboxOf(remote_.name);
    if (!remote_.name.empty())
      plan_.places_of_outboxes.insert(
          {{OutboxOf(remote_.name), remote_place_}, {kUnsavedOutbox, remote_place_}});
    for (const std::string& source : sources)
      KV_RETURN_IF_ERROR(source.find("://") != std::string::npos ? AddRedis(source)
                                                                 : AddFolder(source));
    if (!plan_.is_target_shared &&
        std::ranges::any_of(plan_.sources, &ImportPlan::Source::is_shared)) {
      LogLine(
          fmt::format("warning: only a server with the folder {} will have this fleet's responses; "
                      "for all servers, give --responses postgresql://...",
                      target_folder_));
    }
    // Erasures for a source or for the target may wait in the server's own folders.
    for (const std::string& own :
         {target_folder_, stores_.DiskDirectory(), InStateFolder(kept_files::kResponsesFolder)})
      AddDatabasesIn(own, /*gives_texts=*/false, /*is_node=*/false);
    if (place.postgres.has_value()) {
      KV_ASSIGN_OR_RETURN(plan_.target, OpenPostgresTarget(*place.postgres));
    } else {
      plan_.target = OpenSqliteTarget(place.sqlite.table);
    }
    return std::move(plan_);
  }

 private:
  std::string OutboxOf(const std::string& store) const {
    return RecordCodec(plan_.key).Name("outbox", store);
  }

  Status NameTarget(const ResponsePlace& place) {
    const FolderDisk& folder = place.sqlite.table.folder;
    plan_.is_target_shared = place.postgres.has_value();
    plan_.target_address = plan_.is_target_shared ? place.postgres->address : folder.path;
    plan_.target_place = plan_.is_target_shared ? OutboxOf(plan_.target_address) : folder.id;
    target_folder_ = folder.path;
    if (!place.sqlite.refusal.empty()) return InvalidArgument("{}", place.sqlite.refusal);
    if (folder.is_absent()) return Internal("{}: {}", folder.path, folder.absence());
    if (!plan_.target_address.empty()) return OkStatus();
    return InvalidArgument("with --kv-disk off, responses are only in memory; give --responses");
  }

  bool IsMemberOfRemote(const std::string& address) const {
    return std::ranges::count(remote_.map().nodes, address, &StoreMap::Node::address) > 0;
  }

  Status AddRedis(const std::string& text) {
    const std::string address = WithoutLogin(text);
    if (!text.starts_with("redis")) {
      return InvalidArgument(
          "{}: a source is a folder or a Redis; for storage nodes, name their folders", address);
    }
    KV_ASSIGN_OR_RETURN(const Url url, ParseStoreUrl(text));
    KV_ASSIGN_OR_RETURN(const StoreAccess access, stores_.login.Access(text));
    if (!remote_.name.empty() && !IsMemberOfRemote(address)) {
      return InvalidArgument(
          "{} is not among the addresses of --kv-remote; write both as the servers that have used "
          "this Redis had it",
          address);
    }
    const std::string place = remote_.name.empty() ? OutboxOf(address) : remote_place_;
    plan_.places_of_outboxes.emplace(OutboxOf(address), place);
    plan_.sources.push_back(
        {address, place, OpenRedisSource(RespPeer::OverTcp(url, access)), /*is_shared=*/true});
    return OkStatus();
  }

  Status AddFolder(const std::string& typed) {
    KV_ASSIGN_OR_RETURN(const std::string folder, ExpandHome(typed));
    if (const FolderDisk disk = FolderDisk::Probe(folder); disk.is_absent())
      return Internal("{}: {}", folder, disk.absence());
    if (IsTarget(folder))
      return InvalidArgument(
          "{} is the destination itself; leave it out, or give --responses another", folder);
    const bool is_node = FolderHas(folder, kept_files::kTombstones) ||
                         FolderHas(folder, kept_files::kNodeFolderLock);
    if (!is_node && !FolderHas(folder, kept_files::kResponseDatabase) &&
        !FolderHas(folder, kept_files::kJournal)) {
      return NotFound(
          "{}: a source must be the folder of a server or a node, with a readable {} in it", folder,
          kept_files::kResponseDatabase);
    }
    if (plan_.removes) KV_RETURN_IF_ERROR(RefuseIfInUse(folder));
    if (FolderHas(folder, kept_files::kHadOldBlocks) ||
        (!is_node && FolderHas(folder, kept_files::kJournal) &&
         !FolderHas(folder, kept_files::kCheckedForOldBlocks))) {
      LogLine(fmt::format(
          "{} may have responses of release 0.3.0. Those are KV that only their model finds, so "
          "they stay there, and servers read them while --kv-disk names that folder",
          folder));
    }
    AddDatabasesIn(folder, /*gives_texts=*/true, is_node);
    return OkStatus();
  }

  // Adds the folder's own database, and those of its outboxes.
  void AddDatabasesIn(const std::string& folder, bool gives_texts, bool is_node) {
    for (const std::string_view name :
         {"", kept_files::kRemoteOutbox, kept_files::kPostgresOutbox}) {
      std::error_code error;
      const std::string path =
          std::filesystem::canonical(std::filesystem::path(folder) / name, error);
      if (folder.empty() || error || !added_.insert(path).second) continue;
      const std::string place = IsTarget(path) ? plan_.target_place : is_node ? kPlaceOfNodes : "";
      plan_.sources.push_back({path, place, OpenFolderSource(path), is_node,
                               gives_texts && !IsTarget(path),
                               /*waits_for_postgres=*/name == kept_files::kPostgresOutbox});
    }
  }

  bool IsTarget(const std::string& folder) const {
    std::error_code ignored;
    return std::filesystem::equivalent(folder, target_folder_, ignored);
  }

  StoreOpener& stores_;
  StoreMembers remote_;
  std::string remote_place_;
  std::string target_folder_;  // Empty for PostgreSQL.
  std::set<std::string> added_;
  ImportPlan plan_;
};

}  // namespace

StatusOr<ImportPlan> PlanImport(StoreOpener& stores, const std::vector<std::string>& sources,
                                bool removes) {
  return ImportPlanner(stores, removes).Plan(sources);
}

}  // namespace kvasir
