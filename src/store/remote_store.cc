#include "store/remote_store.h"

#include "store/redis/redis_store.h"

namespace kvasir {

StatusOr<std::unique_ptr<BlockStore>> OpenRemoteStore(const RemoteStoreOptions& options,
                                                      const BlockCodec& codec) {
  return RedisStore::Open(options, codec);
}

}  // namespace kvasir
