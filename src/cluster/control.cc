#include "cluster/control.h"

#include <control.grpc.pb.h>
#include <grpcpp/grpcpp.h>

#include <chrono>
#include <utility>

#include "base/mutex.h"
#include "store/node/node_protocol.h"

namespace kvasir {
namespace {

namespace wire = kvasir::control;

constexpr std::chrono::seconds kControlLimit{2};
constexpr int kMaxRequestBytes = 4096;
constexpr const char* kPasswordHeader = "kvasir-password-bin";  // With -bin, any bytes may follow.

wire::NumbersReply ToReply(const NodeReport& report) {
  wire::NumbersReply reply;
  reply.set_uptime_seconds(report.uptime_seconds);
  reply.set_draining(report.draining);
  reply.set_memory_blocks(report.memory_blocks);
  reply.set_memory_bytes(report.memory_bytes);
  reply.set_memory_limit_bytes(report.memory_limit_bytes);
  reply.set_disk_blocks(report.disk_blocks);
  reply.set_disk_bytes(report.disk_bytes);
  reply.set_disk_limit_bytes(report.disk_limit_bytes);
  reply.set_sent_blocks(report.sent_blocks);
  reply.set_sent_bytes(report.sent_bytes);
  reply.set_disk_loaded_blocks(report.disk_loaded_blocks);
  reply.set_missing_blocks(report.missing_blocks);
  reply.set_stored_blocks(report.stored_blocks);
  reply.set_stored_bytes(report.stored_bytes);
  reply.set_repaired_blocks(report.repaired_blocks);
  reply.set_missed_copies(report.missed_copies);
  reply.set_tcp_connections(report.tcp_connections);
  reply.set_tls_connections(report.tls_connections);
  reply.set_rdma_connections(report.rdma_connections);
  reply.set_settled_epoch(report.settled_epoch);
  reply.set_lacking_blocks(report.lacking_blocks);
  reply.set_stranded_blocks(report.stranded_blocks);
  reply.set_unvisited_blocks(report.unvisited_blocks);
  reply.set_moved_bytes(report.moved_bytes);
  reply.set_move_problem(report.move_problem);
  return reply;
}

NodeReport ToReport(const wire::NumbersReply& reply) {
  NodeReport report;
  report.uptime_seconds = reply.uptime_seconds();
  report.draining = reply.draining();
  report.memory_blocks = reply.memory_blocks();
  report.memory_bytes = reply.memory_bytes();
  report.memory_limit_bytes = reply.memory_limit_bytes();
  report.disk_blocks = reply.disk_blocks();
  report.disk_bytes = reply.disk_bytes();
  report.disk_limit_bytes = reply.disk_limit_bytes();
  report.sent_blocks = reply.sent_blocks();
  report.sent_bytes = reply.sent_bytes();
  report.disk_loaded_blocks = reply.disk_loaded_blocks();
  report.missing_blocks = reply.missing_blocks();
  report.stored_blocks = reply.stored_blocks();
  report.stored_bytes = reply.stored_bytes();
  report.repaired_blocks = reply.repaired_blocks();
  report.missed_copies = reply.missed_copies();
  report.tcp_connections = reply.tcp_connections();
  report.tls_connections = reply.tls_connections();
  report.rdma_connections = reply.rdma_connections();
  report.settled_epoch = reply.settled_epoch();
  report.lacking_blocks = reply.lacking_blocks();
  report.stranded_blocks = reply.stranded_blocks();
  report.unvisited_blocks = reply.unvisited_blocks();
  report.moved_bytes = reply.moved_bytes();
  report.move_problem = reply.move_problem();
  return report;
}

// Sends one request to a node: `call` gets the stub and the context.
template <typename Call>
Status AskNode(const std::string& address, const ControlLogin& login, Call call) {
  if (address.empty()) return InvalidArgument("the node has no control port");
  grpc::ChannelArguments arguments;
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  const auto credentials =
      login.tls ? grpc::SslCredentials({login.ca, "", ""}) : grpc::InsecureChannelCredentials();
  wire::Node::Stub stub(grpc::CreateCustomChannel("dns:///" + address, credentials, arguments));
  grpc::ClientContext context;
  context.set_deadline(std::chrono::system_clock::now() + kControlLimit);
  if (!login.passwords.empty()) context.AddMetadata(kPasswordHeader, login.passwords.front());
  const grpc::Status status = call(stub, &context);
  if (status.error_code() == grpc::StatusCode::UNAUTHENTICATED) {
    return InvalidArgument(
        "the control port {} refuses the login; give the node's password with "
        "--store-password-file",
        address);
  }
  return status.ok() ? OkStatus()
                     : Internal(
                           "the control port {} does not answer; the node may be down. If it runs "
                           "with TLS, check --store-tls and --store-ca",
                           address);
}

}  // namespace

struct ControlServer::Service : wire::Node::Service {
  grpc::Status Numbers(grpc::ServerContext* context, const wire::NumbersRequest* /*request*/,
                       wire::NumbersReply* reply) override {
    if (!IsLoggedIn(*context)) return {grpc::StatusCode::UNAUTHENTICATED, ""};
    MutexLock lock(mutex);
    *reply = ToReply(report);
    return grpc::Status::OK;
  }
  grpc::Status Drain(grpc::ServerContext* context, const wire::DrainRequest* /*request*/,
                     wire::DrainReply* /*reply*/) override {
    if (!IsLoggedIn(*context)) return {grpc::StatusCode::UNAUTHENTICATED, ""};
    MutexLock lock(mutex);
    drain_requested = true;
    return grpc::Status::OK;
  }

