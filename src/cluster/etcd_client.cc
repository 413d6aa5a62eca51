#include "cluster/etcd_client.h"

#include <etcd.grpc.pb.h>
#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "cluster/grpc_log.h"

namespace kvasir {
namespace {

namespace pb = etcdserverpb;

constexpr TimeUs kLongestWait = 3'600'000'000;  // kNever would overflow in nanoseconds.
// After a restart of etcd, a login waits behind those of the whole fleet.
constexpr TimeUs kLoginLimit = 30'000'000;
constexpr std::chrono::milliseconds kLoginPoll{10};  // While another client logs in.

// gRPC wants deadlines on the system's clock.
std::chrono::system_clock::time_point EtcdDeadline(TimeUs from_now) {
  return std::chrono::system_clock::now() +
         std::chrono::microseconds(std::min(from_now, kLongestWait));
}

// The key after all keys that begin with `prefix`.
std::string EndOfPrefix(std::string prefix) {
  ++prefix.back();
  return prefix;
}

EtcdEntry ToEntry(const pb::KeyValue& from) {
  return {from.key(),   from.value(), from.mod_revision(), from.create_revision(),
          from.lease(), false};
}

// etcd forgets logins after some minutes, when it restarts, and when users are changed.
bool NeedsNewLogin(const grpc::Status& status) {
  const std::string message = status.error_message();
  return status.error_code() == grpc::StatusCode::UNAUTHENTICATED ||
         message.find("user name is empty") != std::string::npos ||
         message.find("revision of auth store is old") != std::string::npos;
}

bool IsRefusal(const grpc::Status& status) {
  const grpc::StatusCode code = status.error_code();
  return code == grpc::StatusCode::INVALID_ARGUMENT ||
         code == grpc::StatusCode::PERMISSION_DENIED || code == grpc::StatusCode::UNAUTHENTICATED;
}

// The end of a message that gRPC nests: "failed to connect ...: UNKNOWN: ...: Connection refused".
std::string InnermostReason(const std::string& message) {
  const size_t colon = message.rfind(": ");
  return colon == std::string::npos ? message : message.substr(colon + 2);
}

}  // namespace

struct EtcdClient::Connection {
  explicit Connection(const std::shared_ptr<grpc::Channel>& channel)
      : kv(channel), watch(channel), lease(channel), auth(channel) {}

