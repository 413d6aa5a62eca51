// kvasir cluster status, drain: the storage nodes that share KV through etcd.
#include <algorithm>
#include <chrono>
#include <map>
#include <nlohmann/json.hpp>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/counted.h"
#include "base/json.h"
#include "cli/command.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "cluster/cluster_map.h"
#include "cluster/control.h"
#include "cluster/etcd_client.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kDrainPoll{100};
constexpr std::chrono::seconds kDrainLimit{15};
constexpr int kPollsPerLine = 10;

// All that is known of a node, from the map, its entry in etcd and its control port.
struct NodeStatus {
  ClusterNode node;
  bool in_map = false;
  bool announced = false;
  std::optional<NodeReport> report;
  bool moving = false;  // It has not finished copying for the current map.

  const char* state() const {
    if (!announced) return "gone";
    if (node.draining) return in_map || moving ? "leaving" : "drained";
    return in_map ? "in use" : "joining";
  }
  // With a disk, the blocks in memory are on the disk too.
  uint64_t blocks() const {
    return report.has_value() ? std::max(report->memory_blocks, report->disk_blocks) : 0;
  }
  uint64_t bytes() const {
    return report.has_value() ? std::max(report->memory_bytes, report->disk_bytes) : 0;
  }
};

StatusOr<ClusterState> ReadCluster(EtcdClient* client) {
  KV_ASSIGN_OR_RETURN(EtcdClient::Range range, client->Read(std::string(kClusterPrefix)));
  EtcdEntries entries;
  for (EtcdEntry& entry : range.entries) entries[entry.key] = std::move(entry);
  return ReadClusterState(entries);
}

std::vector<NodeStatus> NodesOf(const ClusterState& state) {
  std::vector<NodeStatus> nodes;
  for (const ClusterNode& node : state.nodes) nodes.push_back({node, false, true, std::nullopt});
  if (!state.map.has_value()) return nodes;
  for (const StoreMap::Node& mapped : state.map->nodes) {
    const auto known = std::find_if(nodes.begin(), nodes.end(), [&](const NodeStatus& node) {
      return node.node.address == mapped.address;
    });
    if (known != nodes.end()) {
      known->in_map = true;
      known->node.weight = mapped.weight_in_force();
    } else {
      nodes.push_back({{mapped.address, mapped.weight_in_force(), "", false, 0, mapped.zone},
                       true,
                       false,
                       std::nullopt});
    }
  }
  return nodes;
}

std::string ShownPercent(uint64_t part, uint64_t whole) {
  return whole == 0 ? "-" : fmt::format("{:.0f} %", 100.0 * part / whole);
}

std::string ShownTime(uint64_t seconds) {
  if (seconds < 120) return fmt::format("{} s", seconds);
  if (seconds < 7200) return fmt::format("{} min", seconds / 60);
  return seconds < 172800 ? fmt::format("{} h", seconds / 3600)
                          : fmt::format("{} days", seconds / 86400);
}

// How the blocks of the connected servers travel, such as "rdma" or "tcp,rdma".
std::string TransportsInUse(const NodeReport& report) {
  std::string names;
  for (const auto& [name, count] :
       {std::pair("tcp", report.tcp_connections), std::pair("tls", report.tls_connections),
        std::pair("rdma", report.rdma_connections)}) {
    if (count > 0) names += fmt::format("{}{}", names.empty() ? "" : ",", name);
  }
  return names.empty() ? "-" : names;
}

// For what any one node counts, so that only the sum has a meaning.
uint64_t SumOverNodes(const std::vector<NodeStatus>& nodes, uint64_t NodeReport::*field) {
  uint64_t sum = 0;
  for (const NodeStatus& node : nodes) sum += node.report.value_or(NodeReport()).*field;
  return sum;
}

// Says so if one zone is far larger than the room that the others have for its further copies.
std::optional<std::string> ImbalanceWarning(const ClusterState& state) {
  const uint32_t copies = state.map.has_value() ? state.map->copies : 1;
  const bool is_derived = std::ranges::count(state.nodes, 0U, &ClusterNode::derived_weight) == 0;
  std::map<std::string, uint64_t> zones, nodes;
  uint64_t total = 0;
  for (const ClusterNode& node : state.nodes) {
    if (node.draining) continue;
    const uint64_t weight = is_derived ? node.derived_weight : node.weight;
    zones["the zone " + node.zone] += weight;
    nodes[node.address] = weight;
    total += weight;
  }
  if (nodes.size() < copies) return std::nullopt;
  for (const auto& [name, weight] : zones.size() < copies ? nodes : zones) {
    if (2 * weight * (copies - 1) <= 3 * (total - weight)) continue;
    return fmt::format(
        "The other nodes are too small for the copies of {}, which has {} of the capacity. Once "
        "they are full, they evict replicas, which are not reported as under-replicated; add "
        "capacity there, or change --zone.",
        name, ShownPercent(weight, total));
  }
  return std::nullopt;
}

