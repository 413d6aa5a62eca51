#include "store/remote_store.h"

#include "base/start_thread.h"
#include "store/redis/redis_store.h"

namespace kvasir {

StatusOr<std::unique_ptr<BlockStore>> OpenRemoteStore(const RemoteStoreOptions& options,
                                                      const BlockCodec& codec) {
  const NoSignals no_signals;  // This thread writes the login, and the store may have hung up.
  return RedisStore::Open(options, codec);
}

}  // namespace kvasir
