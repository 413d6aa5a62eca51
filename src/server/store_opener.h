// StoreOpener: checks the stores that StoreFlags name, and opens them for KV and for stored responses.
// Thread: the one that starts the process.
#ifndef KVASIR_SERVER_STORE_OPENER_H_
#define KVASIR_SERVER_STORE_OPENER_H_

#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "api/stored/response_shelf.h"
#include "bucket/aws_settings.h"
#include "cluster/cluster_stores.h"
#include "gpu/device.h"
#include "kv/kv_cache.h"
#include "server/response_places.h"
#include "server/store_flags.h"
#include "store/store_members.h"

namespace kvasir {

struct ModelFlags;
struct ModelSettings;

// The clears that wait in these folders, for any store.
size_t CountPendingClears(const MarkFolders& folders);

struct OpenedStores {
  std::unique_ptr<SteadyClock> clock = std::make_unique<SteadyClock>();  // Used by the stores.
  std::vector<std::unique_ptr<BlockStore>> stores;
  std::unique_ptr<ClusterStores> cluster;  // Updates one of `stores`; nullptr without a cluster.
  std::shared_ptr<BlockBuffers> buffers;
  std::shared_ptr<RootOwners> owners = std::make_shared<RootOwners>();  // The stores read it.
  std::string places;        // Their directories and addresses, for people; empty: there are none.
  MarkFolders mark_folders;  // Those that can be used.

  // As ServedModel::store_key and remote_store.
  std::string key_digest;
  std::string remote;

  std::vector<BlockStore*> pointers() const;
  // Saves what was offered, and disconnects.
  void Close();
};

class StoreOpener : public StoreFlags {
 public:
  explicit StoreOpener(StoreFlags flags) : StoreFlags(std::move(flags)) {}

  // Lets the disk note whose KV it has, unless that is encrypted. Call it before Open.
  void NameModel(const ModelFlags& model, const std::string& served_name = "");

  // Does all that needs no model, so that mistakes show before it loads: reads keys and passwords,
  // checks directory and addresses, and asks etcd or DNS.
  Status Prepare(const ModelSettings& model);
  // Refuses a size of memory or disk that holds no block. REQUIRES: Prepare has succeeded.
  Status CheckSizes(const KvLayout& layout) const;
  // Opens the stores for the KV of this cache. `gpu` is null if the CPU computes, and otherwise must
  // outlive them. With `evict_by_uses`, memory and disk evict the least used blocks first. Fails if a
  // directory is wrong, or if a store on another machine refuses this process and none accepts it.
  // REQUIRES: Prepare and CheckSizes have succeeded. Called once.
  StatusOr<OpenedStores> Open(const KvCache& kv, gpu::Device* gpu, bool evict_by_uses,
                              size_t buffer_bytes);
  // The same for a process that has no KV to save, but must carry out clears.
  StatusOr<OpenedStores> OpenToErase();
  // Needs no Prepare.
  // REQUIRES: signals are blocked.
  StatusOr<std::shared_ptr<ResponseShelf>> OpenResponses();
  // AnnounceResponsePlace, if OpenResponses was called.
  void AnnounceResponses() const;
  // The Unix time until which the disk may have responses of 0.3.0 (store/records/old_blocks.h).
  TimeUs OldResponsesUntil() const;
  // The nodes or Redis servers of --kv-remote. The result has no name if there are none.
  // Needs no Prepare.
  StatusOr<StoreMembers> RemoteMembers();

 private:
  using OpenMap = std::function<StatusOr<std::unique_ptr<MapSource>>()>;

  Status ReadSecrets();
  bool discovers_stores() const;
  StoreMap FixedMap() const;
  Status CheckHostMemory(bool has_gpu) const;
  Status CheckUrls() const;
  Status PrepareDisk();
  Status PrepareBucket();
  StatusOr<OpenedStores> Open(const KvLayout& layout, gpu::Device* gpu, bool evict_by_uses,
                              size_t buffer_bytes);
  Status OpenHostMemory(const KvLayout& layout, const AllocateMemory& allocate, bool evict_by_uses,
                        OpenedStores* opened) const;
  Status OpenDisk(const BlockCodec& codec, bool evict_by_uses, OpenedStores* opened) const;
  RemoteStoreOptions RemoteOptions(const OpenedStores& opened) const;
  Status OpenRemote(const BlockCodec& codec, OpenedStores* opened) const;
  Status OpenBucket(const BlockCodec& codec, size_t staging_bytes, OpenedStores* opened) const;
  StatusOr<OpenMap> MapOpener(const std::function<void(std::string_view)>& log) const;
  void OpenCluster(const BlockCodec& codec, OpenedStores* opened);

  std::string model_name_;
  bool only_erases_ = false;  // As in DiskStore::Options.
  std::optional<ResponsePlace> response_place_;
  bool has_secrets_ = false;
  StoreAccess access_;
  BucketAddress bucket_;  // These two are set by Prepare, if there is a bucket.
  AwsCredentials bucket_credentials_;
  std::unique_ptr<MapSource> map_source_;  // From Prepare to Open, if etcd or DNS names the stores.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_STORE_OPENER_H_