  pb::KV::Stub kv;
  pb::Watch::Stub watch;
  pb::Lease::Stub lease;
  pb::Auth::Stub auth;
};

EtcdClient::EtcdClient(EtcdAccess access) : access_(std::move(access)) { SilenceGrpcLog(); }

EtcdClient::~EtcdClient() = default;

Status EtcdClient::Connect() {
  if (connection_ != nullptr) return OkStatus();
  grpc::ChannelArguments arguments;
  // A new channel makes a new connection, instead of using one that has just failed.
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  std::shared_ptr<grpc::ChannelCredentials> credentials = grpc::InsecureChannelCredentials();
  if (access_.url.tls) {
    const EtcdPem pem = access_.pem.get();
    credentials = grpc::SslCredentials({pem.ca, pem.key, pem.certificate});
  }
  connection_ = std::make_unique<Connection>(grpc::CreateCustomChannel(
      "dns:///" + access_.url.servers[server_].Text(), credentials, arguments));
  if (access_.url.user.empty()) return OkStatus();
  // A cheap call finds a dead server much sooner than a login would. A refusal is an answer too.
  token_.clear();
  const grpc::Status status = CallOnce([this](grpc::ClientContext* context) {
    pb::RangeRequest request;
    pb::RangeResponse response;
    request.set_key("/");
    return connection_->kv.Range(context, request, &response);
  });
  return status.ok() || IsRefusal(status) ? OkStatus() : Failure(status);
}

Status EtcdClient::TakeToken() {
  if (access_.url.user.empty()) return OkStatus();
  while (true) {
    KV_ASSIGN_OR_RETURN(const EtcdLogin::Turn turn, access_.login->Ask(SteadyClock().Now()));
    if (turn.token.has_value()) {
      token_ = *turn.token;
      return OkStatus();
    }
    if (turn.is_own) {
      const StatusOr<std::string> token = LogIn();
      access_.login->End(token, SteadyClock().Now());
      token_ = token.value_or("");
      return token.status();
    }
    std::this_thread::sleep_for(kLoginPoll);
    MutexLock lock(mutex_);
    if (interrupted_) return Failure(grpc::Status::CANCELLED);
  }
}

StatusOr<std::string> EtcdClient::LogIn() {
  token_.clear();
  pb::AuthenticateRequest request;
  pb::AuthenticateResponse response;
  request.set_name(access_.url.user);
  request.set_password(access_.url.password);
  const grpc::Status status = CallOnce(
      [&](grpc::ClientContext* context) {
        return connection_->auth.Authenticate(context, request, &response);
      },
      kLoginLimit);
  // An etcd that wants no login accepts everything.
  if (status.error_code() == grpc::StatusCode::FAILED_PRECONDITION) return std::string();
  if (!status.ok()) return Failure(status);
  return response.token();
}

Status EtcdClient::Call(const Work& work) {
  Status status;
  for (size_t i = 0; i < access_.url.servers.size(); ++i) {
    status = CallServer(work);
    // All servers give the same answers, so only a lost connection is a reason to ask another.
    if (status.ok() || connection_ != nullptr) break;
  }
  return status;
}

Status EtcdClient::CallServer(const Work& work) {
  const bool is_new_connection = connection_ == nullptr;
  KV_RETURN_IF_ERROR(Connect());
  KV_RETURN_IF_ERROR(TakeToken());
  grpc::Status status = CallOnce(work);
  // A token names an index of etcd's log. If etcd has lost its data, it waits for that index instead
  // of refusing the token, although it has just answered Connect.
  const bool token_hangs =
      is_new_connection && status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED;
  if (!access_.url.user.empty() && (NeedsNewLogin(status) || token_hangs)) {
    access_.login->Forget(token_);
    KV_RETURN_IF_ERROR(TakeToken());
    status = CallOnce(work);
  }
  return status.ok() ? OkStatus() : Failure(status);
}

grpc::Status EtcdClient::CallOnce(const Work& work, TimeUs limit) {
  grpc::ClientContext context;
  context.set_deadline(EtcdDeadline(limit));
  if (!token_.empty()) context.AddMetadata("token", token_);
  if (!Begin(&context)) return grpc::Status::CANCELLED;
  grpc::Status status = work(&context);
  End(&context);
  return status;
}

Status EtcdClient::Failure(const grpc::Status& status) {
  const std::string server = access_.url.servers[server_].Text();
  const std::string reason = InnermostReason(status.error_message());
  if (IsRefusal(status)) return InvalidArgument("etcd at {} refuses: {}", server, reason);
  connection_ = nullptr;
  server_ = (server_ + 1) % access_.url.servers.size();
  if (status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED) {
    return Internal("etcd at {} does not answer", server);
  }
  return Internal("etcd at {} cannot be used: {}", server, reason);
}

bool EtcdClient::Begin(grpc::ClientContext* context) {
  MutexLock lock(mutex_);
  if (!interrupted_) running_.push_back(context);
  return !interrupted_;
}

void EtcdClient::End(grpc::ClientContext* context) {
  MutexLock lock(mutex_);
  std::erase(running_, context);
}

void EtcdClient::Interrupt() {
  MutexLock lock(mutex_);
  interrupted_ = true;
  for (grpc::ClientContext* context : running_) context->TryCancel();
}

void EtcdClient::Resume() {
  MutexLock lock(mutex_);
  interrupted_ = false;
}

StatusOr<EtcdClient::Range> EtcdClient::Read(const std::string& prefix) {
  pb::RangeRequest request;
  pb::RangeResponse response;
  request.set_key(prefix);
  request.set_range_end(EndOfPrefix(prefix));
  KV_RETURN_IF_ERROR(Call([&](grpc::ClientContext* context) {
    return connection_->kv.Range(context, request, &response);
  }));
  Range range = {response.header().revision(), {}};
  for (const pb::KeyValue& entry : response.kvs()) range.entries.push_back(ToEntry(entry));
  return range;
}

Status EtcdClient::Write(const std::string& key, const std::string& value, int64_t lease) {
  pb::TxnRequest request;  // Without a condition, it always succeeds.
  pb::TxnResponse response;
  pb::PutRequest* put = request.add_success()->mutable_request_put();
  put->set_key(key);
  put->set_value(value);
  put->set_lease(lease);
  return Call([&](grpc::ClientContext* context) {
    return connection_->kv.Txn(context, request, &response);
  });
}

StatusOr<bool> EtcdClient::Swap(const std::string& key, int64_t revision,
                                const std::string& value) {
  pb::TxnRequest request;
  pb::TxnResponse response;
  pb::Compare* compare = request.add_compare();
  compare->set_target(pb::Compare::MOD);
  compare->set_key(key);
  compare->set_mod_revision(revision);
  pb::PutRequest* put = request.add_success()->mutable_request_put();
  put->set_key(key);
  put->set_value(value);
  KV_RETURN_IF_ERROR(Call([&](grpc::ClientContext* context) {
    return connection_->kv.Txn(context, request, &response);
  }));
  return response.succeeded();
}

StatusOr<int64_t> EtcdClient::GrantLease(int64_t seconds) {
  pb::LeaseGrantRequest request;
  pb::LeaseGrantResponse response;
  request.set_ttl(seconds);
  KV_RETURN_IF_ERROR(Call([&](grpc::ClientContext* context) {
    return connection_->lease.LeaseGrant(context, request, &response);
  }));
  return response.id();
}

StatusOr<bool> EtcdClient::RenewLease(int64_t lease) {
  pb::LeaseKeepAliveRequest request;
  pb::LeaseKeepAliveResponse response;
  request.set_id(lease);
  KV_RETURN_IF_ERROR(Call([&](grpc::ClientContext* context) {
    const auto stream = connection_->lease.LeaseKeepAlive(context);
    const bool answered = stream->Write(request) && stream->Read(&response);
    if (answered) context->TryCancel();  // etcd expects more renewals on this stream.
    const grpc::Status status = stream->Finish();
    return answered ? grpc::Status::OK : status;
  }));
  return response.ttl() > 0;
}

Status EtcdClient::RevokeLease(int64_t lease) {
  pb::LeaseRevokeRequest request;
  pb::LeaseRevokeResponse response;
  request.set_id(lease);
  return Call([&](grpc::ClientContext* context) {
    return connection_->lease.LeaseRevoke(context, request, &response);
  });
}

// gRPC reports the end of each operation through a queue, by a tag. There is at most one operation
// at a time, so the tags need no meaning.
struct EtcdWatch::Stream {
  grpc::ClientContext context;
  grpc::CompletionQueue queue;
  std::unique_ptr<grpc::ClientAsyncReaderWriter<pb::WatchRequest, pb::WatchResponse>> calls;
  pb::WatchResponse response;

