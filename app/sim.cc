// kvasir sim: how long the requests of a trace would wait at engines that exist only in the simulation.
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <filesystem>
#include <functional>
#include <numeric>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "bench/report.h"
#include "bench/trace_file.h"
#include "cli/command.h"
#include "cli/output.h"
#include "io/text_file.h"
#include "server/flags/option_values.h"
#include "sim/simulation.h"

namespace kvasir {
namespace {

// Splits a list and parses each part. Returns pairs of the part and its value. `parse` returns an optional.
template <typename Parse>
auto ParseNames(const char* option, const std::string& text, Parse parse, std::string_view known)
    -> StatusOr<std::vector<std::pair<std::string, typename decltype(parse(text))::value_type>>> {
  std::vector<std::pair<std::string, typename decltype(parse(text))::value_type>> values;
  for (const std::string_view name : SplitList(text)) {
    const auto value = parse(name);
    if (!value.has_value()) {
      return InvalidArgument("{}: '{}' is unknown; use some of {}", option, name, known);
    }
    values.emplace_back(name, *value);
  }
  return values;
}

// "0,3000000"
StatusOr<std::vector<uint64_t>> ParseAmounts(std::string_view text) {
  KV_ASSIGN_OR_RETURN(const std::vector<int64_t> numbers, ParseIntegers(text));
  constexpr int64_t kMost = 1'000'000'000'000;  // The bytes of so many tokens still fit 64 bits.
  for (const int64_t number : numbers) {
    if (number < 0 || number > kMost) {
      return InvalidArgument("must be from 0 to {}, is {}", kMost, number);
    }
  }
  return std::vector<uint64_t>(numbers.begin(), numbers.end());
}

// "3M", "1.5M"
std::string Millions(uint64_t tokens) {
  return fmt::format("{:g}M", static_cast<double>(tokens) * 1e-6);
}

struct SimVariant {
  std::string name;  // What differs from the other variants.
  SimOptions options;
  StatusOr<SimResult> result = SimResult();
};

class SimCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"sim"}; }
  std::string description() const override {
    return "Simulate servers behind a router, for capacity planning";
  }
  std::vector<std::string> usual_options() const override {
    return {"--trace", "--engine", "--engine-count", "--kv-tokens", "--policy"};
  }

  void Register(Options& options) override {
    options.Add("--trace", &trace_, "Requests as JSON lines or CSV; - is stdin")
        .Type("FILE")
        .Required();
    options
        .Add("--engine", &engine_,
             "Speed of an engine: the output of `kvasir bench model MODEL --json`, or an estimate "
             "such as h100:llama-8b or 8xa100:llama-70b")
        .Type("FILE|NAME")
        .ShowDefault();
    options.Add("--engine-count", &engine_counts_, "Number of engines")
        .Type("LIST")
        .Check(ParseProblem<ParseCounts>)
        .ShowDefault();
    options.Add("--slow-engine", &slowdown_, "The first engine takes X times as long as the others")
        .Type("X")
        .Range(1, 1000)
        .ShowDefault();
    options
        .Add("--clients", &client_count_,
             "Ignore the times of the trace: N clients each send their next request when they have "
             "an answer; 0: use the times")
        .Type("N")
        .Range(0, 1'000'000)
        .ShowDefault();
    options
        .Add("--home-tokens", &home_tokens_,
             "A conversation is recognised by its first N tokens; 0: by the first block after a "
             "system prompt")
        .Type("N")
        .Range(0, 1'000'000)
        .ShowDefault();
    options.AddFlag("--no-stream", &no_stream_, "Do not stream: routers get only whole replies");
    options
        .Add("--router-count", &router_counts_, "Number of routers, which do not know each other")
        .Type("LIST")
        .Check(ParseProblem<ParseCounts>)
        .ShowDefault();
    const auto tokens = [&options](const char* name, std::string* value, const char* description) {
      options.Add(name, value, description)
          .Type("LIST")
          .Check(ParseProblem<ParseAmounts>)
          .ShowDefault();
    };
    tokens("--kv-tokens", &kv_tokens_, "KV capacity of each server's memory, in tokens");
    tokens("--disk-tokens", &disk_tokens_, "KV capacity of each server's disk, in tokens; 0: none");
    tokens("--store-tokens", &store_tokens_,
           "Total KV capacity of the storage nodes, in tokens; 0: none");
    options.Add("--store-nodes", &store_nodes_, "Number of storage nodes")
        .Type("N")
        .Range(1, 10'000)
        .ShowDefault();
    options.Add("--disk-gb-s", &disk_gb_s_, "Speed of a disk")
        .Type("X")
        .Range(0.001, 1000)
        .ShowDefault();
    options.Add("--store-gb-s", &store_gb_s_, "Speed of a storage node")
        .Type("X")
        .Range(0.001, 1000)
        .ShowDefault();
    options.Add("--kv-evict", &evicts_, "Eviction policy: lru, lfu, gdsf")
        .Type("LIST")
        .ShowDefault();
    options.Add("--policy", &policies_, "Routing policy, as for `kvasir route`")
        .Type("LIST")
        .ShowDefault();
    options.Add("--max-batch", &max_batch_, "Maximum sequences in an engine's batch")
        .Type("N")
        .Range(1, 1024)
        .ShowDefault();
    options.Add("--max-batch-tokens", &max_batch_tokens_, "Maximum tokens in one step")
        .Type("N")
        .Range(1, 65536)
        .ShowDefault();
    options.Add("--block-tokens", &block_tokens_, "Tokens in a block of the engines' caches")
        .Type("N")
        .Range(16, 256)
        .ShowDefault();
    options.Add("--trace-block", &trace_block_, "Tokens in the block that each of hash_ids names")
        .Type("N")
        .Range(1, 1'000'000)
        .ShowDefault();
    options.Add("--trace-speed", &trace_speed_, "Divide the times of the trace by this")
        .Type("X")
        .Range(0.001, 1000)
        .ShowDefault();
    options
        .Add("--seed", &seed_,
             "Seed for the affinity of conversations to engines, and for random policies")
        .Type("N")
        .ShowDefault();
    options.Add("--json", &json_path_, "Write everything as JSON; - is standard output")
        .Type("FILE")
        .CommandLineOnly();
    AddHtmlOption(options, &html_path_);
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(CheckReportFiles(json_path_, html_path_));
    KV_ASSIGN_OR_RETURN(const EngineCosts costs, ReadCosts());
    KV_ASSIGN_OR_RETURN(std::vector<SimVariant> variants, Variants(costs));
    KV_ASSIGN_OR_RETURN(std::vector<TraceEntry> trace,
                        ReadTraceFile(trace_, trace_block_, TraceNeeds::kAll));
    for (TraceEntry& entry : trace) entry.start_s /= trace_speed_;
    KV_RETURN_IF_ERROR(CheckMemory(trace, variants));
    SimulateAll(trace, &variants);
    for (const SimVariant& variant : variants) KV_RETURN_IF_ERROR(variant.result.status());
    KV_RETURN_IF_ERROR(WriteReport(ReportOf(trace, costs, variants), json_path_, html_path_));
    return kExitOk;
  }

 private:
  StatusOr<EngineCosts> ReadCosts() const {
    if (!std::filesystem::exists(engine_)) return EstimatedCosts(engine_);
    KV_ASSIGN_OR_RETURN(const std::string text, ReadText(engine_));
    StatusOr<EngineCosts> costs = MeasuredCosts(text);
    if (!costs.ok()) return WithPrefix(costs.status(), engine_);
    return costs;
  }

  // All combinations of what the options list.
  StatusOr<std::vector<SimVariant>> Variants(const EngineCosts& costs) const {
    SimVariant common;
    SimOptions& options = common.options;
    options.costs = costs;
    options.first_engine_slowdown = slowdown_;
    options.client_count = client_count_;
    options.home_tokens = home_tokens_;
    options.stream = !no_stream_;
    options.block_tokens = block_tokens_;
    options.trace_block_tokens = trace_block_;
    options.scheduler.max_batch = max_batch_;
    options.scheduler.max_batch_tokens = std::max(max_batch_, max_batch_tokens_);
    options.router.seed = seed_;
    options.disk_gb_s = disk_gb_s_;
    options.store_gb_s = store_gb_s_;
    options.store_nodes = store_nodes_;
    std::vector<SimVariant> variants = {common};
    // Each list multiplies the variants, and names them if it has several values.
    const auto multiply = [&variants](const auto& values, auto set, auto name_of) {
      std::vector<SimVariant> all;
      for (const SimVariant& variant : variants) {
        for (const auto& value : values) {
          SimVariant& one = all.emplace_back(variant);
          set(one.options, value);
          if (values.size() > 1) one.name += (one.name.empty() ? "" : " ") + name_of(value);
        }
      }
      variants = std::move(all);
    };
    KV_ASSIGN_OR_RETURN(const auto counts, ParseCounts(engine_counts_));
    multiply(
        counts, [](SimOptions& o, uint32_t count) { o.engine_count = count; },
        [](uint32_t count) { return Counted(count, "engine"); });
    KV_ASSIGN_OR_RETURN(const auto router_counts, ParseCounts(router_counts_));
    multiply(
        router_counts, [](SimOptions& o, uint32_t count) { o.router_count = count; },
        [](uint32_t count) { return Counted(count, "router"); });
    KV_ASSIGN_OR_RETURN(const auto kv_tokens, ParseAmounts(kv_tokens_));
    multiply(
        kv_tokens, [](SimOptions& o, uint64_t tokens) { o.kv_tokens = tokens; }, Millions);
    KV_ASSIGN_OR_RETURN(const auto disk_tokens, ParseAmounts(disk_tokens_));
    multiply(
        disk_tokens, [](SimOptions& o, uint64_t tokens) { o.disk_tokens = tokens; },
        [](uint64_t tokens) { return "disk " + Millions(tokens); });
    KV_ASSIGN_OR_RETURN(const auto store_tokens, ParseAmounts(store_tokens_));
    multiply(
        store_tokens, [](SimOptions& o, uint64_t tokens) { o.store_tokens = tokens; },
        [](uint64_t tokens) { return "store " + Millions(tokens); });
    KV_ASSIGN_OR_RETURN(const auto evicts,
                        ParseNames("--kv-evict", evicts_, KvEvictFromName, "lru, lfu, gdsf"));
    multiply(
        evicts, [](SimOptions& o, const auto& evict) { o.evict = evict.second; },
        [](const auto& evict) { return evict.first; });
    KV_ASSIGN_OR_RETURN(const auto policies,
                        ParseNames("--policy", policies_, RoutePolicyFromName, kRoutePolicyNames));
    multiply(
        policies, [](SimOptions& o, const auto& policy) { o.router.policy = policy.second; },
        [](const auto& policy) { return policy.first; });
    if (variants.size() == 1) variants[0].name = Counted(counts[0], "engine");
    return variants;
  }

  static size_t Cores() { return std::max(1u, std::thread::hardware_concurrency()); }

  // A simulation that is too large would take the memory of other processes before it fails.
  static Status CheckMemory(const std::vector<TraceEntry>& trace,
                            const std::vector<SimVariant>& variants) {
    constexpr double kEngineBytes = 5e6, kBlockBytes = 1300;
    uint64_t trace_tokens = 0;  // A cache never has more.
    for (const TraceEntry& entry : trace) trace_tokens += entry.input_tokens + entry.output_tokens;
    std::vector<double> sizes;
    for (const SimVariant& variant : variants) {
      const SimOptions& options = variant.options;
      const uint64_t blocks = std::min(options.kv_tokens, trace_tokens) / options.block_tokens;
      sizes.push_back(options.engine_count *
                      (kEngineBytes + kBlockBytes * static_cast<double>(blocks)));
    }
    std::sort(sizes.begin(), sizes.end(), std::greater<>());
    sizes.resize(std::min(sizes.size(), Cores()));  // One variant runs on each core.
    const double needed = std::accumulate(sizes.begin(), sizes.end(), 0.0);
    const double there = static_cast<double>(::sysconf(_SC_PHYS_PAGES)) *
                         static_cast<double>(::sysconf(_SC_PAGESIZE));
    if (needed <= there) return OkStatus();
    return InvalidArgument(
        "the simulation needs about {:.0f} GB of memory, and this machine has {:.0f}; lower "
        "--engine-count or --kv-tokens",
        needed * 1e-9, there * 1e-9);
  }

  // One variant runs on each core.
  static void SimulateAll(const std::vector<TraceEntry>& trace, std::vector<SimVariant>* variants) {
    std::atomic<size_t> next{0};
    const auto work = [&] {
      for (size_t i = next++; i < variants->size(); i = next++) {
        (*variants)[i].result = Simulate(trace, (*variants)[i].options);
      }
    };
    std::vector<std::thread> threads;
    for (size_t i = 1; i < std::min(Cores(), variants->size()); ++i) threads.emplace_back(work);
    work();
    for (std::thread& thread : threads) thread.join();
  }

  static ReportRow RowOf(const SimVariant& variant, size_t index) {
    const SimResult& result = *variant.result;
    const auto percent = [&result](uint64_t tokens) {
      return 100.0 * static_cast<double>(tokens) / static_cast<double>(result.prompt_tokens);
    };
    const auto gb = [](uint64_t bytes) { return static_cast<double>(bytes) * 1e-9; };
    const Distribution first_token(result.first_token_ms);
    const SimOptions& options = variant.options;
    const uint64_t kv_bytes = options.kv_tokens * options.costs.kv_bytes_per_token;
    const uint64_t stored_tokens = result.disk_tokens + result.remote_tokens;
    constexpr const char* kPrompts = "prompt tokens, %";
    constexpr const char* kFirst = "TTFT, ms";
    constexpr const char* kKv = "KV, GB";
    constexpr const char* kEngines = "engines";
    ReportRow row;
    row.name = variant.name;
    row.colour = std::to_string(index % 6);
    row.fields = {
        {"name", variant.name},
        {"hit_percent", percent(result.cached_tokens), kPrompts, "cache hits", 1},
        {"memory_percent", percent(result.cached_tokens - stored_tokens), kPrompts, "- from memory",
         1},
        {"disk_percent", percent(result.disk_tokens), kPrompts, "- from the disk", 1},
        {"remote_percent", percent(result.remote_tokens), kPrompts, "- from storage nodes", 1},
        {"ttft_ms_mean", first_token.mean(), kFirst, "mean"},
        {"ttft_ms", first_token, kFirst},
        {"gap_ms", Distribution(result.gap_ms), "inter-token latency, ms", "", 1},
        {"kv_memory_gb", gb(kv_bytes), kKv, "memory of an engine"},
        {"disk_moved_gb", gb(result.disk_bytes), kKv, "to and from disks"},
        {"remote_moved_gb", gb(result.remote_bytes), kKv, "to and from nodes"},
        {"busy_percent", 100.0 * result.busy_share, kEngines, "busy, %", 1},
        {"preemptions", result.preemptions, kEngines, "preemptions"},
        {"seconds", result.seconds, kEngines, "total time, s"},
    };
    return row;
  }

  Report ReportOf(const std::vector<TraceEntry>& trace, const EngineCosts& costs,
                  const std::vector<SimVariant>& variants) const {
    Report report;
    report.title = "Simulated engines";
    report.lines = {fmt::format("{}: {} in {:.0f} s", InputName(trace_),
                                Counted(trace.size(), "request"), trace.back().start_s),
                    "engine: " + costs.about};
    report.facts = {{"trace", trace_}, {"engine", costs.about}, {"estimated", costs.estimated}};
    report.rows_key = "variants";
    for (size_t i = 0; i < variants.size(); ++i) report.rows.push_back(RowOf(variants[i], i));
    if (costs.estimated) {
      report.notes.push_back(
          {"The engine's speed is an estimate, and so are all times.", ReportNote::Tone::kPlain});
    }
    using Kind = ReportChart::Kind;
    report.charts = {
        {Kind::kBars, "Mean time to first token, ms", {{"ttft_ms_mean"}}},
        {Kind::kBars, "Time to first token, p95, ms", {{"ttft_ms_p95"}}},
        {Kind::kBars, "Prefix cache hit rate, % of prompt tokens", {{"hit_percent"}}},
        {Kind::kShares, "Time to first token", {{"ttft_ms"}}, "", "ms", "% of requests"},
    };
    return report;
  }

  std::string trace_;
  std::string engine_ = "8xa100:llama-70b";
  std::string engine_counts_ = "1";
  float slowdown_ = 1;
  uint32_t client_count_ = 0;
  uint32_t home_tokens_ = 0;
  bool no_stream_ = false;
  std::string router_counts_ = "1";
  std::string kv_tokens_ = "3000000";
  std::string disk_tokens_ = "0";
  std::string store_tokens_ = "0";
  uint32_t store_nodes_ = 4;
  float disk_gb_s_ = 3;
  float store_gb_s_ = 10;
  std::string evicts_ = "gdsf";
  std::string policies_ = "time";
  uint32_t max_batch_ = 128;
  uint32_t max_batch_tokens_ = 2048;
  uint32_t block_tokens_ = 256;
  uint32_t trace_block_ = 512;
  float trace_speed_ = 1;
  uint32_t seed_ = 1;
  std::optional<std::string> json_path_;
  std::optional<std::string> html_path_;
};

}  // namespace

std::unique_ptr<Command> MakeSimCommand() { return std::make_unique<SimCommand>(); }

}  // namespace kvasir
