// EtcdClient: the calls of etcd that Kvasir needs, over gRPC.
//
// It talks to one server of the etcd cluster, and goes to the next one if that does not answer. A call
// fails when every server was tried, each for kEtcdCallLimit at most. A login may take longer.
// Callers may try again at any time: nothing is left over from a failed call.
// Thread: one; Interrupt may be called by any.
// Source: etcd repository, api/etcdserverpb/rpc.proto.
#ifndef KVASIR_CLUSTER_ETCD_CLIENT_H_
#define KVASIR_CLUSTER_ETCD_CLIENT_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "cluster/etcd_access.h"

// Only etcd_client.cc includes gRPC's headers, which are large.
namespace grpc {
class ClientContext;
class Status;
}  // namespace grpc

namespace kvasir {

inline constexpr TimeUs kEtcdCallLimit = 2'000'000;

// etcd counts all changes; the count is called revision. Each key knows the revision of its last
// change.
struct EtcdEntry {
  std::string key;
  std::string value;
  int64_t revision = 0;
  int64_t created_revision = 0;
  int64_t lease = 0;
  bool deleted = false;  // Only in changes.
};

class EtcdWatch;

class EtcdClient {
 public:
  explicit EtcdClient(EtcdAccess access);
  ~EtcdClient();

  struct Range {
    int64_t revision = 0;  // The state that the entries are from.
    std::vector<EtcdEntry> entries;
  };
  // All entries whose keys begin with `prefix`, in the order of the keys.
  StatusOr<Range> Read(const std::string& prefix);

  // Writes an entry. With a lease, etcd removes it when the lease ends.
  Status Write(const std::string& key, const std::string& value, int64_t lease);
  // Writes only if the entry still has this revision (0: there is no entry). Returns whether the
  // revision matched. If a connection breaks at the wrong moment, the entry can be written although
  // this returns false or an error.
  StatusOr<bool> Swap(const std::string& key, int64_t revision, const std::string& value);

  // A lease ends when it was not renewed for this long.
  StatusOr<int64_t> GrantLease(int64_t seconds);
  // Returns false if etcd does not know the lease (any more).
  StatusOr<bool> RenewLease(int64_t lease);
  Status RevokeLease(int64_t lease);

  // Reports all changes from this revision on to keys that begin with `prefix`. The watch must end
  // before the client.
  StatusOr<std::unique_ptr<EtcdWatch>> Watch(const std::string& prefix, int64_t first_revision);

  // Any thread: ends the call that is in progress, and makes later ones fail, until Resume.
  void Interrupt();
  void Resume();

 private:
  friend class EtcdWatch;
  struct Connection;
  using Work = std::function<grpc::Status(grpc::ClientContext*)>;

  Status Connect();
  // Sets token_ to the shared one, after a login if there is none.
  Status TakeToken();
  StatusOr<std::string> LogIn();
  Status Call(const Work& work);
  // Tries one server, with a new login if etcd has forgotten the last one.
  Status CallServer(const Work& work);
  grpc::Status CallOnce(const Work& work, TimeUs limit = kEtcdCallLimit);
  // Describes a failed call. Unless etcd has refused it, also goes to the next server.
  Status Failure(const grpc::Status& status);

  // Begin and End track the calls that Interrupt cancels. Begin returns false while the client is
  // interrupted.
  bool Begin(grpc::ClientContext* context) KV_EXCLUDES(mutex_);
  void End(grpc::ClientContext* context) KV_EXCLUDES(mutex_);

  const EtcdAccess access_;
  size_t server_ = 0;  // The one in use.
  std::unique_ptr<Connection> connection_;
  std::string token_;  // From the login; empty: there was none.

  Mutex mutex_;
  bool interrupted_ KV_GUARDED_BY(mutex_) = false;
  std::vector<grpc::ClientContext*> running_ KV_GUARDED_BY(mutex_);
};

// Changes as they happen. Thread: that of the client.
class EtcdWatch {
 public:
  ~EtcdWatch();

  // Waits for changes until `deadline`, at most for an hour. Returns an empty list if there were
  // none. After an error, the watch cannot be used any more.
  StatusOr<std::vector<EtcdEntry>> Next(TimeUs deadline);

 private:
  friend class EtcdClient;
  struct Stream;
  EtcdWatch(EtcdClient* client, std::unique_ptr<Stream> stream);

  EtcdClient* const client_;
  const std::unique_ptr<Stream> stream_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_ETCD_CLIENT_H_
