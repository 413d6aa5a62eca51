// kvasir bench serve: load on an OpenAI-compatible server, or the same load on two of them in turn.
#include <algorithm>
#include <memory>
#include <string>
#include <utility>

#include "base/counted.h"
#include "base/rng.h"
#include "bench/load_run.h"
#include "bench/report.h"
#include "cli/command.h"
#include "io/file_limit.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

constexpr uint32_t kDefaultRequests = 32;
constexpr uint32_t kDefaultAgentRequests = 48;  // Four agents.
constexpr uint32_t kDefaultConcurrency = 8;
constexpr uint32_t kMaxAtOnce = 4096;
constexpr uint32_t kDefaultOpenLimit = 512;  // Threads that an open loop may use.
constexpr uint32_t kMaxTokens = 1'000'000;
constexpr double kMaxSeconds = 1e6;
constexpr uint64_t kWarmupSeed = 0x3A41;
constexpr uint64_t kSampleWords = 400;

std::string ScenarioProblem(const std::string& text) {
  if (LoadScenarioNamed(text).has_value()) return {};
  return "must be shared, chat, unique, replay or agent, is " + text;
}

std::string EndpointProblem(const std::string& text) {
  if (LoadEndpointNamed(text).has_value()) return {};
  return "must be chat, completions, messages or responses, is " + text;
}

std::string UrlProblem(const std::string& text) {
  const StatusOr<Url> url = ParseHttpUrl(text);
  if (!url.ok()) return std::string(MessageOf(url.status()));
  return url->tls ? text + ": only http:// is supported here" : std::string();
}

struct Side {
  std::string name;  // "A" or "B".
  std::string url;
  LoadTarget target;
  std::vector<LoadResult> rounds;
};

// One line: scenario, requests, pace, lengths.
std::string DescribeLoad(const LoadPlan::Options& plan, const LoadPace& pace, uint32_t rounds) {
  std::string text(NameOf(plan.scenario));
  text += plan.requests.has_value() ? ": " + Counted(*plan.requests, "request") : ": requests";
  if (pace.duration_s > 0.0) text += fmt::format(" for {:g} s", pace.duration_s);
  if (!pace.open) {
    text += fmt::format(", concurrency {}", pace.concurrency);
  } else if (plan.rate > 0.0) {
    text += fmt::format(", {:g} requests/s", plan.rate);
  } else {
    text += fmt::format(", at the trace's times / {:g}", plan.trace_speed);
  }
  if (plan.scenario == LoadScenario::kReplay) {
    text += fmt::format(", the trace's lengths x {:g}", plan.trace_scale);
  } else {
    text += ", each ";
    if (plan.prefix_tokens > 0) text += fmt::format("{} common + ", plan.prefix_tokens);
    text += fmt::format("{}, {} out", Counted(plan.tail_tokens, "own token"), plan.output_tokens);
    if (plan.turns > 1) text += fmt::format(", {} turns", plan.turns);
  }
  if (rounds > 1) text += fmt::format(", {} rounds", rounds);
  return text + fmt::format("; seed {}", plan.seed);
}

