#include "cluster/stage_stream.h"

#include <grpcpp/grpcpp.h>
#include <stage.grpc.pb.h>

#include <atomic>
#include <future>
#include <string_view>
#include <utility>

#include "base/control_characters.h"
#include "cluster/grpc_log.h"
#include "io/log.h"
#include "store/node/node_protocol.h"

namespace kvasir {
namespace {

constexpr const char* kStagePasswordHeader = "kvasir-password-bin";
constexpr const char* kStageVersionHeader = "kvasir-stage-protocol";
// gRPC receives so much ahead, so that the next step's rows arrive while a stage computes.
constexpr int kStageWindowBytes = 16 << 20;

bool ReadStageFrame(auto& stream, StageFrame* frame) {
  stage::Frame message;
  if (!stream.Read(&message)) return false;
  *frame = {std::move(*message.mutable_head()), std::move(*message.mutable_payload()),
            message.checksum()};
  return true;
}

bool WriteStageFrame(auto& stream, StageFrame frame) {
  stage::Frame message;
  message.set_head(std::move(frame.head));
  message.set_payload(std::move(frame.payload));
  message.set_checksum(frame.checksum);
  return stream.Write(message);
}

class AcceptedStream final : public StageStream {
 public:
  using Frames = grpc::ServerReaderWriter<stage::Frame, stage::Frame>;
  AcceptedStream(grpc::ServerContext& context, Frames& frames)
      : context_(context), frames_(frames) {}

  bool Read(StageFrame* frame) override { return ReadStageFrame(frames_, frame); }
  bool Write(StageFrame frame) override { return WriteStageFrame(frames_, std::move(frame)); }
  void Cancel() override { context_.TryCancel(); }

 private:
  grpc::ServerContext& context_;
  Frames& frames_;
};

std::shared_ptr<grpc::Channel> ChannelToStage(const std::string& address,
                                              const ControlLogin& login) {
  grpc::ChannelArguments arguments;
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  arguments.SetInt(GRPC_ARG_ENABLE_RETRIES, 0);  // They would keep copies of the frames.
  // A new channel makes a new connection, instead of using one that has just failed.
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  arguments.SetInt(GRPC_ARG_HTTP2_BDP_PROBE, 0);
  arguments.SetInt(GRPC_ARG_HTTP2_STREAM_LOOKAHEAD_BYTES, kStageWindowBytes);
  arguments.SetMaxReceiveMessageSize(kMaxStageFrameBytes);
  const auto credentials =
      login.tls ? grpc::SslCredentials({login.ca, "", ""}) : grpc::InsecureChannelCredentials();
  return grpc::CreateCustomChannel("dns:///" + address, credentials, arguments);
}

class DialedStream final : public StageStream {
 public:
  DialedStream(const std::string& address, const ControlLogin& login, uint32_t version)
      : stub_(ChannelToStage(address, login)) {
    context_.AddMetadata(kStageVersionHeader, std::to_string(version));
    if (!login.passwords.empty()) context_.AddMetadata(kStagePasswordHeader, login.passwords[0]);
    frames_ = stub_.Serve(&context_);
  }
  ~DialedStream() override {
    context_.TryCancel();
    if (frames_ != nullptr) Finish();
  }

  bool Read(StageFrame* frame) override { return ReadStageFrame(*frames_, frame); }
  bool Write(StageFrame frame) override { return WriteStageFrame(*frames_, std::move(frame)); }
  void Cancel() override { context_.TryCancel(); }

  // Why the stream has ended. No other call may follow.
  grpc::Status Finish() { return std::exchange(frames_, nullptr)->Finish(); }

