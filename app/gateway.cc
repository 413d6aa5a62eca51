// kvasir gateway: a Redis-compatible server that keeps its values on storage nodes.
#include "gateway/gateway.h"

#include "cli/command.h"
#include "cli/network_options.h"
#include "io/dns_watch.h"
#include "io/file_limit.h"
#include "io/signals.h"
#include "server/flags/listen_access.h"
#include "server/model/model_flags.h"
#include "server/store_opener.h"

namespace kvasir {
namespace {

constexpr uint64_t kTurnsBetweenChecks = 8;

class GatewayCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"gateway"}; }
  std::string description() const override { return "Serve Redis clients from storage nodes"; }
  std::vector<std::string> usual_options() const override { return {"--listen", "--copies"}; }

  void Register(Options& options) override {
    options.Add("URL,--kv-remote", &nodes_.remote, "node://HOST:PORT[,...] or etcd://HOST")
        .Type("URL")
        .Required();
    options.Add("--listen", &listen_, "Address for clients, which need the store password too")
        .Type("HOST:PORT")
        .ShowDefault();
    options.Add("--namespace", &values_.name_space, "Gateways share keys only within one")
        .Type("NAME")
        .NotEmpty()
        .ShowDefault();
    options.Add("--copies", &values_.copies, "Copies of each value (default: the cluster's)")
        .Type("N")
        .Range(1, 16);
    AddMetricsPort(options, metrics_port_);
    options.AddFlag("--log-json", &log_json_, "Write the log as JSON");
    AddGatewayAccess(options, door_, nodes_);
    AddOpenFlag(options, &is_open_).Group("Access");
  }

  StatusOr<int> Run() override {
    FileWatch files;
    BlockSignals();
    RaiseFileLimit();
    std::optional<ServerAddress> address = ParseServerAddress(listen_, kRedisPort);
    if (!address.has_value()) return InvalidArgument("--listen {}: write HOST:PORT", listen_);
    KV_RETURN_IF_ERROR(CheckListenAccess(ListenerKind::kGateway, address->host,
                                         nodes_.login.has_password(), is_open_));
    KV_ASSIGN_OR_RETURN(NodeDoor door, door_.Door());
    door.passwords = nodes_.login.current_passwords;
    KV_RETURN_IF_ERROR(PrepareValues());
    StatusOr<Listener> listener = Listener::Open(*address);
    if (!listener.ok()) return WithPrefix(listener.status(), "--listen");
    KV_ASSIGN_OR_RETURN(const auto gateway, Gateway::Open(*std::move(listener), door, {values_}));
    const auto source = [&gateway](const auto& done) { done(gateway->Metrics()); };
    KV_ASSIGN_OR_RETURN(const auto metrics, metrics_port_.Serve(address->host, files, source));
    ControlLogin unused;
    door_.WatchNode(files, &unused, nullptr);
    nodes_.login.WatchClient(files);
    nodes_.etcd.Watch(files);
    Announce(fmt::format("kvasir {}: serving Redis clients at {}, from {}", KVASIR_VERSION,
                         address->Text(), values_.nodes.name));
    for (uint64_t turn = 0; !SignalWithin(FileWatch::kTurn); ++turn) {
      gateway->ProbeNodes(/*all=*/turn % kTurnsBetweenChecks == 0);
      files.Poll();
    }
    if (metrics != nullptr) metrics->Stop();
    return kExitOk;
  }

 private:
  Status PrepareValues() {
    const bool has_etcd = nodes_.remote->starts_with("etcd");
    for (const std::string& url : SplitUrls(*nodes_.remote)) {
      if (!has_etcd && !WithoutDnsPrefix(url).value_or(url).starts_with("node://"))
        return InvalidArgument("{}: write node://HOST:PORT or etcd://HOST", WithoutLogin(url));
    }
    // With etcd, this would change the copies of the whole cluster.
    if (!has_etcd && values_.copies != 0) nodes_.copies = values_.copies;
    KV_RETURN_IF_ERROR(nodes_.Prepare(ModelSettings()));
    KV_ASSIGN_OR_RETURN(values_.nodes, nodes_.RemoteMembers());
    values_.key = nodes_.key;
    return OkStatus();
  }

  StoreOpener nodes_{StoreFlags()};
  StoreLoginFlags door_;
  NodeValues::Options values_;
  std::string listen_ = "127.0.0.1:6379";
  MetricsPort metrics_port_;
  bool is_open_ = false;
  bool log_json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeGatewayCommand() { return std::make_unique<GatewayCommand>(); }

}  // namespace kvasir
