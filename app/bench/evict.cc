// kvasir bench evict: what each eviction policy would have saved on a trace of requests.
#include <algorithm>
#include <limits>
#include <nlohmann/json.hpp>
#include <optional>
#include <span>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "base/json.h"
#include "base/strings.h"
#include "bench/trace_file.h"
#include "cli/command.h"
#include "cli/output.h"
#include "io/terminal.h"
#include "io/text_file.h"
#include "kv/cache_replay.h"
#include "server/flags/option_values.h"

namespace kvasir {
namespace {

constexpr uint64_t kEndless = std::numeric_limits<uint64_t>::max();

// "5859,inf"
StatusOr<std::vector<uint64_t>> ParseCapacities(std::string_view text) {
  std::vector<uint64_t> capacities;
  for (const std::string_view item : SplitList(text)) {
    uint64_t blocks = kEndless;
    if (item != "inf") {
      blocks = ParseNumber<uint64_t>(item).value_or(0);
      if (blocks == 0 || blocks > kMaxKvBlocks) {
        return InvalidArgument("'{}' is not a capacity: blocks from 1 to {}, or inf", item,
                               kMaxKvBlocks);
      }
    }
    if (std::find(capacities.begin(), capacities.end(), blocks) != capacities.end()) {
      return InvalidArgument("{} is named twice", item);
    }
    capacities.push_back(blocks);
  }
  return capacities;
}

struct NamedPolicy {
  std::string name;
  std::optional<KvEvict> evict;  // nullopt: belady.
};

StatusOr<std::vector<NamedPolicy>> ParsePolicies(std::string_view text) {
  std::vector<NamedPolicy> policies;
  for (const std::string_view item : SplitList(text)) {
    const std::optional<KvEvict> evict = KvEvictFromName(item);
    if (!evict.has_value() && item != "belady") {
      return InvalidArgument("policy '{}' is unknown; use lru, lfu, gdsf, belady", item);
    }
    const auto same = [item](const NamedPolicy& policy) { return policy.name == item; };
    if (std::any_of(policies.begin(), policies.end(), same)) {
      return InvalidArgument("{} is named twice", item);
    }
    policies.push_back({std::string(item), evict});
  }
  return policies;
}

// Numbers the blocks in order of appearance, because their ids may not fit a TokenId. The numbers
// fit: a trace has fewer blocks than bytes.
RequestTrace BlocksOf(std::span<const TraceEntry> entries) {
  RequestTrace trace;
  std::unordered_map<uint64_t, TokenId> numbers;
  std::vector<TokenId> ids;
  for (const TraceEntry& entry : entries) {
    ids.clear();
    for (const uint64_t block : entry.blocks) {
      const TokenId next{static_cast<int32_t>(numbers.size())};
      ids.push_back(numbers.try_emplace(block, next).first->second);
    }
    trace.Add(ids);
  }
  return trace;
}

struct Row {
  std::string policy;
  uint64_t capacity = 0;
  ReplayResult result;
};

std::string CapacityText(uint64_t capacity) {
  return capacity == kEndless ? "inf" : fmt::format("{}", capacity);
}

class BenchEvictCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"bench", "evict"}; }
  std::string description() const override {
    return "Replay a trace of requests through the cache: what each eviction policy saves";
  }

  void Register(Options& options) override {
    options.Add("--trace", &trace_, "Requests as JSON lines or CSV; - is stdin")
        .Type("FILE")
        .Required();
    options.Add("--capacities", &capacities_, "Sizes of the cache in blocks; inf is unlimited")
        .Type("LIST")
        .Check(ParseProblem<ParseCapacities>)
        .ShowDefault();
    options
        .Add("--policies", &policies_,
             "lru, lfu, gdsf; belady knows the future and shows what is possible")
        .Type("LIST")
        .Check(ParseProblem<ParsePolicies>)
        .ShowDefault();
    options
        .Add("--double-depth", &double_depth_,
             "Depth, in blocks, at which a block costs twice as much to prefill as the first one")
        .Type("BLOCKS")
        .Range(1, 1e9)
        .ShowDefault();
    options.Add("--trace-block", &trace_block_, "Tokens in the block that each of hash_ids names")
        .Type("N")
        .Range(1, 1'000'000)
        .ShowDefault();
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const std::vector<uint64_t> capacities, ParseCapacities(capacities_));
    KV_ASSIGN_OR_RETURN(const std::vector<NamedPolicy> policies, ParsePolicies(policies_));
    KV_ASSIGN_OR_RETURN(const std::vector<TraceEntry> entries,
                        ReadTraceFile(trace_, trace_block_, TraceNeeds::kBlocks));
    const RequestTrace trace = BlocksOf(entries);
    if (trace.block_count() == 0) {
      return InvalidArgument("{}: no request with a block in it", InputName(trace_));
    }
    CatchInterrupts();
    std::vector<Row> rows;
    {
      ProgressBar bar("replaying");
      const double runs = static_cast<double>(capacities.size() * policies.size());
      for (const uint64_t capacity : capacities) {
        for (const NamedPolicy& policy : policies) {
          CacheReplay replay(trace, ReplayOptions{capacity, policy.evict, 1.0 / double_depth_});
          while (!replay.done()) {
            replay.Step();
            bar.Update((static_cast<double>(rows.size()) + replay.progress()) / runs);
            if (Interrupted().load()) return kExitInterrupted;
          }
          rows.push_back({policy.name, capacity, replay.result()});
        }
      }
    }
    json_ ? PrintJson(trace, rows) : PrintTable(trace, rows);
    return kExitOk;
  }

 private:
  void PrintJson(const RequestTrace& trace, const std::vector<Row>& rows) const {
    Json json;
    json["trace"] = trace_;
    json["requests"] = trace.request_count();
    json["references"] = trace.reference_count();
    json["blocks"] = trace.block_count();
    json["rows"] = Json::array();
    for (const Row& row : rows) {
      Json out;
      out["policy"] = row.policy;
      if (row.capacity == kEndless) {
        out["capacity"] = "inf";
      } else {
        out["capacity"] = row.capacity;
      }
      out["hit_rate"] = row.result.hit_rate();
      out["compute_saved"] = row.result.compute_saved();
      json["rows"].push_back(std::move(out));
    }
    PrintOut("{}\n", DumpJson(json, 1));
  }

  void PrintTable(const RequestTrace& trace, const std::vector<Row>& rows) const {
    PrintOut("{}: {}, {}, {}\n", InputName(trace_), Counted(trace.request_count(), "request"),
             Counted(trace.reference_count(), "block reference"),
             Counted(trace.block_count(), "different block"));
    PrintOut("\n{:>10}  {:<9}{:>10}{:>15}\n", "capacity", "policy", "hit rate", "compute saved");
    uint64_t before = 0;
    for (const Row& row : rows) {
      if (before != 0 && row.capacity != before) PrintOut("\n");
      before = row.capacity;
      PrintOut("{:>10}  {:<9}{:>9.2f}%{:>14.2f}%\n", CapacityText(row.capacity), row.policy,
               100.0 * row.result.hit_rate(), 100.0 * row.result.compute_saved());
    }
  }

  std::string trace_;
  std::string capacities_ = "5859,inf";
  std::string policies_ = "lru,lfu,gdsf";
  int double_depth_ = 48;
  uint32_t trace_block_ = 512;
  bool json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeBenchEvictCommand() { return std::make_unique<BenchEvictCommand>(); }

}  // namespace kvasir