bool IsHalfFull(const NodeStatus& node) {
  return node.report.has_value() && 2 * node.bytes() > std::max(node.report->memory_limit_bytes,
                                                                node.report->disk_limit_bytes);
}

// Why the placement does not follow the nodes' capacities or zones.
std::vector<std::string> PlacementWarnings(const ClusterState& state,
                                           const std::vector<NodeStatus>& nodes) {
  size_t derived_count = 0;
  std::set<std::string> zones;
  for (const ClusterNode& node : state.nodes) {
    derived_count += node.derived_weight != 0 ? 1U : 0U;
    if (!node.draining) zones.insert(node.zone);
  }
  std::vector<std::string> warnings;
  if (derived_count > 0 && derived_count < state.nodes.size()) {
    warnings.emplace_back(
        "Only some nodes have a --weight, so the others count as 1; give it to all or none.");
  }
  if (state.map.has_value() && !zones.empty() &&
      zones.size() < std::min<size_t>(state.map->copies, state.map->nodes.size())) {
    warnings.emplace_back(
        "There are fewer zones than copies, so some copies share a zone; see --zone.");
  }
  const std::optional<std::string> imbalance = ImbalanceWarning(state);
  if (imbalance.has_value() && std::ranges::any_of(nodes, IsHalfFull))
    warnings.push_back(*imbalance);
  return warnings;
}

void PrintStatus(const ClusterState& state, const std::vector<NodeStatus>& nodes) {
  if (state.map.has_value()) {
    PrintOut("map {}: {}, placement {}, copies {}\n\n", state.map->epoch,
             Counted(state.map->nodes.size(), "node"), PartitionerName(state.map->partitioner),
             state.map->copies);
  }
  uint64_t all_blocks = 0;
  uint64_t all_bytes = 0;
  for (const NodeStatus& node : nodes) {
    all_blocks += node.blocks();
    all_bytes += node.bytes();
  }
  TableRows rows = {{"node", "state", "blocks", "", "size", "", "memory full", "disk full",
                     "hits in memory", "on disk", "misses", "repairs", "uptime", "transport",
                     "weight", "zone"}};
  for (const NodeStatus& node : nodes) {
    std::vector<std::string> row = {node.node.address, node.state()};
    if (node.report.has_value()) {
      const NodeReport& report = *node.report;
      const uint64_t from_disk = std::min(report.disk_loaded_blocks, report.sent_blocks);
      row.insert(
          row.end(),
          {fmt::format("{}", node.blocks()), ShownPercent(node.blocks(), all_blocks),
           ShownBytes(node.bytes()), ShownPercent(node.bytes(), all_bytes),
           ShownPercent(report.memory_bytes, report.memory_limit_bytes),
           ShownPercent(report.disk_bytes, report.disk_limit_bytes),
           fmt::format("{}", report.sent_blocks - from_disk), fmt::format("{}", from_disk),
           fmt::format("{}", report.missing_blocks), fmt::format("{}", report.repaired_blocks),
           ShownTime(report.uptime_seconds), TransportsInUse(report)});
    } else {
      row.resize(rows[0].size() - 2, "-");
    }
    row.push_back(std::to_string(node.node.weight));
    row.push_back(node.node.zone.empty() ? "-" : node.node.zone);
    rows.push_back(std::move(row));
  }
  PrintColumns(rows, /*first_number_column=*/2);
  PrintOut("\nThe shares beside blocks and size are those of the whole cluster.\n");
  const bool has_all = std::all_of(nodes.begin(), nodes.end(),
                                   [](const NodeStatus& node) { return node.report.has_value(); });
  PrintOut("Copies that were not made: {}{}\n", SumOverNodes(nodes, &NodeReport::missed_copies),
           has_all ? "" : " or more, since not all nodes have answered");
  PrintOut("Lacking a copy: {}\n",
           Counted(SumOverNodes(nodes, &NodeReport::lacking_blocks), "block"));
  if (std::ranges::any_of(nodes, &NodeStatus::moving))
    PrintOut("The nodes are still checking or making copies; stop only drained ones.\n");
  for (const NodeStatus& node : nodes) {
    if (!node.report.has_value() || node.report->move_problem.empty()) continue;
    PrintOut("{} waits for {}\n", node.node.address, node.report->move_problem);
  }
  if (state.map.has_value() && state.map->nodes.size() < state.map->copies) {
    PrintOut("The map has fewer nodes than copies; start another node.\n");
  }
  for (const std::string& warning : PlacementWarnings(state, nodes)) PrintOut("{}\n", warning);
}

