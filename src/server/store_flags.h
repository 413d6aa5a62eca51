// StoreFlags: the options that say where KV is kept outside the process. StoreOpener opens it.
#ifndef KVASIR_SERVER_STORE_FLAGS_H_
#define KVASIR_SERVER_STORE_FLAGS_H_

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "api/stored/response_shelf.h"
#include "base/clock.h"
#include "base/status.h"
#include "bucket/aws_settings.h"
#include "cluster/cluster_stores.h"
#include "gpu/device.h"
#include "io/url.h"
#include "kv/kv_cache.h"
#include "server/flags/etcd_flags.h"
#include "server/flags/store_login_flags.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/disk/disk_store.h"
#include "store/records/record_store.h"

namespace kvasir {

struct ModelFlags;

inline constexpr const char* kPrimaryReplica = "primary-replica";
inline constexpr const char* kMultiPrimary = "multi-primary";

inline constexpr const char* kLostClearsWarning =
    "a store has not confirmed every /v1/kv/clear, and without --kv-disk these orders are lost; "
    "repeat them after the next start";

// The clears that wait in a directory, for any store.
size_t CountPendingClears(const std::string& directory);

// $XDG_CACHE_HOME/kvasir/kv or ~/.cache/kvasir/kv; empty if neither is set.
std::string DefaultKvDirectory();

// Reads "DIRECTORY" or "DIRECTORY,SIZE", the value of `option`.
StatusOr<DiskStore::Options> ParseDirectory(std::string_view option, const std::string& text);

// Reads the value of --kv-disk, which may also be off, auto or "auto,SIZE". The result's directory
// is empty if there is none.
StatusOr<DiskStore::Options> ParseKvDisk(const std::string& text);

// The addresses in "URL,URL". A part without a scheme belongs to the cluster before it.
std::vector<std::string> SplitUrls(const std::string& text);

struct OpenedStores {
  std::unique_ptr<SteadyClock> clock = std::make_unique<SteadyClock>();  // Used by the stores.
  std::vector<std::unique_ptr<BlockStore>> stores;
  std::unique_ptr<ClusterStores> cluster;  // Updates one of `stores`; nullptr without a cluster.
  std::shared_ptr<BlockBuffers> buffers;
  std::shared_ptr<RootOwners> owners = std::make_shared<RootOwners>();  // The stores read it.
  std::string directory;  // The one of --kv-disk; empty: there is none.
  std::string places;     // Their directories and addresses, for people; empty: there are none.

  std::string clears_directory;  // Where pending clears wait; empty: only in memory.

  // As ServedModel::store_key and remote_store.
  std::string key_digest;
  std::string remote;

  std::vector<BlockStore*> pointers() const;
  // Saves what was offered, and disconnects.
  void Close();
};

struct StoreFlags {
  std::string host_memory = "auto";
  std::string disk = "auto";
  uint32_t disk_writes_per_day = WriteBudget::kUsualWritesADay;
  std::optional<std::string> remote;
  bool remote_read_only = false;
  std::optional<std::string> responses;  // May contain a password.
  EtcdFlags etcd;
  StoreLoginFlags login;
  std::optional<std::string> placement;
  std::optional<uint32_t> copies;
  std::string replication = kPrimaryReplica;
  std::optional<std::string> key_file;
  std::optional<BlockCodec::Key> key;  // From ReadKey.
  uint32_t wait_ms = 0;
  std::string available_memory;  // As in ModelSettings.
  std::string spare_directory;   // For pending clears, if there is no disk. A parent provides it.
  FolderDisk disk_at_start;      // From NoteDisk.
  bool only_erases = false;      // As in DiskStore::Options.