  bool IsLoggedIn(const grpc::ServerContext& context) const {
    const auto given = context.client_metadata().find(kPasswordHeader);
    if (given == context.client_metadata().end()) return passwords.empty();
    return IsAcceptedPassword({given->second.data(), given->second.size()}, passwords);
  }

  std::vector<std::string> passwords;
  Mutex mutex;
  NodeReport report KV_GUARDED_BY(mutex);
  bool drain_requested KV_GUARDED_BY(mutex) = false;
  int port = 0;
  std::unique_ptr<grpc::Server> server;  // Ends first: it calls the functions above.
};

StatusOr<std::unique_ptr<ControlServer>> ControlServer::Listen(const std::string& address,
                                                               const ControlLogin& login) {
  auto service = std::make_unique<Service>();
  service->passwords = login.passwords;
  grpc::SslServerCredentialsOptions tls;
  tls.pem_key_cert_pairs.push_back({login.key, login.certificate});
  grpc::ServerBuilder builder;
  // Otherwise a second node could listen on the same port, and each would get some of the requests.
  builder.AddChannelArgument(GRPC_ARG_ALLOW_REUSEPORT, 0);
  builder.SetSyncServerOption(grpc::ServerBuilder::NUM_CQS, 1);
  builder.SetSyncServerOption(grpc::ServerBuilder::MAX_POLLERS, 1);
  builder.SetMaxReceiveMessageSize(kMaxRequestBytes);
  builder.AddListeningPort(
      address, login.tls ? grpc::SslServerCredentials(tls) : grpc::InsecureServerCredentials(),
      &service->port);
  builder.RegisterService(service.get());
  service->server = builder.BuildAndStart();
  if (service->server == nullptr || service->port == 0) {
    return InvalidArgument("cannot listen on {}", address);
  }
  return std::unique_ptr<ControlServer>(new ControlServer(std::move(service)));
}

ControlServer::ControlServer(std::unique_ptr<Service> service) : service_(std::move(service)) {}

ControlServer::~ControlServer() {
  service_->server->Shutdown(std::chrono::system_clock::now());
  service_->server->Wait();
}

int ControlServer::port() const { return service_->port; }

void ControlServer::Publish(const NodeReport& report) {
  MutexLock lock(service_->mutex);
  service_->report = report;
}

bool ControlServer::drain_requested() const {
  MutexLock lock(service_->mutex);
  return service_->drain_requested;
}

StatusOr<NodeReport> FetchNodeReport(const std::string& control_address,
                                     const ControlLogin& login) {
  wire::NumbersReply reply;
  KV_RETURN_IF_ERROR(AskNode(control_address, login, [&](wire::Node::Stub& stub, auto* context) {
    return stub.Numbers(context, wire::NumbersRequest(), &reply);
  }));
  return ToReport(reply);
}

Status RequestDrain(const std::string& control_address, const ControlLogin& login) {
  wire::DrainReply reply;
  return AskNode(control_address, login, [&](wire::Node::Stub& stub, auto* context) {
    return stub.Drain(context, wire::DrainRequest(), &reply);
  });
}

}  // namespace kvasir