 private:
  stage::Stage::Stub stub_;
  grpc::ClientContext context_;
  std::unique_ptr<grpc::ClientReaderWriter<stage::Frame, stage::Frame>> frames_;
};

Status WhyNotAdmitted(const grpc::Status& status) {
  const std::string text = WithEscapedControls(status.error_message());
  switch (status.error_code()) {
    case grpc::StatusCode::UNAUTHENTICATED:
      return InvalidArgument(
          "it refuses the login; give this server and that stage the same --store-password-file");
    case grpc::StatusCode::FAILED_PRECONDITION:
    case grpc::StatusCode::UNIMPLEMENTED:
      return InvalidArgument(
          "it is no stage of this release; run the same Kvasir there, as `kvasir stage`");
    case grpc::StatusCode::ALREADY_EXISTS:
      return MakeStatus(StatusCode::kUnavailable, "it has another server");
    default:
      break;
  }
  for (const std::string_view sign :
       {"Ssl handshake failed", "Tls handshake failed", "Peer name"}) {
    if (text.find(sign) == std::string::npos) continue;
    return InvalidArgument(
        "TLS has failed ({}); the stage needs a --tls-cert for its name in --stages, and "
        "--store-ca must verify that",
        text);
  }
  if (text.find("DNS resolution failed") != std::string::npos ||
      text.find("errors resolving") != std::string::npos) {
    return MakeStatus(StatusCode::kUnavailable, "its name is unknown ({}); check --stages", text);
  }
  return MakeStatus(StatusCode::kUnavailable,
                    "it does not answer ({}). Start `kvasir stage` there; if it runs with "
                    "--tls-cert, give --store-tls or --store-ca here",
                    text);
}

// Empty if there is no such header.
std::string_view StageHeaderOf(const grpc::ServerContext& context, const char* name) {
  const auto found = context.client_metadata().find(name);
  if (found == context.client_metadata().end()) return {};
  return {found->second.data(), found->second.size()};
}

}  // namespace

StatusOr<std::unique_ptr<StageStream>> DialStage(const std::string& address,
                                                 const ControlLogin& login, uint32_t version) {
  SilenceGrpcLog();
  auto stream = std::make_unique<DialedStream>(address, login, version);
  // A deadline of gRPC would hold for the whole stream, and not only for its first frame.
  auto admitted = std::async(std::launch::async, [&stream]() noexcept {
    StageFrame frame;
    return stream->Read(&frame);
  });
  const bool is_late = admitted.wait_for(kStageSilence) != std::future_status::ready;
  if (is_late) stream->Cancel();
  if (!admitted.get() || is_late) return WhyNotAdmitted(stream->Finish());
  return std::unique_ptr<StageStream>(std::move(stream));
}

struct StageListener::Service : stage::Stage::Service {
  grpc::Status Serve(grpc::ServerContext* context, AcceptedStream::Frames* frames) override {
    const std::string_view password = StageHeaderOf(*context, kStagePasswordHeader);
    if (password.empty() ? !passwords.empty() : !IsAcceptedPassword(password, passwords)) {
      LogLine(fmt::format("refused {}, because it has {} password", context->peer(),
                          password.empty() ? "no" : "another"));
      return {grpc::StatusCode::UNAUTHENTICATED, ""};
    }
    if (StageHeaderOf(*context, kStageVersionHeader) != version) {
      return {grpc::StatusCode::FAILED_PRECONDITION, ""};
    }
    if (has_server.exchange(true)) return {grpc::StatusCode::ALREADY_EXISTS, ""};
    AcceptedStream stream(*context, *frames);
    if (stream.Write({})) serve(stream, context->peer());
    has_server = false;
    return grpc::Status::OK;
  }

  std::vector<std::string> passwords;
  std::string version;
  StageListener::Serve serve;
  std::atomic<bool> has_server{false};
  std::unique_ptr<grpc::Server> server;  // Ends first: it calls the function above.
};

StatusOr<std::unique_ptr<StageListener>> StageListener::Listen(const std::string& address,
                                                               const ControlLogin& login,
                                                               uint32_t version, Serve serve) {
  SilenceGrpcLog();
  auto service = std::make_unique<Service>();
  service->passwords = login.passwords;
  service->version = std::to_string(version);
  service->serve = std::move(serve);
  grpc::SslServerCredentialsOptions tls;
  tls.pem_key_cert_pairs.push_back({login.key, login.certificate});
  grpc::ServerBuilder builder;
  // Otherwise a second stage could listen on the same port.
  builder.AddChannelArgument(GRPC_ARG_ALLOW_REUSEPORT, 0);
  builder.AddChannelArgument(GRPC_ARG_HTTP2_BDP_PROBE, 0);
  builder.AddChannelArgument(GRPC_ARG_HTTP2_STREAM_LOOKAHEAD_BYTES, kStageWindowBytes);
  // It is also TCP's limit for unanswered packets, which must not end a connection before the silence does.
  builder.AddChannelArgument(
      GRPC_ARG_KEEPALIVE_TIMEOUT_MS,
      static_cast<int>(std::chrono::milliseconds(2 * kStageSilence).count()));
  builder.SetSyncServerOption(grpc::ServerBuilder::NUM_CQS, 1);
  builder.SetMaxReceiveMessageSize(kMaxStageFrameBytes);
  int bound_port = 0;
  builder.AddListeningPort(
      address, login.tls ? grpc::SslServerCredentials(tls) : grpc::InsecureServerCredentials(),
      &bound_port);
  builder.RegisterService(service.get());
  service->server = builder.BuildAndStart();
  if (service->server == nullptr || bound_port == 0) {
    return InvalidArgument(
        "cannot listen on {}; the port may be in use, or the address may not be this machine's",
        address);
  }
  return std::unique_ptr<StageListener>(new StageListener(std::move(service)));
}

StageListener::StageListener(std::unique_ptr<Service> service) : service_(std::move(service)) {}

bool StageListener::Retire() { return !service_->has_server.exchange(true); }

StageListener::~StageListener() {
  service_->server->Shutdown(std::chrono::system_clock::now());
  service_->server->Wait();
}

}  // namespace kvasir
