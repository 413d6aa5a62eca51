// kvasir bench placement: how evenly blocks are spread over several stores, and how many of them get
// another owner when a store is added.
#include "store/placement.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/json.h"
#include "base/rng.h"
#include "cli/command.h"
#include "cli/output.h"
#include "server/flags/option_values.h"

namespace kvasir {
namespace {

struct PlacementFigures {
  std::string partitioner;
  uint32_t stores = 0;
  double fullest = 0;  // Runs of the fullest store, relative to the mean.
  double moved = 0;    // Share of the runs that get another owner if a store is added.
};

std::vector<StoreMap::Node> NodesOf(uint32_t count) {
  std::vector<StoreMap::Node> nodes;
  for (uint32_t i = 0; i < count; ++i)
    nodes.push_back({fmt::format("redis://10.0.0.{}:6379", i + 1)});
  return nodes;
}

PlacementFigures Examine(Partitioner partitioner, uint32_t stores, uint32_t runs) {
  const Placement now(partitioner, NodesOf(stores));
  const Placement then(partitioner, NodesOf(stores + 1));
  std::vector<uint32_t> load(stores);
  uint32_t moved = 0;
  BlockHash run;
  for (uint32_t i = 0; i < runs; ++i) {
    const TokenId token{static_cast<int32_t>(i)};
    run = ChildHash(run, std::span(&token, 1));
    const uint32_t owner = now.Owners(run, 1)[0];
    ++load[owner];
    moved += then.Owners(run, 1)[0] != owner;
  }
  const double mean = static_cast<double>(runs) / stores;
  return {std::string(PartitionerName(partitioner)), stores,
          *std::max_element(load.begin(), load.end()) / mean, static_cast<double>(moved) / runs};
}

class BenchPlacementCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"bench", "placement"}; }
  std::string description() const override {
    return "Show how --placement spreads blocks, and what moves when a store is added";
  }

  void Register(Options& options) override {
    options.Add("--stores", &stores_, "Numbers of stores")
        .Type("LIST")
        .Check(ParseProblem<ParseCounts>)
        .ShowDefault();
    options.Add("--runs", &runs_, "Runs of 16 blocks to place")
        .Type("N")
        .Range(1, 100'000'000)
        .ShowDefault();
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const std::vector<uint32_t> counts, ParseCounts(stores_));
    Json rows = Json::array();
    if (!json_)
      PrintOut("{:<12}{:>8}{:>16}{:>16}\n", "placement", "stores", "fullest store", "moved");
    for (const Partitioner partitioner : kAllPartitioners) {
      for (const uint32_t count : counts) {
        if (count > 10'000)
          return InvalidArgument("--stores: {} are too many; at most 10000", count);
        const PlacementFigures figures = Examine(partitioner, count, runs_);
        rows.push_back({{"placement", figures.partitioner},
                        {"stores", figures.stores},
                        {"fullest", figures.fullest},
                        {"moved", figures.moved}});
        if (json_) continue;
        PrintOut("{:<12}{:>8}{:>11.2f} mean{:>14.1f} %\n", figures.partitioner, figures.stores,
                 figures.fullest, 100 * figures.moved);
      }
    }
    if (json_) PrintOut("{}\n", DumpJson({{"runs", runs_}, {"rows", rows}}, 1));
    return kExitOk;
  }

 private:
  std::string stores_ = "3,8,16,64";
  uint32_t runs_ = 100'000;
  bool json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeBenchPlacementCommand() {
  return std::make_unique<BenchPlacementCommand>();
}

}  // namespace kvasir
