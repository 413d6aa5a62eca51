// Opens the store behind an address of `--kv-remote` or of a cluster map. Thread: any.
#ifndef KVASIR_STORE_REMOTE_STORE_H_
#define KVASIR_STORE_REMOTE_STORE_H_

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/replaceable.h"
#include "base/status.h"
#include "io/tls_context.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/mark_files.h"
#include "store/root_owners.h"

namespace kvasir {

class Rdma;

// How a client reaches its stores, beside what their URLs say.
struct StoreAccess {
  // For URLs that have none. They are tried in this order. New values apply to new connections.
  Replaceable<std::vector<std::string>> passwords;
  bool tls = false;
  // nullopt: the system's authorities are trusted, and the client shows no certificate.
  Replaceable<std::optional<TlsContext>> certificates;
  std::shared_ptr<Rdma> rdma;  // For storage nodes that have it too.
};

struct RemoteStoreOptions {
  std::string url;  // What ParseStoreUrl reads.
  // Gets a line when a problem begins and when it is over. Any thread.
  std::function<void(const std::string& line)> log;
  // Opening then succeeds without a server, and problem() says why. It still fails if the server
  // refuses the login, or is not what the URL says.
  bool may_be_down = false;
  // Where orders to drop a root wait until they are confirmed. Empty: in memory only.
  MarkFolders mark_folders = {};
  StoreAccess access = {};
  // The URL comes from etcd or DNS. Opening hardly waits, and fails only if the URL is malformed.
  bool discovered = false;
  std::shared_ptr<const RootOwners> owners = std::make_shared<RootOwners>();
};

StatusOr<std::unique_ptr<BlockStore>> OpenRemoteStore(const RemoteStoreOptions& options,
                                                      const BlockCodec& codec);

}  // namespace kvasir

#endif  // KVASIR_STORE_REMOTE_STORE_H_
