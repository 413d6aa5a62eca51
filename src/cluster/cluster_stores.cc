#include "cluster/cluster_stores.h"

#include <optional>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr TimeUs kFirstMapLimit = 2'000'000;

}  // namespace

ClusterStores::ClusterStores(std::unique_ptr<MapSource> membership, SpreadStore& spread,
                             const BlockCodec& codec, RemoteStoreOptions common)
    : membership_(std::move(membership)),
      spread_(spread),
      codec_(codec),
      common_(std::move(common)) {
  spread_.set_map_problem([this] { return membership_->problem(); });
  uint64_t epoch = 0;
  if (const auto map = membership_->WaitForMap(0, SteadyClock().Now() + kFirstMapLimit)) {
    Adopt(*map);
    epoch = map->epoch;
  }
  thread_ = std::thread([this, epoch]() mutable {
    while (const std::optional<StoreMap> map = membership_->WaitForMap(epoch, kNever)) {
      Adopt(*map);
      epoch = map->epoch;
    }
  });
}

ClusterStores::~ClusterStores() {
  spread_.set_map_problem(nullptr);
  membership_->StopWaiting();
  thread_.join();
}

void ClusterStores::Adopt(StoreMap map) {
  std::vector<SpreadStore::Member> added;
  const auto cannot_be_used = [&](const StoreMap::Node& node) {
    if (connected_.contains(node.address)) return false;
    RemoteStoreOptions options = common_;
    // A login never comes from the map.
    options.url = membership_->UrlOf(WithoutLogin(node.address));
    options.discovered = true;
    StatusOr<std::unique_ptr<BlockStore>> store = OpenRemoteStore(options, codec_);
    if (!store.ok()) {
      common_.log(fmt::format("the cluster has a node that cannot be used: {}: {}", node.address,
                              MessageOf(store.status())));
      return true;
    }
    added.push_back({node.address, *std::move(store)});
    connected_.insert(node.address);
    return false;
  };
  std::erase_if(map.nodes, cannot_be_used);
  std::erase_if(map.previous, cannot_be_used);
  std::erase_if(map.leaving, cannot_be_used);
  for (const SpreadStore::Member& removed : spread_.Adopt(std::move(map), std::move(added))) {
    connected_.erase(removed.address);
  }
}

}  // namespace kvasir