  // Whether --kv-disk is auto, with or without a size.
  bool has_default_disk() const { return disk == "auto" || disk.starts_with("auto,"); }
  // The directory of --kv-disk; empty if there is none, or the value is wrong.
  std::string DiskDirectory() const;
  // Notes which disk has that directory, unless that is known. A parent does it for the processes
  // that it starts later.
  void NoteDisk();
  bool has_noted_disk() const {
    return !disk_at_start.path.empty() && disk_at_start.path == DiskDirectory();
  }
  bool has_stores(const std::string& device) const {
    return disk != "off" || remote.has_value() || (device != "cpu" && host_memory != "off");
  }
  bool has_bucket() const { return remote.has_value() && SchemeOf(*remote) == "s3"; }
  // If so, a third of the plan's buffers is for blocks that wait for their upload.
  bool stages_packs() const { return has_bucket() && !remote_read_only; }
  TimeUs wait_us() const { return TimeUs{wait_ms} * 1000; }
  // The file for ClearTimes; empty without a disk.
  std::string ClearTimesPath() const;
  // Whether stored responses would be in the same places, under the same key.
  bool SharesRecordsWith(const StoreFlags& other) const;
  // Reads key_file, unless that has been done.
  Status ReadKey();
};

class StoreOpener : public StoreFlags {
 public:
  explicit StoreOpener(StoreFlags flags) : StoreFlags(std::move(flags)) {}

  // Lets the disk note whose KV it has, unless that is encrypted. Call it before Open.
  void NameModel(const ModelFlags& model, const std::string& served_name = "");

  // Does all that needs no model, so that mistakes show before it loads: reads keys and passwords,
  // checks directory and addresses, and asks etcd or DNS. `device` is the value of --device.
  Status Prepare(const std::string& device, KvStrategy strategy);
  // Why Prepare could not reach the disk; empty if it could.
  const std::string& disk_absence() const { return disk_absence_; }
  // Refuses a size of memory or disk that holds no block. REQUIRES: Prepare has succeeded.
  Status CheckSizes(const KvLayout& layout) const;
  // Opens the stores for the KV of this cache. `gpu` is null if the CPU computes, and otherwise must
  // outlive them. With `evict_by_uses`, memory and disk evict the least used blocks first. Fails if a
  // directory is wrong, or if a store on another machine refuses this process and none accepts it.
  // REQUIRES: Prepare and CheckSizes have succeeded. Called once.
  StatusOr<OpenedStores> Open(const KvCache& kv, gpu::Device* gpu, bool evict_by_uses,
                              size_t buffer_bytes);
  // The same without a cache, for erasing.
  StatusOr<OpenedStores> Open(const KvLayout& layout, gpu::Device* gpu, bool evict_by_uses,
                              size_t buffer_bytes);
  // Needs no Prepare.
  // REQUIRES: signals are blocked.
  StatusOr<std::shared_ptr<ResponseShelf>> OpenResponses(bool for_parent);
  // How blocking calls reach the stores of --kv-remote. REQUIRES: Prepare has succeeded.
  StatusOr<RemoteRecords::Options> RemoteRecordOptions() const;

 private:
  using OpenMap = std::function<StatusOr<std::unique_ptr<MapSource>>()>;

  Status ReadSecrets();
  bool discovers_stores() const;
  StoreMap FixedMap() const;
  Status CheckHostMemory(const std::string& device) const;
  Status CheckUrls() const;
  Status PrepareDisk();
  Status PrepareBucket();
  Status OpenHostMemory(const KvLayout& layout, const AllocateMemory& allocate, bool evict_by_uses,
                        OpenedStores* opened) const;
  Status OpenDisk(const BlockCodec& codec, bool evict_by_uses, OpenedStores* opened) const;
  RemoteStoreOptions RemoteOptions(const OpenedStores& opened) const;
  Status OpenRemote(const BlockCodec& codec, OpenedStores* opened) const;
  Status OpenBucket(const BlockCodec& codec, size_t staging_bytes, OpenedStores* opened) const;
  StatusOr<OpenMap> MapOpener(const std::function<void(std::string_view)>& log) const;
  void OpenCluster(const BlockCodec& codec, OpenedStores* opened);

  std::string model_name_;
  std::string disk_absence_;
  bool has_secrets_ = false;
  StoreAccess access_;
  BucketAddress bucket_;  // These two are set by Prepare, if there is a bucket.
  AwsCredentials bucket_credentials_;
  std::unique_ptr<MapSource> map_source_;  // From Prepare to Open, if etcd or DNS names the stores.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_STORE_FLAGS_H_
