// Opens the store behind an address of `--kv-remote` or of a cluster map. Thread: any.
#ifndef KVASIR_STORE_REMOTE_STORE_H_
#define KVASIR_STORE_REMOTE_STORE_H_

#include <functional>
#include <memory>
#include <string>

#include "base/status.h"
#include "store/block_codec.h"
#include "store/block_store.h"

namespace kvasir {

struct RemoteStoreOptions {
  std::string url;  // node://HOST:PORT, or what ParseRedisUrl reads.
  // Gets a line when a problem begins and when it is over. Any thread.
  std::function<void(const std::string& line)> log;
  bool may_be_down = false;  // Then this succeeds without a server, and problem() says why.
  // Where orders to drop a root wait until they are confirmed. Empty: in memory only.
  std::string drops_directory = {};
};

StatusOr<std::unique_ptr<BlockStore>> OpenRemoteStore(const RemoteStoreOptions& options,
                                                      const BlockCodec& codec);

}  // namespace kvasir

#endif  // KVASIR_STORE_REMOTE_STORE_H_