std::string StatusJson(const ClusterState& state, const std::vector<NodeStatus>& nodes) {
  Json json = {{"epoch", nullptr}, {"placement", nullptr}, {"copies", nullptr}};
  if (state.map.has_value()) {
    json = {{"epoch", state.map->epoch},
            {"placement", PartitionerName(state.map->partitioner)},
            {"copies", state.map->copies}};
  }
  json["missed_copies"] = SumOverNodes(nodes, &NodeReport::missed_copies);
  json["underreplicated_blocks"] = SumOverNodes(nodes, &NodeReport::lacking_blocks);
  json["moving"] = std::ranges::any_of(nodes, &NodeStatus::moving);
  json["warnings"] = PlacementWarnings(state, nodes);
  json["nodes"] = Json::array();
  for (const NodeStatus& node : nodes) {
    Json item = {{"address", node.node.address},
                 {"state", node.state()},
                 {"weight", node.node.weight},
                 {"zone", node.node.zone.empty() ? Json() : Json(node.node.zone)},
                 {"numbers", nullptr}};
    if (node.report.has_value()) {
      const NodeReport& report = *node.report;
      item["numbers"] = {{"uptime_seconds", report.uptime_seconds},
                         {"memory_blocks", report.memory_blocks},
                         {"memory_bytes", report.memory_bytes},
                         {"memory_limit_bytes", report.memory_limit_bytes},
                         {"disk_blocks", report.disk_blocks},
                         {"disk_bytes", report.disk_bytes},
                         {"disk_limit_bytes", report.disk_limit_bytes},
                         {"sent_blocks", report.sent_blocks},
                         {"sent_bytes", report.sent_bytes},
                         {"disk_loaded_blocks", report.disk_loaded_blocks},
                         {"missing_blocks", report.missing_blocks},
                         {"stored_blocks", report.stored_blocks},
                         {"stored_bytes", report.stored_bytes},
                         {"repaired_blocks", report.repaired_blocks},
                         {"missed_copies", report.missed_copies},
                         {"moved_bytes", report.moved_bytes},
                         {"connections",
                          {{"tcp", report.tcp_connections},
                           {"tls", report.tls_connections},
                           {"rdma", report.rdma_connections}}}};
    }
    json["nodes"].push_back(std::move(item));
  }
  return DumpJson(json) + "\n";
}

class ClusterCommand : public Command {
 public:
  void Register(Options& options) override {
    AddEtcdOptions(options, etcd_, "etcd");
    AddClientLogin(options, login_, "Storage nodes");
  }

 protected:
  StatusOr<std::unique_ptr<EtcdClient>> Connect() const {
    if (!etcd_.url.has_value()) return InvalidArgument("say where etcd is: --etcd etcd://HOST");
    KV_ASSIGN_OR_RETURN(EtcdAccess access, etcd_.Access(*etcd_.url, "--etcd"));
    return std::make_unique<EtcdClient>(std::move(access));
  }

  StatusOr<ControlLogin> Login() const { return login_.Control(); }

 private:
  EtcdFlags etcd_;
  StoreLoginFlags login_;
};

class ClusterStatusCommand : public ClusterCommand {
 public:
  std::vector<std::string> path() const override { return {"cluster", "status"}; }
  std::string description() const override {
    return "Show the storage nodes, what they hold and how much of it was used";
  }

  void Register(Options& options) override {
    ClusterCommand::Register(options);
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const ControlLogin login, Login());
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<EtcdClient> client, Connect());
    KV_ASSIGN_OR_RETURN(const ClusterState state, ReadCluster(client.get()));
    std::vector<NodeStatus> nodes = NodesOf(state);
    for (NodeStatus& node : nodes) {
      node.moving = !node.announced;  // The map is about to change.
      if (node.node.control.empty()) continue;
      StatusOr<NodeReport> report = FetchNodeReport(node.node.control, login);
      if (report.ok()) {
        node.report = *report;
        node.moving = state.map.has_value() && report->settled_epoch < state.map->epoch;
      } else {
        node.moving = node.in_map;  // If it has died, the others do not know yet what they lack.
        LogLine(fmt::format("{}: {}", node.node.address, MessageOf(report.status())));
      }
    }
    if (json_) {
      PrintOut("{}", StatusJson(state, nodes));
    } else if (nodes.empty()) {
      PrintOut("no storage node has registered; start one with kvasir store --etcd URL\n");
    } else {
      PrintStatus(state, nodes);
    }
    return kExitOk;
  }

 private:
  bool json_ = false;
};

class ClusterDrainCommand : public ClusterCommand {
 public:
  std::vector<std::string> path() const override { return {"cluster", "drain"}; }
  std::string description() const override {
    return "Move a storage node's data to the others, so that it can be stopped";
  }

