#include "server/store_opener.h"

#include <algorithm>
#include <future>
#include <map>
#include <set>
#include <utility>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "base/unix_time.h"
#include "bucket/bucket_store.h"
#include "bucket/credentials.h"
#include "catalog/catalog.h"
#include "cluster/dns_members.h"
#include "cluster/membership.h"
#include "io/hub_access.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "server/flags/option_values.h"
#include "server/model/model_flags.h"
#include "store/late_writes.h"
#include "store/mark_files.h"
#include "store/memory_store.h"
#include "store/records/old_blocks.h"
#include "store/redis/redis_connection.h"
#include "store/remote_store.h"
#include "store/spread_store.h"

namespace kvasir {
namespace {

// For memory that KV passes through: with a GPU, page-locked memory.
AllocateMemory AllocatorFor(gpu::Device* gpu) {
  if (gpu == nullptr) return BlockBuffer::Allocate;
  return [gpu](size_t bytes) -> StatusOr<BlockBuffer> {
    KV_ASSIGN_OR_RETURN(const std::shared_ptr<const HugeBuffer> pages,
                        gpu->AllocateForCopies(bytes));
    return BlockBuffer(pages->bytes(), pages);
  };
}

Status CheckBucketFlags(const StoreFlags& flags) {
  const std::string remote = flags.remote.value_or("");
  if (remote.find("s3://") != std::string::npos && SplitUrls(remote).size() > 1) {
    return InvalidArgument("--kv-remote: a bucket must be the only address");
  }
  if (flags.has_bucket()) return WithPrefix(ResolveBucket(remote).status(), "--kv-remote");
  if (!flags.remote_read_only) return OkStatus();
  return InvalidArgument(
      "--kv-remote-read-only needs a bucket; give --kv-remote s3://BUCKET/PREFIX");
}

// Kvasir cannot tell a store's new name from another store.
void WarnOfClearsForOtherStores(const MarkFolders& folders, const std::vector<std::string>& urls) {
  std::vector<BlockHash> roots;
  for (const MarkFiles::Mark& mark : MarkFiles(folders, kept_files::kClearMarks, "disk").List()) {
    if (!mark.is_own) roots.push_back(mark.root);
  }
  for (const std::string& url : urls) {
    const MarkFiles marks(folders, kept_files::kClearMarks, WithoutLogin(url));
    std::erase_if(roots, [&marks](const BlockHash& root) { return marks.Has(root); });
  }
  if (roots.empty()) return;
  LogLine(
      fmt::format("warning: clears in {} wait for a store with another address. If only its "
                  "address has changed, repeat them, or the cleared KV can be loaded again",
                  folders.shown()));
}

}  // namespace

size_t CountPendingClears(const MarkFolders& folders) {
  return MarkFiles(folders, kept_files::kClearMarks, /*address=*/"").List().size();
}

std::vector<BlockStore*> OpenedStores::pointers() const {
  std::vector<BlockStore*> pointers;
  pointers.reserve(stores.size());
  for (const std::unique_ptr<BlockStore>& store : stores) pointers.push_back(store.get());
  return pointers;
}

void OpenedStores::Close() {
  cluster.reset();
  stores.clear();
}

// Only once, because the files may be pipes.
Status StoreOpener::ReadSecrets() {
  if (has_secrets_) return OkStatus();
  KV_RETURN_IF_ERROR(ReadKey());
  KV_RETURN_IF_ERROR(CheckBucketFlags(*this));
  // Without stores on other machines, this still refuses a wrong --rdma.
  KV_ASSIGN_OR_RETURN(access_, login.Access(remote.value_or("")));
  has_secrets_ = true;
  return OkStatus();
}

Status StoreOpener::Prepare(const ModelSettings& model) {
  const KvStrategy strategy = model.strategy();
  KV_RETURN_IF_ERROR(CheckHostMemory(model.gpu().has_value()));
  KV_RETURN_IF_ERROR(ReadSecrets());
  const auto given = [](const std::string& text) { return text != "auto" && text != "off"; };
  const char* const wanted = remote.has_value()   ? "--kv-remote"
                             : given(disk)        ? "--kv-disk"
                             : given(host_memory) ? "--kv-host-memory"
                                                  : nullptr;
  if (!FindsBlocksOfOthers(strategy)) {
    if (wanted == nullptr) return OkStatus();
    return InvalidArgument(
        "{} needs --kv-strategy shared or paged: with {} no request reuses the KV of another",
        wanted, KvStrategyName(strategy));
  }
  KV_RETURN_IF_ERROR(PrepareDisk());
  if (!remote.has_value()) return OkStatus();
  if (has_bucket()) return WithPrefix(PrepareBucket(), "--kv-remote");
  if (!discovers_stores()) return CheckUrls();
  KV_ASSIGN_OR_RETURN(const OpenMap open, MapOpener(LogLine));
  StatusOr<std::unique_ptr<MapSource>> source = open();
  if (!source.ok()) return WithPrefix(source.status(), "--kv-remote");
  map_source_ = *std::move(source);
  return OkStatus();
}

Status StoreOpener::PrepareDisk() {
  KV_ASSIGN_OR_RETURN(const DiskStore::Options options, ParseKvDisk(disk));
  NoteDisk();
  if (disk == "auto" || options.directory.empty() || disk_at_start.is_absent()) return OkStatus();
  return WithPrefix(DiskStore::MakeDirectory(options), "--kv-disk");
}

bool StoreOpener::discovers_stores() const {
  return remote->starts_with("etcd") || WithoutDnsPrefix(*remote).has_value();
}

StoreMap StoreOpener::FixedMap() const {
  StoreMap map;
  map.copies = copies.value_or(map.copies);
  // The check of the option has seen that the name is known.
  if (placement.has_value()) map.partitioner = *PartitionerFromName(*placement);
  for (const std::string& url : SplitUrls(*remote)) map.nodes.push_back({WithoutLogin(url)});
  std::ranges::sort(map.nodes, std::less<>());
  return map;
}

StatusOr<std::shared_ptr<ResponseShelf>> StoreOpener::OpenResponses() {
  KV_ASSIGN_OR_RETURN(const StoreMembers members, RemoteMembers());
  NoteDisk();
  KV_ASSIGN_OR_RETURN(response_place_, PrepareResponsePlace(*this));
  KV_ASSIGN_OR_RETURN(std::unique_ptr<RecordKeeper> keeper,
                      OpenResponseKeeper(*response_place_, *this, members));
  return std::make_shared<ResponseShelf>(std::move(keeper));
}

void StoreOpener::AnnounceResponses() const {
  if (response_place_.has_value()) AnnounceResponsePlace(*response_place_, *this);
}

TimeUs StoreOpener::OldResponsesUntil() const {
  return has_noted_disk() && !disk_at_start.is_absent() ? OldBlocksUntil(DiskDirectory()) : 0;
}

StatusOr<StoreMembers> StoreOpener::RemoteMembers() {
  KV_RETURN_IF_ERROR(ReadSecrets());
  StoreMembers options;
  if (!remote.has_value() || has_bucket()) return options;
  options.access = access_;
  options.access.rdma = nullptr;
  std::map<std::string, std::string> urls;
  for (const std::string& url : SplitUrls(*remote)) urls[WithoutLogin(url)] = url;
  for (const auto& [address, url] : urls)
    options.name += (options.name.empty() ? "" : ",") + address;
  if (!discovers_stores()) {
    options.map = [map = FixedMap()] { return map; };
    options.url_of = [urls](const std::string& address) { return urls.at(address); };
    return options;
  }
  // Opened at its first use, and silent, because a server's stores of KV log the same changes.
  KV_ASSIGN_OR_RETURN(const OpenMap open, MapOpener([](std::string_view) {}));
  const auto source = std::make_shared<std::unique_ptr<MapSource>>();
  options.map = [open, source, map = StoreMap()]() mutable {
    const TimeUs wait_us = *source == nullptr ? 2'000'000 : 0;
    if (*source == nullptr) *source = open().value_or(nullptr);
    if (*source != nullptr)
      map = (*source)->WaitForMap(map.epoch, SteadyClock().Now() + wait_us).value_or(map);
    return map;
  };
  options.map_problem = [source] { return *source == nullptr ? "" : (*source)->problem(); };
  options.url_of = [source](const std::string& address) {
    return (*source)->UrlOf(WithoutLogin(address));
  };
  return options;
}

Status StoreOpener::CheckSizes(const KvLayout& layout) const {
  const auto too_small = [](const char* option, const std::string& text, uint64_t block_bytes) {
    return InvalidArgument("{} {} is less than one block of KV, which has {}; give more", option,
                           text, ShownBytes(block_bytes));
  };
  // The values auto and off are no sizes.
  const StatusOr<uint64_t> host_bytes = ParseByteSize(host_memory);
  const size_t plain_bytes = BlockCodec(layout, std::nullopt).largest_sealed_bytes();
  if (host_bytes.ok() && *host_bytes < plain_bytes) {
    return too_small("--kv-host-memory", host_memory, plain_bytes);
  }
  const StatusOr<DiskStore::Options> folder = ParseKvDisk(disk);
  const size_t sealed_bytes = BlockCodec(layout, key).largest_sealed_bytes();
  if (folder.ok() && folder->max_bytes != 0 && folder->max_bytes < sealed_bytes) {
    return too_small("--kv-disk", disk, sealed_bytes);
  }
  return OkStatus();
}

Status StoreOpener::CheckUrls() const {
  std::set<std::string> names;
  for (const std::string& url : SplitUrls(*remote)) {
    KV_RETURN_IF_ERROR(WithPrefix(ParseStoreUrl(url).status(), "--kv-remote"));
    const std::string name = WithoutLogin(url);
    if (!names.insert(name).second) return InvalidArgument("--kv-remote names {} twice", name);
  }
  if (copies.value_or(1) <= names.size()) return OkStatus();
  return InvalidArgument("--copies {} needs as many servers, and --kv-remote names {}", *copies,
                         names.size());
}

Status StoreOpener::CheckHostMemory(bool has_gpu) const {
  if (host_memory == "auto" || host_memory == "off") return OkStatus();
  if (!has_gpu) {
    return InvalidArgument(
        "--kv-host-memory needs --device gpu; with --device cpu, all KV is in this machine's "
        "memory: give --kv-memory {}",
        host_memory);
  }
  KV_ASSIGN_OR_RETURN(const uint64_t bytes, ParseByteSize(host_memory));
  return CheckMachineHolds("--kv-host-memory", host_memory, bytes);
}

// Opens the store of --kv-host-memory. If `auto` cannot have it, only logs that.
Status StoreOpener::OpenHostMemory(const KvLayout& layout, const AllocateMemory& allocate,
                                   bool evict_by_uses, OpenedStores* opened) const {
  const bool wanted = host_memory != "auto";
  const uint64_t available = ParseByteSize(available_memory).value_or(AvailableMemoryBytes());
  uint64_t bytes = available / 4;
  if (wanted) {
    KV_ASSIGN_OR_RETURN(bytes, ParseByteSize(host_memory));
  }
  StatusOr<std::unique_ptr<MemoryStore>> memory = MemoryStore::Create(
      layout, {.limit_bytes = bytes, .allocate = allocate, .evict_by_uses = evict_by_uses},
      *opened->clock);
  if (memory.ok()) {
    opened->stores.push_back(*std::move(memory));
    opened->places = ShownBytes(bytes) + " of this machine's memory";
    return OkStatus();
  }
  if (wanted) return WithPrefix(memory.status(), "--kv-host-memory");
  LogLine("KV is not kept in this machine's memory: " + std::string(MessageOf(memory.status())));
  return OkStatus();
}

void StoreOpener::NameModel(const ModelFlags& model, const std::string& served_name) {
  const StatusOr<HubAccess> hub = HubAccess::FromEnvironment();
  model_name_ = SavedNameOf(model, {ModelsFolder(model.models_dir), hub.ok() ? hub->cache : ""});
  // Ollama names its files by their checksums.
  if (!served_name.empty() && model_name_.find("/sha256-") != std::string::npos)
    model_name_ = served_name;
}

// Opens the directory of --kv-disk. If `auto` cannot use its directory, only logs that.
Status StoreOpener::OpenDisk(const BlockCodec& codec, bool evict_by_uses,
                             OpenedStores* opened) const {
  const bool wanted = disk != "auto";
  KV_ASSIGN_OR_RETURN(DiskStore::Options options, ParseKvDisk(disk));
  if (disk_at_start.is_absent()) options.absent_disk = disk_at_start;
  options.evict_by_uses = evict_by_uses;
  options.log = LogLine;
  options.owners = opened->owners;
  options.keeps_clears = true;
  options.only_erases = only_erases_;
  options.writes_a_day = disk_writes_per_day;
  if (!key.has_value()) options.model = model_name_;
  if (options.directory.empty()) {
    LogLine(
        "KV is not saved on the disk: neither HOME nor XDG_CACHE_HOME is set; give --kv-disk DIR, "
        "or --kv-disk off");
    return OkStatus();
  }
  const std::string directory = options.directory;
  StatusOr<std::unique_ptr<DiskStore>> store = DiskStore::Open(std::move(options), codec);
  if (store.ok()) {
    opened->stores.push_back(*std::move(store));
    opened->places += (opened->places.empty() ? "" : ", ") + directory;
    if (disk_at_start.is_absent()) return OkStatus();
    opened->mark_folders.kv = directory;
    if (!only_erases_) OldBlocksUntil(directory);  // Before this release adds blocks.
    return OkStatus();
  }
  if (wanted) return WithPrefix(store.status(), "--kv-disk");
  LogLine("KV is not saved on the disk: " + std::string(MessageOf(store.status())));
  return OkStatus();
}

StatusOr<StoreOpener::OpenMap> StoreOpener::MapOpener(
    const std::function<void(std::string_view)>& log) const {
  Membership::Options options;
  if (placement.has_value()) options.wishes.partitioner = PartitionerFromName(*placement);
  options.wishes.copies = copies;
  if (WithoutDnsPrefix(*remote).has_value()) {
    return OpenMap(
        [url = *remote, options, log] { return DnsMembers::Open(url, options.wishes, log); });
  }
  KV_ASSIGN_OR_RETURN(options.etcd, etcd.Access(*remote, "--kv-remote"));
  options.log = log;
  options.may_be_down = true;
  return OpenMap([options] { return Membership::Open(options); });
}

// Finds the stores through etcd or DNS, and follows them as they come and go.
void StoreOpener::OpenCluster(const BlockCodec& codec, OpenedStores* opened) {
  SpreadStore::Options options = {.any_owner_first = replication == kMultiPrimary, .log = LogLine};
  if (remote->starts_with("etcd")) options.cluster_codec = codec;
  auto spread = std::make_unique<SpreadStore>(options, StoreMap(),
                                              std::vector<SpreadStore::Member>(), *opened->clock);
  opened->cluster = std::make_unique<ClusterStores>(std::move(map_source_), *spread, codec,
                                                    RemoteOptions(*opened));
  opened->stores.push_back(std::move(spread));
  opened->places +=
      (opened->places.empty() ? "" : ", ") + ("the storage nodes of " + WithoutLogin(*remote));
}

// All but the URL.
RemoteStoreOptions StoreOpener::RemoteOptions(const OpenedStores& opened) const {
  RemoteStoreOptions options = {"", LogLine, /*may_be_down=*/true, opened.mark_folders, access_};
  options.owners = opened.owners;
  return options;
}

Status StoreOpener::OpenRemote(const BlockCodec& codec, OpenedStores* opened) const {
  std::vector<SpreadStore::Member> members;
  const std::vector<std::string> urls = SplitUrls(*remote);
  RemoteStoreOptions options = RemoteOptions(*opened);
  WarnOfClearsForOtherStores(opened->mark_folders, urls);
  // All at once, because each that is down may take seconds.
  std::vector<std::future<StatusOr<std::unique_ptr<BlockStore>>>> opening;
  for (const std::string& url : urls) {
    options.url = url;
    opening.push_back(std::async(std::launch::async, OpenRemoteStore, options, codec));
  }
  std::vector<StatusOr<std::unique_ptr<BlockStore>>> results;
  for (auto& each : opening) results.push_back(each.get());
  // While a password is being changed, some stores may refuse it. They then count as down.
  options.discovered = std::ranges::any_of(
      results, [](const auto& store) { return store.ok() && (*store)->problem().empty(); });
  for (size_t i = 0; i < urls.size(); ++i) {
    options.url = urls[i];
    if (!results[i].ok() && options.discovered) results[i] = OpenRemoteStore(options, codec);
    KV_ASSIGN_OR_RETURN(std::unique_ptr<BlockStore> store, std::move(results[i]));
    const std::string name = WithoutLogin(urls[i]);
    opened->places += (opened->places.empty() ? "" : ", ") + name;
    members.push_back({name, std::move(store)});
  }
  if (members.size() == 1) {
    opened->stores.push_back(std::move(members[0].store));
    return OkStatus();
  }
  const SpreadStore::Options spread = {.any_owner_first = replication == kMultiPrimary,
                                       .log = LogLine};
  opened->stores.push_back(
      std::make_unique<SpreadStore>(spread, FixedMap(), std::move(members), *opened->clock));
  return OkStatus();
}

Status StoreOpener::PrepareBucket() {
  KV_ASSIGN_OR_RETURN(bucket_, ResolveBucket(*remote));
  KV_ASSIGN_OR_RETURN(bucket_credentials_, FetchCredentials());
  remote = bucket_.url;
  return OkStatus();
}

Status StoreOpener::OpenBucket(const BlockCodec& codec, size_t staging_bytes,
                               OpenedStores* opened) const {
  const BucketStore::Options options = {bucket_, bucket_credentials_, remote_read_only,
                                        staging_bytes};
  KV_ASSIGN_OR_RETURN(std::unique_ptr<BucketStore> store,
                      BucketStore::Open(RemoteOptions(*opened), options, codec));
  opened->stores.push_back(std::move(store));
  opened->places += (opened->places.empty() ? "" : ", ") + bucket_.url;
  return OkStatus();
}

StatusOr<OpenedStores> StoreOpener::Open(const KvCache& kv, gpu::Device* gpu, bool evict_by_uses,
                                         size_t buffer_bytes) {
  if (!FindsBlocksOfOthers(kv.strategy())) return OpenedStores();
  return Open(kv.layout(), gpu, evict_by_uses, buffer_bytes);
}

StatusOr<OpenedStores> StoreOpener::OpenToErase() {
  NoteDisk();
  only_erases_ = true;
  KvLayout any_layout;  // No block is read or written.
  any_layout.groups.push_back({.layers = {0}, .kv_heads = 1, .head_dim = 64});
  return Open(any_layout, /*gpu=*/nullptr, /*evict_by_uses=*/false, /*buffer_bytes=*/0);
}

StatusOr<OpenedStores> StoreOpener::Open(const KvLayout& layout, gpu::Device* gpu,
                                         bool evict_by_uses, size_t buffer_bytes) {
  OpenedStores opened;
  const BlockCodec codec(layout, key);
  if (key.has_value()) opened.key_digest = ToHex(codec.StoredRoot({})).substr(0, 16);
  std::set<std::string> names;
  for (const std::string& url : SplitUrls(remote.value_or(""))) names.insert(WithoutLogin(url));
  for (const std::string& name : names) opened.remote += (opened.remote.empty() ? "" : ",") + name;
  const AllocateMemory allocate = AllocatorFor(gpu);
  const size_t staging_bytes = stages_packs() ? buffer_bytes / 3 : 0;
  KV_ASSIGN_OR_RETURN(opened.buffers, BlockBuffers::Create(codec.largest_sealed_bytes(),
                                                           buffer_bytes - staging_bytes, allocate));
  if (gpu != nullptr && host_memory != "off") {
    KV_RETURN_IF_ERROR(OpenHostMemory(layout, allocate, evict_by_uses, &opened));
  }
  if (disk != "off") KV_RETURN_IF_ERROR(OpenDisk(codec, evict_by_uses, &opened));
  opened.mark_folders.state = mark_folders().state;
  LateWrites::RemoveExpiredFiles(opened.mark_folders, UnixTimeUs());
  if (map_source_ != nullptr) {
    OpenCluster(codec, &opened);
  } else if (has_bucket()) {
    KV_RETURN_IF_ERROR(OpenBucket(codec, staging_bytes, &opened));
  } else if (remote.has_value()) {
    KV_RETURN_IF_ERROR(OpenRemote(codec, &opened));
  }
  return opened;
}

}  // namespace kvasir