  // Waits for the end of the operation. kTimeout: it goes on.
  grpc::CompletionQueue::NextStatus Wait(TimeUs limit, bool* ok) {
    void* tag = nullptr;
    return queue.AsyncNext(&tag, ok, EtcdDeadline(limit));
  }
  bool Ends() {
    bool ok = false;
    return Wait(kEtcdCallLimit, &ok) == grpc::CompletionQueue::GOT_EVENT && ok;
  }
  void StartRead() { calls->Read(&response, nullptr); }
};

StatusOr<std::unique_ptr<EtcdWatch>> EtcdClient::Watch(const std::string& prefix,
                                                       int64_t first_revision) {
  KV_RETURN_IF_ERROR(Connect());
  KV_RETURN_IF_ERROR(TakeToken());
  std::unique_ptr<EtcdWatch> watch(new EtcdWatch(this, std::make_unique<EtcdWatch::Stream>()));
  EtcdWatch::Stream& stream = *watch->stream_;
  if (!token_.empty()) stream.context.AddMetadata("token", token_);
  pb::WatchRequest request;
  pb::WatchCreateRequest* create = request.mutable_create_request();
  create->set_key(prefix);
  create->set_range_end(EndOfPrefix(prefix));
  create->set_start_revision(first_revision);
  if (!Begin(&stream.context)) return Failure(grpc::Status::CANCELLED);
  stream.calls = connection_->watch.AsyncWatch(&stream.context, &stream.queue, nullptr);
  bool started = stream.Ends();
  if (started) {
    stream.calls->Write(request, nullptr);
    started = stream.Ends();
  }
  if (!started) {
    return Failure(grpc::Status(grpc::StatusCode::DEADLINE_EXCEEDED, ""));
  }
  stream.StartRead();
  return watch;
}

EtcdWatch::EtcdWatch(EtcdClient* client, std::unique_ptr<Stream> stream)
    : client_(client), stream_(std::move(stream)) {}

EtcdWatch::~EtcdWatch() {
  client_->End(&stream_->context);
  stream_->context.TryCancel();
  stream_->queue.Shutdown();
  void* tag = nullptr;
  bool ok = false;
  // Operations end soon after TryCancel. Their memory must live until then.
  while (stream_->queue.Next(&tag, &ok)) continue;
}

StatusOr<std::vector<EtcdEntry>> EtcdWatch::Next(TimeUs deadline) {
  std::vector<EtcdEntry> changes;
  while (changes.empty()) {
    bool ok = false;
    const TimeUs left = std::max<TimeUs>(deadline - SteadyClock().Now(), 0);
    if (stream_->Wait(left, &ok) == grpc::CompletionQueue::TIMEOUT) break;
    // etcd also ends a watch whose first revision it has forgotten.
    if (!ok || stream_->response.canceled()) return Internal("the connection to etcd was lost");
    for (const pb::Event& event : stream_->response.events()) {
      changes.push_back(ToEntry(event.kv()));
      changes.back().deleted = event.type() == pb::Event::DELETE;
    }
    stream_->StartRead();
  }
  return changes;
}

}  // namespace kvasir
