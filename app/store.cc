// kvasir store: a storage node, which keeps KV for engines on other machines.
#include <memory>
#include <string>
#include <vector>

#include "base/byte_size.h"
#include "cli/command.h"
#include "cli/network_options.h"
#include "cluster/cluster_map.h"
#include "io/log.h"
#include "io/signals.h"
#include "server/flags/listen_access.h"
#include "server/flags/option_values.h"
#include "server/node/storage_node.h"

namespace kvasir {
namespace {

std::string EvictionProblem(const std::string& text) {
  return text == "lru" || text == "lfu" ? std::string() : "must be lru or lfu, is " + text;
}

std::string ZoneProblem(const std::string& text) {
  return IsZoneName(text) ? ""
                          : "must be a name such as rack-1: up to 255 ASCII characters, without "
                            "spaces, quotes and backslashes";
}

class StoreCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"store"}; }
  std::string description() const override {
    return "Run a storage node that keeps KV for servers on other machines (kvasir serve "
           "--kv-remote node://HOST:PORT)";
  }
  std::vector<std::string> usual_options() const override {
    return {"--listen", "--memory", "--disk", "--store-password-file"};
  }

  void Register(Options& options) override {
    options.Add("--listen", &config_.listen, "Address for the servers that share KV")
        .Type("HOST:PORT")
        .ShowDefault();
    options.Add("--memory", &config_.memory, "Memory for KV")
        .Type("SIZE")
        .Check(ParseProblem<ParseByteSize>)
        .ShowDefault();
    options
        .Add("--disk", &config_.disk,
             "Also save KV in this directory, up to SIZE (default: a quarter of the free space)")
        .Type("DIR[,SIZE]");
    options
        .Add("--eviction", &config_.eviction,
             "Eviction policy of memory and disk: lru (least recently used) or lfu (least "
             "frequently used)")
        .Type("lru|lfu")
        .Check(EvictionProblem)
        .ShowDefault();
    options
        .Add("--disk-writes-per-day", &config_.writes_a_day,
             "Daily cap, in sizes of --disk; 0: none")
        .Type("N")
        .Range(0, 10'000)
        .ShowDefault();
    options.Add("--redis-port", &config_.redis_port, "Also serve Redis clients on this port")
        .Type("N")
        .Range(1, 65535);
    AddMetricsPort(options, config_.metrics_port);
    options.AddFlag("--log-json", &log_json_, "Write the log as JSON");
    options
        .Add("--max-connections", &config_.max_connections, "Maximum servers connected at a time")
        .Type("N")
        .Range(1, 100'000)
        .ShowDefault();
    AddNodeLogin(options, config_.login, "Access");
    AddOpenFlag(options, &is_open_).Group("Access");
    AddRdma(options, config_.login, "Access");
    const char* group = "Cluster";
    AddNodeEtcdOptions(options, config_.etcd, group);
    options
        .Add("--weight", &config_.weight,
             "Share of the KV that this node gets, relative to the others (default: by its "
             "capacity, or 1 if another node has a --weight)")
        .Type("N")
        .Range(1, 10'000)
        .Group(group);
    options
        .Add("--zone", &config_.zone,
             "Failure domain, such as a rack; copies go to different zones (default: the "
             "advertised host)")
        .Type("NAME")
        .Check(ZoneProblem)
        .Group(group);
  }

  StatusOr<int> Run() override {
    // RunStorageNode refuses a malformed address.
    if (const auto address = ParseServerAddress(config_.listen, kNodePort)) {
      KV_RETURN_IF_ERROR(CheckListenAccess(ListenerKind::kNode, address->host,
                                           config_.login.has_password(), is_open_));
    }
    FileWatch files;
    BlockSignals();
    KV_RETURN_IF_ERROR(
        RunStorageNode(config_, files, [] { return SignalWithin(FileWatch::kTurn); }));
    return kExitOk;
  }

 private:
  NodeConfig config_;
  bool is_open_ = false;
  bool log_json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeStoreCommand() { return std::make_unique<StoreCommand>(); }

}  // namespace kvasir
