// EtcdLogin: the token that the etcd clients of a process share, and when they may ask for a new one.
//
// A login costs etcd up to 100 ms of bcrypt, even if the client has left. So only one is in flight,
// its token outlasts connections, and a failure is followed by a growing pause with jitter.
// Thread: any. It reads no clock.
#ifndef KVASIR_CLUSTER_ETCD_LOGIN_H_
#define KVASIR_CLUSTER_ETCD_LOGIN_H_

#include <optional>
#include <string>

#include "base/growing_pause.h"
#include "base/mutex.h"
#include "base/status.h"

namespace kvasir {

class EtcdLogin {
 public:
  struct Turn {
    std::optional<std::string> token = {};  // Empty text: etcd wants no login.
    bool is_own = false;  // The caller must log in and call End. With neither, another one logs in.
  };
  // During a pause, returns the error of the last login.
  StatusOr<Turn> Ask(TimeUs now) KV_EXCLUDES(mutex_);
  void End(const StatusOr<std::string>& token, TimeUs now) KV_EXCLUDES(mutex_);
  // etcd has refused `token`. Does nothing if another client has replaced it already.
  void Forget(const std::string& token) KV_EXCLUDES(mutex_);

 private:
  Mutex mutex_;
  std::optional<std::string> token_ KV_GUARDED_BY(mutex_);
  bool in_flight_ KV_GUARDED_BY(mutex_) = false;
  Status failure_ KV_GUARDED_BY(mutex_);
  GrowingPause pause_ KV_GUARDED_BY(mutex_){1'000'000, 30'000'000};
  TimeUs next_try_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_ETCD_LOGIN_H_