ReportFields SummaryFields(const LoadSummary& summary) {
  const bool counted = summary.with_usage > 0;
  const bool has_share = summary.with_cached > 0 && summary.prompt_tokens > 0;
  const double share = has_share ? static_cast<double>(summary.cached_tokens) /
                                       static_cast<double>(summary.prompt_tokens)
                                 : 0.0;
  const bool has_ideal = summary.with_cached > 0 && summary.ideal_tokens > 0;
  const double ideal_share = has_ideal ? static_cast<double>(summary.ideal_reused_tokens) /
                                             static_cast<double>(summary.ideal_tokens)
                                       : 0.0;
  ReportFields errors;
  for (const auto& [kind, error] : summary.errors) {
    errors.push_back({kind, ReportFields{{"count", error.count}, {"example", error.example}}});
  }
  return {
      {"output_tok_s", summary.PerSecond(summary.output_tokens), "throughput", "output tokens/s",
       1},
      {"requests_s", summary.PerSecond(summary.succeeded), "throughput", "requests/s", 2},
      {"prompt_tok_s", ValueIf(counted, summary.PerSecond(summary.prompt_tokens)), "throughput",
       "prompt tokens/s", 1},
      {"ttft_ms", summary.first_token, "time to first token, ms", "", 1},
      {"gap_ms", summary.gap, "inter-token latency, ms", "", 1},
      {"latency_ms", summary.latency, "end-to-end latency, ms", "", 1},
      {"prompt_tokens", ValueIf(counted, summary.prompt_tokens), "tokens", "prompt"},
      {"cached_percent", ValueIf(has_share, 100.0 * share), "tokens", "of those reused, %", 1},
      {"ideal_percent", ValueIf(has_ideal, 100.0 * ideal_share), "tokens", "of the ideal reuse, %",
       1},
      {"output_tokens", summary.output_tokens, "tokens", "output"},
      {"succeeded", summary.succeeded, "requests", "answered"},
      {"failed", summary.requests - summary.succeeded, "requests", "failed"},
      {"requests", summary.requests},
      {"not_asked", summary.not_asked},
      {"errors", std::move(errors)},
      {"wall_s", summary.wall_s, "requests", "total time, s", 1},
      {"retries", summary.retries},
      {"ideal_tokens", ValueIf(has_ideal, summary.ideal_tokens)},
      {"cached_tokens", ValueIf(summary.with_cached > 0, summary.cached_tokens)},
      {"cached_share", ValueIf(has_share, share)},
      {"with_usage", summary.with_usage},
  };
}

// Pieces of text a second over the time of a round, the average of all rounds.
ReportFields OutputRate(const std::vector<LoadResult>& rounds) {
  std::vector<double> times_s;
  double wall_s = 0.0;
  for (const LoadResult& round : rounds) {
    wall_s = std::max(wall_s, round.wall_s);
    for (const LoadRecord& record : round.records) {
      times_s.insert(times_s.end(), record.piece_s.begin(), record.piece_s.end());
    }
  }
  // With few tokens in each bin the curve would show the bins, not the server.
  const size_t bins = std::clamp<size_t>(times_s.size() / 50, 10, 60);
  const double width_s = wall_s / static_cast<double>(bins);
  std::vector<double> middles(bins), rates(bins, 0.0);
  for (size_t bin = 0; bin < bins; ++bin) middles[bin] = (static_cast<double>(bin) + 0.5) * width_s;
  for (const double time_s : times_s) {
    const size_t bin = static_cast<size_t>(std::max(time_s, 0.0) / width_s);
    rates[std::min(bin, bins - 1)] += 1.0 / (width_s * static_cast<double>(rounds.size()));
  }
  return {{"t_s", std::move(middles)}, {"tok_s", std::move(rates)}};
}

// Every request, by round and start.
std::vector<ReportFields> Samples(const std::vector<LoadResult>& rounds) {
  std::vector<ReportFields> samples;
  for (size_t round = 0; round < rounds.size(); ++round) {
    std::vector<LoadRecord> records = rounds[round].records;
    std::stable_sort(records.begin(), records.end(), [](const LoadRecord& a, const LoadRecord& b) {
      return a.intended_s < b.intended_s;
    });
    for (const LoadRecord& record : records) {
      samples.push_back(FieldsOf(record));
      samples.back().push_back({"round", round + 1});
    }
  }
  return samples;
}