  void Register(Options& options) override {
    options.Add("NODE", &name_, "Its address, as `kvasir cluster status` shows it")
        .Required()
        .CommandLineOnly();
    options.AddFlag("--wait", &wait_, "Show the progress, and end when the node may be stopped");
    ClusterCommand::Register(options);
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const ControlLogin login, Login());
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<EtcdClient> client, Connect());
    KV_ASSIGN_OR_RETURN(ClusterState state, ReadCluster(client.get()));
    KV_ASSIGN_OR_RETURN(const ClusterNode node, Find(state));
    // A node that has just died is still listed. If this one does not answer either, the login is wrong.
    const bool answers = !node.control.empty() && FetchNodeReport(node.control, login).ok();
    const bool is_last = std::ranges::none_of(state.nodes, [&](const ClusterNode& other) {
      return !other.draining && other.address != node.address &&
             (!answers || other.control.empty() || FetchNodeReport(other.control, login).ok());
    });
    if (is_last) {
      return InvalidArgument("{} is the last node; start another one before it is drained",
                             node.address);
    }
    const Status asked = RequestDrain(node.control, login);
    if (!asked.ok()) return WithPrefix(asked, node.address);
    const auto give_up_at = std::chrono::steady_clock::now() + kDrainLimit;
    while (IsInMap(state, node.address)) {
      if (std::chrono::steady_clock::now() > give_up_at) {
        return Internal(
            "{} drains, but is still in the map; if no other node is in use, start one (see kvasir "
            "cluster status)",
            node.address);
      }
      std::this_thread::sleep_for(kDrainPoll);
      KV_ASSIGN_OR_RETURN(state, ReadCluster(client.get()));
    }
    KV_ASSIGN_OR_RETURN(const NodeReport report, FetchNodeReport(node.control, login));
    PrintOut("{} is out of the map and gets no new KV.\n", node.address);
    if (const auto warning = ImbalanceWarning(state)) LogLine("warning: " + *warning);
    if (wait_) {
      KV_RETURN_IF_ERROR(
          WaitForHandover(node, login, state.map.value_or(StoreMap()).epoch, report));
    } else {
      PrintOut(
          "It hands its data to the other nodes. Stop it when this command ends with --wait.\n");
    }
    return kExitOk;
  }

 private:
  // Asks only the node, so that an outage of etcd does not matter.
  static Status WaitForHandover(const ClusterNode& node, const ControlLogin& login, uint64_t epoch,
                                NodeReport report) {
    const uint64_t moved_before = report.moved_bytes;
    std::string shown;
    auto heard_at = std::chrono::steady_clock::now();
    for (int turn = 0; report.settled_epoch < epoch; ++turn) {
      std::this_thread::sleep_for(kDrainPoll);
      const StatusOr<NodeReport> next = FetchNodeReport(node.control, login);
      if (!next.ok() && std::chrono::steady_clock::now() < heard_at + kDrainLimit) continue;
      if (!next.ok() || !next->draining) {
        return Internal(
            "{} has stopped before it handed everything over; drain it again when it runs",
            node.address);
      }
      heard_at = std::chrono::steady_clock::now();
      report = *next;
      std::string line = ShownBytes(report.moved_bytes - moved_before) + " handed over";
      if (report.unvisited_blocks > 0)
        line += ", " + Counted(report.unvisited_blocks, "block") + " to check";
      if (!report.move_problem.empty()) line += "; waiting for " + report.move_problem;
      if (turn % kPollsPerLine == 0 && line != std::exchange(shown, line)) LogLine(line);
    }
    if (report.stranded_blocks > 0) {
      PrintOut("The other nodes have no room for the {} used least recently.\n",
               Counted(report.stranded_blocks, "block"));
    }
    LogLine(ShownBytes(report.moved_bytes - moved_before) + " handed over");
    PrintOut("{} is drained and may be stopped.\n", node.address);
    return OkStatus();
  }

  static bool IsInMap(const ClusterState& state, const std::string& address) {
    return state.map.has_value() &&
           std::any_of(state.map->nodes.begin(), state.map->nodes.end(),
                       [&](const StoreMap::Node& node) { return node.address == address; });
  }

  StatusOr<ClusterNode> Find(const ClusterState& state) const {
    std::string known;
    for (const ClusterNode& node : state.nodes) {
      if (node.address == name_ || node.address == "node://" + name_) return node;
      known += (known.empty() ? "" : ", ") + node.address;
    }
    return NotFound("no storage node {}; there {}", name_,
                    known.empty() ? "is none" : "are: " + known);
  }

  std::string name_;
  bool wait_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeClusterStatusCommand() {
  return std::make_unique<ClusterStatusCommand>();
}
std::unique_ptr<Command> MakeClusterDrainCommand() {
  return std::make_unique<ClusterDrainCommand>();
}

}  // namespace kvasir
