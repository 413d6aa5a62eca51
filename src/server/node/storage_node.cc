#include "server/node/storage_node.h"

#include <unistd.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/json.h"
#include "base/prometheus_text.h"
#include "base/standard_streams.h"
#include "cluster/derived_weight.h"
#include "cluster/saved_map.h"
#include "gateway/gateway.h"
#include "http/server.h"
#include "io/file_limit.h"
#include "io/log.h"
#include "server/earlier_folders.h"
#include "server/flags/option_values.h"
#include "server/store_flags.h"
#include "store/repair/mover_thread.h"

namespace kvasir {
namespace {

constexpr uint64_t kLeastMemory = uint64_t{16} << 20;
constexpr TimeUs kCatchUpPatienceUs = 5'000'000;

uint64_t ConnectionsOver(const NodeNumbers& numbers, const char* transport) {
  const auto found = numbers.transports.find(transport);
  return found == numbers.transports.end() ? 0 : found->second;
}

std::string TransportsOf(const NodeDoor& door) {
  const std::string tcp = door.tls.get().has_value() ? "TCP with TLS" : "TCP";
  return door.rdma == nullptr ? tcp : fmt::format("RDMA ({}) or {}", door.rdma->devices(), tcp);
}

// All numbers of a node as Prometheus text.
std::string NodeMetrics(const NodeServer& server, const MoverNumbers& moves, const NodeDoor& door,
                        bool has_disk) {
  const NodeNumbers now = server.numbers();
  PrometheusText text;
  AppendLogMetrics("kvasir_node", &text);
  text.Gauge("kvasir_node_connections", "Connected engines", now.connections);
  text.Begin("kvasir_node_transport_connections", MetricType::kGauge,
             "Connected engines, by transport");
  for (const char* transport : {"tcp", "tls", "rdma"}) {
    text.Sample(ConnectionsOver(now, transport), {{"transport", transport}});
  }
  text.Counter("kvasir_node_refused_logins_total", "Logins with a wrong password",
               now.refused_logins);
  if (const std::optional<TlsContext> tls = door.tls.get()) {
    text.Gauge("kvasir_node_certificate_expiry_timestamp_seconds",
               "When the node's certificate expires, in Unix time", tls->expires_at());
  }
  text.Counter("kvasir_node_missed_copies_total",
               "Copies that were not made, as the engines have told this node", now.missed_copies);
  text.Counter("kvasir_node_closed_connections_total",
               "Connections closed because the engine broke a rule or did not read",
               now.closed_connections);
  text.Gauge("kvasir_node_memory_blocks", "Blocks in memory", now.blocks);
  text.Gauge("kvasir_node_memory_bytes", "Bytes of blocks in memory", now.bytes);
  text.Gauge("kvasir_node_memory_limit_bytes", "Memory for blocks", now.limit_bytes);
  text.Counter("kvasir_node_memory_evicted_blocks_total", "Blocks evicted from memory",
               now.evicted_blocks);
  text.Counter("kvasir_node_sent_blocks_total", "Blocks sent to engines", now.sent_blocks);
  text.Counter("kvasir_node_sent_bytes_total", "Bytes of blocks sent to engines", now.sent_bytes);
  text.Counter("kvasir_node_missing_blocks_total", "Blocks that engines asked for and did not get",
               now.missing_blocks);
  text.Counter("kvasir_node_stored_blocks_total", "Blocks taken from engines", now.stored_blocks);
  text.Counter("kvasir_node_stored_bytes_total", "Bytes of blocks taken from engines",
               now.stored_bytes);
  text.Counter("kvasir_node_repaired_blocks_total",
               "Blocks taken that another node had and this one lacked", now.repaired_blocks);
  text.Counter("kvasir_node_refused_blocks_total",
               "Blocks not taken, because they were damaged or there was no memory",
               now.refused_blocks);
  text.Gauge("kvasir_node_underreplicated_blocks",
             "Blocks that lack a copy; one of their holders counts them", moves.blocks.lacking);
  text.Counter("kvasir_node_moved_bytes_total", "Bytes copied to other nodes", moves.sent_bytes);
  if (!has_disk) return text.Take();
  text.Gauge("kvasir_node_disk_blocks", "Blocks on the disk", now.disk.blocks);
  text.Gauge("kvasir_node_disk_bytes", "Bytes of blocks on the disk", now.disk.bytes);
  text.Gauge("kvasir_node_disk_limit_bytes", "Largest size on the disk", now.disk.limit_bytes);
  text.Counter("kvasir_node_disk_loaded_blocks_total", "Blocks read from the disk",
               now.disk.loaded_blocks);
  text.Counter("kvasir_node_disk_written_bytes_total", "Bytes written to the disk",
               now.disk.written_bytes);
  text.Counter("kvasir_node_disk_damaged_blocks_total", "Corrupt blocks on the disk",
               now.disk.damaged_blocks);
  text.Counter("kvasir_node_disk_dropped_blocks_total",
               "Blocks that were kept in memory only, because the disk was too slow or failed",
               now.disk.dropped_blocks + now.not_written_blocks);
  text.Counter("kvasir_node_disk_evicted_blocks_total", "Blocks evicted from the disk",
               now.disk.evicted_blocks);
  text.Counter("kvasir_node_disk_refused_changes_total",
               "Values, deletions and clears that the disk could not record", now.refused_changes);
  text.Gauge("kvasir_node_disk_up", "1 if the disk works", server.problem().empty() ? 1 : 0);
  return text.Take();
}

// The same numbers for `kvasir cluster status`.
NodeReport ReportOf(const NodeNumbers& now, const MoverNumbers& moves) {
  NodeReport report;
  report.memory_blocks = now.blocks;
  report.memory_bytes = now.bytes;
  report.memory_limit_bytes = now.limit_bytes;
  report.disk_blocks = now.disk.blocks;
  report.disk_bytes = now.disk.bytes;
  report.disk_limit_bytes = now.disk.limit_bytes;
  report.sent_blocks = now.sent_blocks;
  report.sent_bytes = now.sent_bytes;
  report.disk_loaded_blocks = now.disk.loaded_blocks;
  report.missing_blocks = now.missing_blocks;
  report.stored_blocks = now.stored_blocks;
  report.stored_bytes = now.stored_bytes;
  report.repaired_blocks = now.repaired_blocks;
  report.missed_copies = now.missed_copies;
  report.tcp_connections = ConnectionsOver(now, "tcp");
  report.tls_connections = ConnectionsOver(now, "tls");
  report.rdma_connections = ConnectionsOver(now, "rdma");
  report.settled_epoch = moves.settled_epoch;
  report.lacking_blocks = moves.blocks.lacking;
  report.stranded_blocks = moves.blocks.stranded;
  report.unvisited_blocks = moves.unvisited_blocks;
  report.moved_bytes = moves.sent_bytes;
  report.move_problem = moves.problem;
  return report;
}

StatusOr<NodeServer::Options> NodeOptions(const NodeConfig& config) {
  NodeServer::Options options;
  const std::optional<ServerAddress> address = ParseServerAddress(config.listen, kNodePort);
  if (!address.has_value()) {
    return InvalidArgument("--listen {}: write HOST:PORT, such as 0.0.0.0:{}", config.listen,
                           kNodePort);
  }
  options.listen = *address;
  options.log = LogLine;
  options.in_cluster = config.etcd.url.has_value();
  if (config.zone.has_value() && !options.in_cluster)
    return InvalidArgument("--zone needs --etcd; a fixed list of nodes has no zones");
  KV_ASSIGN_OR_RETURN(options.memory_bytes, ParseByteSize(config.memory));
  const uint64_t all = static_cast<uint64_t>(::sysconf(_SC_PHYS_PAGES)) *
                       static_cast<uint64_t>(::sysconf(_SC_PAGESIZE));
  if (options.memory_bytes < kLeastMemory || options.memory_bytes > all) {
    return InvalidArgument("--memory {}: must be from {} to the memory of this machine, {}",
                           config.memory, ShownBytes(kLeastMemory), ShownBytes(all));
  }
  options.evict_by_uses = config.eviction == "lfu";
  std::string directory;
  if (config.disk.has_value()) {
    KV_ASSIGN_OR_RETURN(const DiskStore::Options disk, ParseDirectory("--disk", *config.disk));
    // Without its tombstones, it could serve what was erased. The other nodes stand in meanwhile.
    if (FolderDisk::Probe(disk.directory).hangs()) FolderDisk::WaitFor(disk.directory);
    // In the empty mount point, the node would confirm erasures that its disk never sees.
    if (const FolderDisk place = FolderDisk::AtStart(disk.directory); place.is_absent())
      return Internal("--disk {}", place.advice());
    directory = disk.directory;
  }
  KV_RETURN_IF_ERROR(CheckNodeFolders(directory, options.listen.port));
  KV_ASSIGN_OR_RETURN(options.door, config.login.Door());
  options.door.max_connections = config.max_connections;
  return options;
}

StatusOr<std::unique_ptr<DiskStore>> OpenNodeDisk(const NodeConfig& config) {
  KV_ASSIGN_OR_RETURN(DiskStore::Options options, ParseDirectory("--disk", *config.disk));
  options.evict_by_uses = config.eviction == "lfu";
  options.writes_a_day = config.writes_a_day;
  options.log = LogLine;
  StatusOr<std::unique_ptr<DiskStore>> disk =
      DiskStore::Open(std::move(options), BlockCodec::ForNode());
  if (!disk.ok()) return WithPrefix(disk.status(), "--disk");
  return disk;
}

// nullopt: the node was stopped while it measured its disk.
std::optional<ClusterSeat::Share> ShareOf(const NodeConfig& config, const NodeServer& node,
                                          const std::function<bool()>& wait_for_stop) {
  ClusterSeat::Share share = {config.weight.value_or(1), 0, config.zone};
  if (config.weight.has_value() && !config.etcd.url.has_value())
    LogLine("warning: --weight has no effect without --etcd");
  if (config.weight.has_value() || !config.etcd.url.has_value()) return share;
  const DiskStore* const disk = node.disk();
  uint64_t disk_bytes = disk == nullptr ? 0 : disk->max_bytes();
  if (disk != nullptr && disk_bytes == 0) disk_bytes = ReadFirstQuota(disk->address());
  if (disk != nullptr && disk_bytes == 0) {
    // The default quota depends on the size of the blocks that are there.
    while (!disk->was_read()) {
      if (wait_for_stop()) return std::nullopt;
    }
    disk_bytes = disk->numbers().limit_bytes;
    if (const Status saved = SaveFirstQuota(disk->address(), disk_bytes); !saved.ok())
      LogLine(
          fmt::format("warning: a restart may change this node's weight: {}", MessageOf(saved)));
  }
  share.derived_weight = DerivedWeight(std::max(node.numbers().limit_bytes, disk_bytes));
  return share;
}

StatusOr<std::unique_ptr<Gateway>> OpenGateway(const NodeConfig& config,
                                               const NodeServer::Options& options,
                                               NodeServer& node) {
  if (config.redis_port == 0) return nullptr;
  if (options.in_cluster)
    return InvalidArgument("--redis-port is for a single node; use `kvasir gateway`");
  auto listener = Listener::Open({options.listen.host, static_cast<uint16_t>(config.redis_port)});
  if (!listener.ok()) return WithPrefix(listener.status(), "--redis-port");
  return Gateway::Open(*std::move(listener), options.door, GatewayInside(node));
}

// nullptr: there is no --metrics-port.
StatusOr<std::unique_ptr<HttpServer>> ServeMetrics(const NodeConfig& config,
                                                   const NodeServer::Options& options,
                                                   const FileWatch& files, const NodeServer& node,
                                                   Gateway* gateway,
                                                   const Replaceable<MoverNumbers>& moves) {
  std::vector<HttpRoute> routes;
  routes.push_back(
      {"GET", "/health", [&node](std::shared_ptr<HttpExchange> exchange) {
         // With a disk that fails, the node still keeps KV in memory.
         const std::string problem = node.problem();
         const Json json = {{"status", "ok"}, {"disk", problem.empty() ? "ok" : problem}};
         exchange->Reply(200, "application/json", DumpJson(json));
       }});
  const auto source = [&node, &options, gateway, &moves, &config](const auto& done) {
    done(NodeMetrics(node, moves.get(), options.door, config.disk.has_value()) +
         (gateway == nullptr ? "" : gateway->Metrics()));
  };
  return config.metrics_port.Serve(options.listen.host, files, source, std::move(routes));
}

}  // namespace

Status RunStorageNode(const NodeConfig& config, FileWatch& files,
                      const std::function<bool()>& wait_for_stop) {
  Replaceable<MoverNumbers> moves;
  KV_ASSIGN_OR_RETURN(const NodeServer::Options node, NodeOptions(config));
  KV_ASSIGN_OR_RETURN(ControlLogin login, config.login.Control());
  KV_ASSIGN_OR_RETURN(const StoreAccess peers,
                      node.in_cluster ? config.login.PeerAccess() : StoreAccess());
  RaiseFileLimitToServe(config.max_connections);
  std::unique_ptr<DiskStore> disk;
  if (config.disk.has_value()) {
    KV_ASSIGN_OR_RETURN(disk, OpenNodeDisk(config));
  }
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<NodeServer> server,
                      NodeServer::Open(node, std::move(disk)));
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<Gateway> gateway, OpenGateway(config, node, *server));
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> metrics,
                      ServeMetrics(config, node, files, *server, gateway.get(), moves));
  // Without a disk, a restart forgets the tombstones of blocks, so the node is never known to be current.
  SavedMap saved(server->disk() == nullptr ? "" : server->disk()->files().directory());
  const auto announce = [&] {
    Announce(fmt::format("kvasir {}: keeping KV at node://{} ({} of memory, {}{}), over {}",
                         KVASIR_VERSION, node.listen.Text(), ShownBytes(node.memory_bytes),
                         config.eviction, config.disk.has_value() ? ", disk " + *config.disk : "",
                         TransportsOf(node.door)));
  };
  // A node that returns to its cluster is ready once it has caught up, which is usually at once.
  bool is_announced = !node.in_cluster || saved.map().epoch == 0;
  if (is_announced) announce();
  const std::optional<ClusterSeat::Share> share = ShareOf(config, *server, wait_for_stop);
  if (!share.has_value()) return OkStatus();
  const TimeUs announce_by = SteadyClock().Now() + kCatchUpPatienceUs;
  KV_ASSIGN_OR_RETURN(
      const std::unique_ptr<ClusterSeat> seat,
      config.etcd.TakeSeat(node.listen.host, server->port(), *share, login, saved.map()));
  config.login.WatchNode(files, &login, seat.get());
  config.etcd.Watch(files);
  std::optional<MoverThread> mover;
  if (seat != nullptr)
    mover.emplace(Mover::Options{seat->address(), peers, LogLine, saved.map().epoch}, *server);
  do {
    if (mover.has_value()) {
      const StoreMap map = seat->map();
      mover->Follow(map.epoch != 0 ? map : saved.map());
      moves.Set(mover->numbers());
      if (moves.get().last_current_epoch == map.epoch) saved.Save(map);
      seat->Update(ReportOf(server->numbers(), moves.get()));
    }
    if (!is_announced) {
      server->WithBlocks(
          [&](NodeBlocks& own) { is_announced = own.standing().withholds_before == 0; });
      is_announced |= SteadyClock().Now() >= announce_by;
      if (is_announced) announce();
    }
    files.Poll();
  } while (!wait_for_stop());
  if (metrics != nullptr) metrics->Stop();
  return OkStatus();
}

}  // namespace kvasir