std::vector<ReportChart> Charts() {
  using Kind = ReportChart::Kind;
  return {
      {Kind::kNumbers, "output tokens/s", {{"output_tok_s"}}},
      {Kind::kNumbers, "time to first token, p95, ms", {{"ttft_ms_p95"}}},
      {Kind::kNumbers, "inter-token latency, p95, ms", {{"gap_ms_p95"}}},
      {Kind::kNumbers, "prompt tokens reused, %", {{"cached_percent"}}},
      {Kind::kShares, "Time to first token", {{"ttft_ms"}}, "", "ms", "% of all"},
      {Kind::kShares, "Inter-token latency", {{"gap_ms"}}, "", "ms", "% of all"},
      {Kind::kShares, "End-to-end latency", {{"latency_ms"}}, "", "ms", "% of all"},
      {Kind::kCurves, "Output throughput over time", {{"tok_s"}}, "t_s", "s", "tokens/s"},
      {Kind::kRequests, "Waiting (light) and decoding (dark): requests of ", {{"samples"}}},
  };
}

class BenchServeCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"bench", "serve"}; }
  std::string description() const override {
    return "Measure throughput and latency of an OpenAI-compatible server, or compare two";
  }
  std::vector<std::string> usual_options() const override {
    return {"--url", "--vs-url", "--scenario", "--requests", "--concurrency", "--rate", "--json"};
  }

  void Register(Options& options) override {
    RegisterServers(options);
    RegisterLoad(options);
    RegisterTrace(options);
    options.Add("--json", &json_, "Write everything measured as JSON; - is standard output")
        .Type("FILE")
        .CommandLineOnly();
    AddHtmlOption(options, &html_);
  }

  StatusOr<int> Run() override {
    RaiseFileLimit();  // Each client has three descriptors.
    KV_RETURN_IF_ERROR(Prepare());
    std::vector<Side> sides;
    KV_ASSIGN_OR_RETURN(sides.emplace_back(), MakeSide("A", url_, model_, target_.api_key));
    if (vs_url_.has_value()) {
      const std::string& key = vs_api_key_.empty() ? target_.api_key : vs_api_key_;
      KV_ASSIGN_OR_RETURN(sides.emplace_back(), MakeSide("B", *vs_url_, vs_model_, key));
    }
    MeasureTokens(sides[0].target);
    CatchInterrupts();  // Until now there is nothing to show.
    for (uint32_t round = 0; round < rounds_; ++round) {
      for (Side& side : sides) {
        if (!report_.interrupted) RunRound(round, &side);
      }
    }
    bool all_answer = true;
    for (const Side& side : sides) all_answer = AddRow(side) && all_answer;
    Describe();
    KV_RETURN_IF_ERROR(WriteReport(report_, json_, html_));
    if (report_.interrupted) return kExitInterrupted;
    return all_answer ? kExitOk : kExitFailure;
  }

 private:
  void RegisterServers(Options& options) {
    options.Add("--url", &url_, "Server to measure, such as http://127.0.0.1:8080")
        .Type("URL")
        .Check(UrlProblem)
        .Required();
    options.Add("--vs-url", &vs_url_, "Second server; gets the same load, in turn with the first")
        .Type("URL")
        .Check(UrlProblem);
    options.Add("--model", &model_, "Model to request (default: the first that the server lists)")
        .Type("NAME")
        .CommandLineOnly();  // In the environment, MODEL is a file.
    options.Add("--vs-model", &vs_model_, "Model to request from the second server").Type("NAME");
    options.Add("--api-key", &target_.api_key, "API key to send").Type("KEY");
    options.Add("--vs-api-key", &vs_api_key_, "API key for the second server (default: the same)")
        .Type("KEY");
    options.Add("--endpoint", &endpoint_, "chat, completions, messages or responses")
        .Type("NAME")
        .Check(EndpointProblem)
        .ShowDefault();
    AddNumber(
        options, "--timeout", &target_.timeout_s, 0, kMaxSeconds,
        "Seconds until a request counts as failed, and to wait while a server loads its model")
        .ShowDefault();
  }

  template <typename T>
  static OptionHandle AddNumber(Options& options, const char* names, T* value, double low,
                                double high, const char* description) {
    return options.Add(names, value, description).Type("N").Range(low, high);
  }

  void RegisterLoad(Options& options) {
    options.Add("--scenario", &scenario_, "shared, chat, unique, replay or agent")
        .Type("NAME")
        .Check(ScenarioProblem)
        .ShowDefault();
    AddNumber(options, "-n,--requests", &plan_.requests, 1, 1e9,
              "Requests in each round (default: 32; agent: 48; no limit with --duration; all of a "
              "trace)");
    AddNumber(options, "-c,--concurrency", &concurrency_, 1, kMaxAtOnce,
              "Concurrent requests (8); with --rate or a trace's times: the limit (512)");
    AddNumber(options, "--rate", &plan_.rate, 0, 1e6,
              "Request rate in requests/s, with random arrivals, however slow the server is");
    AddNumber(options, "--duration", &pace_.duration_s, 0, kMaxSeconds,
              "Seconds after which no more requests begin in a round");
    AddNumber(options, "--rounds", &rounds_, 1, 1000, "Rounds, each with new texts").ShowDefault();
    AddNumber(options, "--warmup", &warmup_, 0, 1000,
              "Warm-up requests before each round, which are not counted")
        .ShowDefault();
    AddNumber(options, "--prefix-tokens", &prefix_tokens_, 0, kMaxTokens,
              "Tokens of the shared prefix (1200; agent: 3000)");
    AddNumber(options, "--tail-tokens", &tail_tokens_, 1, kMaxTokens,
              "New tokens in each request or turn (40; unique: 1240; agent: 200)");
    AddNumber(options, "--output-tokens", &plan_.output_tokens, 1, kMaxTokens,
              "Maximum output tokens of a request")
        .ShowDefault();
    AddNumber(options, "--turns", &turns_, 1, 1000,
              "Turns in each conversation of chat (4) or agent (12)");
    AddNumber(options, "--pause", &plan_.pause_s, 0, kMaxSeconds,
              "Seconds that the user of chat or agent takes before each further message");
    options.AddFlag("--ignore-eos", &target_.ignore_eos,
                    "Always generate --output-tokens tokens, if the server supports ignore_eos");
    options.Add("--seed", &seed_, "Seed for texts and times (1)").Type("N");
  }

  void RegisterTrace(Options& options) {
    options
        .Add("--trace", &trace_,
             "Trace for replay: JSON lines with timestamp, input_length, output_length, hash_ids")
        .Type("FILE")
        .CommandLineOnly();
    AddNumber(options, "--trace-block", &plan_.trace_block_tokens, 1, kMaxTokens,
              "Tokens in the block that each of hash_ids names")
        .ShowDefault();
    AddNumber(options, "--trace-speed", &plan_.trace_speed, 0, 1e6,
              "Divide the trace's times by this")
        .ShowDefault();
    AddNumber(options, "--trace-scale", &plan_.trace_scale, 0, 1000,
              "Multiply the trace's lengths by this")
        .ShowDefault();
  }

  // Checks the options and completes target_, plan_ and pace_.
  Status Prepare() {
    plan_.scenario = *LoadScenarioNamed(scenario_);
    const bool replay = plan_.scenario == LoadScenario::kReplay;
    const bool agent = plan_.scenario == LoadScenario::kAgent;
    target_.endpoint = *LoadEndpointNamed(endpoint_);
    if (agent && target_.endpoint == LoadEndpoint::kCompletions) {
      return InvalidArgument(
          "--scenario agent needs tools; use --endpoint chat, messages or responses");
    }
    if (replay != trace_.has_value()) {
      return InvalidArgument("--scenario replay and --trace FILE need each other");
    }
    KV_RETURN_IF_ERROR(CheckReportFiles(json_, html_));
    if (target_.timeout_s < 0.001f) return InvalidArgument("--timeout: must be at least 0.001 s");
    if (plan_.trace_speed <= 0.0f) return InvalidArgument("--trace-speed: must be above 0");
    if (plan_.trace_scale <= 0.0f) return InvalidArgument("--trace-scale: must be above 0");
    if (vs_model_.has_value() && !vs_url_.has_value()) {
      return InvalidArgument("--vs-model needs --vs-url");
    }
    if (replay) {
      KV_ASSIGN_OR_RETURN(auto trace,
                          ReadTraceFile(*trace_, plan_.trace_block_tokens, TraceNeeds::kAll));
      plan_.trace = std::make_shared<const std::vector<TraceEntry>>(std::move(trace));
    } else if (!plan_.requests.has_value() && pace_.duration_s <= 0.0f) {
      plan_.requests = agent ? kDefaultAgentRequests : kDefaultRequests;
    }
    plan_.seed = seed_.value_or(1);
    const bool unique = plan_.scenario == LoadScenario::kUnique;
    plan_.prefix_tokens = unique ? 0 : prefix_tokens_.value_or(agent ? 3000 : 1200);
    plan_.turns =
        agent || plan_.scenario == LoadScenario::kChat ? turns_.value_or(agent ? 12 : 4) : 1;
    plan_.tail_tokens = tail_tokens_.value_or(unique ? 1240 : agent ? 200 : 40);
    plan_.trace_times = !concurrency_.has_value();
    pace_.open = plan_.rate > 0.0f || (replay && plan_.trace_times);
    pace_.concurrency = concurrency_.value_or(pace_.open ? kDefaultOpenLimit : kDefaultConcurrency);
    report_.started = UtcTime();
    return OkStatus();
  }

  // Waits until the server is ready.
  StatusOr<Side> MakeSide(const char* name, const std::string& url,
                          const std::optional<std::string>& model, const std::string& key) const {
    Side side{name, url, target_, {}};
    LoadTarget& target = side.target;
    KV_ASSIGN_OR_RETURN(target.url, ParseHttpUrl(url));
    // http://host:port and http://host:port/v1 name the same server.
    std::string& path = target.url.path;
    while (path.ends_with('/')) path.pop_back();
    if (path.ends_with("/v1")) path.resize(path.size() - 3);
    if (key.find_first_of(std::string_view("\r\n\0", 3)) != std::string::npos) {
      return InvalidArgument("--api-key: must be one line");
    }
    target.api_key = key;
    KV_RETURN_IF_ERROR(AwaitReady(target));
    if (model.has_value()) {
      target.model = *model;
    } else {
      KV_ASSIGN_OR_RETURN(target.model, AskModelName(target));
    }
    return side;
  }

  // Sets how many words make a token: 1 if the server does not say. Both servers get the same
  // texts.
  void MeasureTokens(const LoadTarget& target) {
    const std::optional<uint64_t> tokens =
        AskTokenCount(target, CommonWords(kWarmupSeed, 0, kSampleWords));
    if (tokens.value_or(0) == 0) return;
    tokens_measured_ = true;
    plan_.words_per_token = static_cast<double>(kSampleWords) / static_cast<double>(*tokens);
  }

  void RunRound(uint32_t round, Side* side) {
    std::string label = rounds_ > 1 ? fmt::format("round {} of {}:", round + 1, rounds_) : "load:";
    if (vs_url_.has_value()) label = side->name + " " + label;
    LoadPlan::Options plan = plan_;
    // With the same texts, every round after the first would find its prompts in the cache.
    if (round > 0) plan.seed = Mix64(plan.seed + round);
    if (warmup_ > 0) {
      LoadPlan::Options warm;
      warm.scenario = LoadScenario::kUnique;
      warm.seed = Mix64(plan.seed ^ kWarmupSeed);
      warm.requests = warmup_;
      warm.output_tokens = 8;
      LoadPace pace;
      pace.concurrency = std::min(warmup_, pace_.concurrency);
      LoadRun run(side->target, LoadPlan(warm), pace, label + " warming up:");
      report_.interrupted = run.Run().interrupted;
      if (report_.interrupted) return;
    }
    LoadRun run(side->target, LoadPlan(plan), pace_, label);
    side->rounds.push_back(run.Run());
    report_.interrupted = side->rounds.back().interrupted;
  }

  // False if the server answered no request.
  bool AddRow(const Side& side) {
    ReportRow& row = report_.rows.emplace_back();
    row.name = side.name;
    row.about = side.url + "  " + side.target.model;
    row.colour = side.name == "A" ? "2" : "1";
    const LoadSummary summary = Summarise(side.rounds);
    row.fields = SummaryFields(summary);
    std::vector<ReportFields> rounds;
    for (const LoadResult& round : side.rounds) rounds.push_back(SummaryFields(Summarise({round})));
    const ReportFields more = {{"label", row.name},
                               {"url", side.url},
                               {"model", side.target.model},
                               {"rounds", std::move(rounds)},
                               {"samples", Samples(side.rounds)},
                               {"output_rate", OutputRate(side.rounds)}};
    row.fields.insert(row.fields.end(), more.begin(), more.end());
    for (const auto& [kind, error] : summary.errors) {
      report_.notes.push_back(
          {fmt::format("{}: {} x {}: {}", row.name, error.count, kind, error.example),
           ReportNote::Tone::kBad});
    }
    if (summary.retries > 0) {
      report_.notes.push_back(
          {fmt::format("{}: requests were sent again {} times, because the server was away",
                       row.name, summary.retries)});
    }
    if (summary.not_asked > 0) {
      report_.notes.push_back(
          {fmt::format("{}: {} later turns of failed conversations were not sent", row.name,
                       summary.not_asked)});
    }
    return summary.succeeded > 0;
  }

  void Describe() {
    report_.title = vs_url_.has_value() ? "Load on two servers" : "Load on one server";
    report_.lines = {DescribeLoad(plan_, pace_, rounds_)};
    report_.rows_key = "servers";
    report_.has_ratios = true;
    report_.charts = Charts();
    const bool replay = plan_.scenario == LoadScenario::kReplay;
    const uint64_t requests = plan_.requests.value_or(0);
    report_.facts = {{"load", ReportFields{{"scenario", scenario_},
                                           {"endpoint", endpoint_},
                                           {"seed", plan_.seed},
                                           {"requests", ValueIf(requests > 0, requests)},
                                           {"duration_s", pace_.duration_s},
                                           {"loop", pace_.open ? "open" : "closed"},
                                           {"concurrency", pace_.concurrency},
                                           {"rate", plan_.rate},
                                           {"warmup", warmup_},
                                           {"trace_speed", ValueIf(replay, plan_.trace_speed)},
                                           {"trace_scale", ValueIf(replay, plan_.trace_scale)},
                                           {"prefix_tokens", ValueIf(!replay, plan_.prefix_tokens)},
                                           {"tail_tokens", ValueIf(!replay, plan_.tail_tokens)},
                                           {"turns", ValueIf(!replay, plan_.turns)},
                                           {"output_tokens", ValueIf(!replay, plan_.output_tokens)},
                                           {"words_per_token", plan_.words_per_token},
                                           {"words_per_token_measured", tokens_measured_},
                                           {"ignore_eos", target_.ignore_eos}}}};
  }

  std::string url_;
  std::optional<std::string> vs_url_;
  std::optional<std::string> model_;
  std::optional<std::string> vs_model_;
  std::string vs_api_key_;
  std::string endpoint_ = "chat";
  std::string scenario_ = "shared";
  std::optional<uint32_t> concurrency_;
  uint32_t rounds_ = 1;
  uint32_t warmup_ = 1;
  std::optional<uint32_t> prefix_tokens_;
  std::optional<uint32_t> turns_;
  std::optional<uint32_t> tail_tokens_;
  std::optional<uint64_t> seed_;
  std::optional<std::string> trace_;
  std::optional<std::string> json_;
  std::optional<std::string> html_;
  LoadTarget target_;  // What both servers have in common.
  LoadPlan::Options plan_;
  LoadPace pace_;
  bool tokens_measured_ = false;  // By the first server's tokenizer.
  Report report_;
};

}  // namespace

std::unique_ptr<Command> MakeBenchServeCommand() { return std::make_unique<BenchServeCommand>(); }

}  // namespace kvasir
