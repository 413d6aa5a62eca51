// kvasir route: passes requests on to several engines.
//
// Threads: the main thread waits for signals and reads the list of engines. The HTTP server has another one,
// and so has each DNS name.

#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <system_error>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "cli/command.h"
#include "cli/key_flags.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "cli/text_input.h"
#include "cli/tls_flags.h"
#include "cluster/engine_list.h"
#include "door/ollama_spelling.h"
#include "door/routes.h"
#include "http/server.h"
#include "io/dns_watch.h"
#include "io/file_limit.h"
#include "io/file_watch.h"
#include "io/hanging_files.h"
#include "io/signals.h"
#include "io/terminal.h"
#include "route/door.h"
#include "server/flags/listen_access.h"
#include "server/parent/router_drain.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kRouteTurn{250};

std::string PolicyProblem(const std::string& text) {
  return RoutePolicyFromName(text).has_value()
             ? std::string()
             : fmt::format("must be one of {}, is {}", kRoutePolicyNames, text);
}

class RouteCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"route"}; }
  std::string description() const override {
    return "Load-balance requests over several servers, with cache-aware routing";
  }
  std::vector<std::string> usual_options() const override {
    return {"--engines", "--host", "--port", "--api-key", "--policy"};
  }

  void Register(Options& options) override {
    options
        .Add("URL,--engine", &urls_,
             "Servers, such as http://127.0.0.1:8081, or all behind a DNS name: "
             "dns+http://NAME:PORT or dnssrv+http://NAME")
        .Type("URL")
        .ManyValues();
    options
        .Add("--engines", &engines_file_,
             "File with a server's URL and optional API key in each line; # "
             "begins a comment. It is read again when it changes")
        .Type("FILE");
    options.Add("--host", &host_, "Address to listen on").Type("ADDRESS").ShowDefault();
    options.Add("--port", &port_, "Port to listen on; 0 chooses a free one")
        .Type("N")
        .Range(0, 65535)
        .ShowDefault();
    options
        .Add("--policy", &policy_,
             "Routing policy: time (cache-aware, by estimated cost), or, for comparison, "
             "hash, longest-prefix, least-busy, two-choices, random or round-robin")
        .Type("NAME")
        .Check(PolicyProblem)
        .ShowDefault();
    options
        .Add("--ttft-limit", &first_token_limit_s_,
             "Refuse a request (429) if its estimated time to first token (TTFT) exceeds this; 0: "
             "no limit")
        .Type("SECONDS")
        .Range(0, 86'400)
        .ShowDefault();
    options
        .Add("--hang-timeout", &hang_timeout_s_,
             "How long a stream waits for failover to another server")
        .Type("SECONDS")
        .Range(1, 86'400)
        .ShowDefault();
    options
        .Add("--max-connections", &max_connections_,
             "Maximum open connections; others get 503 (default: half of the files that the "
             "process may open)")
        .Type("N")
        .Range(1, 1'000'000);
    options
        .Add("--drain-timeout", &drain_timeout_s_,
             "How long running requests may continue after SIGTERM")
        .Type("SECONDS")
        .Range(0, 86'400)
        .ShowDefault();
    AddHttpOptions(options, http_, "");
    AddMetricsPort(options, metrics_port_);
    options.AddFlag("--log-json", &log_json_, "Write the log as JSON");
    keys_.Register(options, "Keys");
    tls_.Register(options, "HTTPS");
    tls_.RegisterServerCa(options, "HTTPS");
    AddEtcdOptions(options, etcd_, "Servers found through etcd");
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(
        CheckListenAccess(ListenerKind::kRouter, host_, keys_.given(), keys_.is_open));
    FileWatch files;
    std::unique_ptr<EngineList> announced;
    if (etcd_.url.has_value()) {
      KV_ASSIGN_OR_RETURN(const EtcdAccess access, etcd_.Access(*etcd_.url, "--etcd"));
      KV_ASSIGN_OR_RETURN(announced, EngineList::Open(access, LogLine));
      announced_ = announced->urls();
    }
    AwaitFiles({engines_file_.value_or(""), keys_.file});
    if (engines_file_.has_value()) {
      KV_ASSIGN_OR_RETURN(engine_lines_, ReadLines(*engines_file_));
    }
    KV_ASSIGN_OR_RETURN(std::vector<EngineAddress> engines, ReadEngines());
    if (engines.empty() && announced == nullptr && names_.empty()) {
      return InvalidArgument(
          "no servers are given; add their URLs, a file with --engines, or --etcd");
    }
    BlockSignals();
    RouteDoor::Options options = DoorOptions();
    KV_ASSIGN_OR_RETURN(options.api_keys, keys_.Read());
    const SteadyClock clock;
    RouteDoor door(options, clock);
    KV_ASSIGN_OR_RETURN(HttpServer::Options http, HttpOptions());
    KV_RETURN_IF_ERROR(tls_.Apply(files, http));
    http.error_body = FormatRejection;
    http.rewrite_path = NormalizeOllamaPath;
    http.on_rejection = [&door](const HttpRejection& rejection) { door.NoteRejection(rejection); };
    http.has_right_key = std::bind_front(&ApiKeys::Admits, &door.keys());
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> server,
                        HttpServer::Create(std::move(http), door.Routes()));
    door.Attach(*server);
    KV_ASSIGN_OR_RETURN(
        const std::unique_ptr<HttpServer> metrics,
        metrics_port_.Serve(host_, files, [&door](const auto& done) { door.ReadMetrics(done); }));
    const auto key_watch =
        keys_.Watch(files, options.api_keys, std::bind_front(&RouteDoor::SetKeys, &door));
    etcd_.Watch(files);
    WatchEngines(files, &door);
    const size_t count = engines.size();
    door.SetEngines(std::move(engines));
    server->Start();
    Announce(fmt::format("kvasir {}: routing on {} to {} (policy {})", KVASIR_VERSION,
                         server->url(), Counted(count, "server"), policy_));
    while (!SignalWithin(kRouteTurn)) {
      door.OnTime();
      files.Poll();
      if (!ListChanged(announced.get()) && !NamesChanged()) continue;
      if (const Status status = RereadEngines(&door); !status.ok())
        LogLine(fmt::format("the list of servers stays as it is: {}", MessageOf(status)));
    }
    DrainRouter(*server, door, drain_timeout_s_);
    return kExitOk;
  }

 private:
  struct Name {
    std::shared_ptr<DnsWatch> watch;
    DnsWatch::Urls urls;  // As last seen.
  };
  using Names = std::map<std::string, Name>;  // By URL.

  RouteDoor::Options DoorOptions() const {
    RouteDoor::Options options;
    options.chooser.policy = *RoutePolicyFromName(policy_);
    options.first_token_limit_us = static_cast<TimeUs>(first_token_limit_s_ * 1e6);
    options.hang_timeout = std::chrono::milliseconds(static_cast<int64_t>(hang_timeout_s_ * 1000));
    options.version = KVASIR_VERSION;
    options.log = [](std::string_view line) { LogLine(line); };
    options.log_request = LogRecord;
    options.log_json = log_json_;
    options.log_short = IsTerminal(STDERR_FILENO) && !log_json_;
    if (options.log_short) options.log_request = LogLine;
    return options;
  }

  StatusOr<size_t> MaxConnections() const {
    const auto [file_count, most] = RaiseFileLimit();
    if (max_connections_.value_or(0) > most) {
      return InvalidArgument(
          "--max-connections {}: this process may open {} files, enough for {}; ulimit -n "
          "raises that",
          *max_connections_, file_count, Counted(most, "connection"));
    }
    return max_connections_.value_or(static_cast<uint32_t>(most));
  }

  StatusOr<HttpServer::Options> HttpOptions() const {
    HttpServer::Options options;
    options.host = host_;
    options.port = static_cast<uint16_t>(port_);
    options.threads = 1;  // HttpUpstream
    KV_ASSIGN_OR_RETURN(options.max_connections, MaxConnections());
    options.max_body_bytes = kMaxBodyBytes;
    options.keep_alive_comment_interval = {};  // The engines send their own.
    KV_RETURN_IF_ERROR(http_.Apply(keys_.given(), &options));
    ShareOneHeap();
    return options;
  }

  // Adds the server of a line, or all that its DNS name stands for. `names` gets that name.
  Status AddEngines(std::string_view line, Names* names,
                    std::vector<EngineAddress>* engines) const {
    const std::optional<std::string_view> plain = WithoutDnsPrefix(line);
    KV_ASSIGN_OR_RETURN(const EngineAddress engine, ParseEngineAddress(plain.value_or(line)));
    if (!plain.has_value()) {
      engines->push_back(engine);
      return OkStatus();
    }
    const std::string url(line.substr(0, line.find_first_of(" \t")));
    Name& name = (*names)[url];
    if (const auto known = names_.find(url); known != names_.end()) name = known->second;
    if (name.watch == nullptr) {
      KV_ASSIGN_OR_RETURN(
          name.watch, DnsWatch::Open(url, {.keeps_host_names = engine.url.tls, .log = LogLine}));
    }
    name.urls = name.watch->urls();
    for (const std::string& found : name.urls) {
      KV_ASSIGN_OR_RETURN(engines->emplace_back(), ParseEngineAddress(found));
      engines->back().key = engine.key;
    }
    return OkStatus();
  }

  StatusOr<std::vector<EngineAddress>> ReadEngines() {
    std::vector<EngineAddress> engines;
    Names names;
    for (const std::string& text : urls_) KV_RETURN_IF_ERROR(AddEngines(text, &names, &engines));
    for (const std::string& text : announced_) {
      StatusOr<EngineAddress> engine = ParseEngineAddress(text);
      if (engine.ok()) {
        engines.push_back(*std::move(engine));
      } else {  // Must not keep the others away.
        LogLine(fmt::format("etcd has a wrong server: {}", MessageOf(engine.status())));
      }
    }
    for (size_t i = 0; i < engine_lines_.size(); ++i) {
      KV_RETURN_IF_ERROR(WithPrefix(AddEngines(engine_lines_[i], &names, &engines),
                                    fmt::format("{}: server {}", *engines_file_, i + 1)));
    }
    names_ = std::move(names);
    return engines;
  }

  void WatchEngines(FileWatch& files, RouteDoor* door) {
    const std::string path = engines_file_.value_or("");
    const auto read = [this, door, path]() -> StatusOr<FileWatch::Take> {
      KV_ASSIGN_OR_RETURN(const std::vector<std::string> lines, ReadLines(path));
      return FileWatch::Take([this, door, lines] {
        engine_lines_ = lines;
        return RereadEngines(door);
      });
    };
    files.Add({"the servers", {path}, read});
  }

  bool ListChanged(const EngineList* list) {
    if (list == nullptr) return false;
    std::vector<std::string> urls = list->urls();
    return urls != std::exchange(announced_, urls);
  }

  bool NamesChanged() {
    bool changed = false;
    for (auto& [url, name] : names_) {
      const DnsWatch::Urls urls = name.watch->urls();
      changed |= urls != std::exchange(name.urls, urls);
    }
    return changed;
  }

  // A file that is wrong, missing or empty for a moment changes nothing.
  Status RereadEngines(RouteDoor* door) {
    KV_ASSIGN_OR_RETURN(std::vector<EngineAddress> engines, ReadEngines());
    if (engines.empty()) return InvalidArgument("the list would be empty");
    LogLine(fmt::format("{} in the list", Counted(engines.size(), "server")));
    door->SetEngines(std::move(engines));
    return OkStatus();
  }

  // Enough for requests with images. Engines have limits of their own.
  static constexpr size_t kMaxBodyBytes = 64 << 20;

  std::vector<std::string> urls_;
  std::optional<std::string> engines_file_;
  std::vector<std::string> engine_lines_;  // As that file last had them.
  HttpFlags http_;
  TlsFlags tls_;
  MetricsPort metrics_port_;
  bool log_json_ = false;
  KeyFlags keys_;
  EtcdFlags etcd_;
  std::vector<std::string> announced_;  // Addresses of the servers that etcd knows.
  Names names_;
  std::string host_ = "127.0.0.1";
  uint32_t port_ = 8080;
  std::string policy_ = "time";
  float first_token_limit_s_ = 0.0f;
  float hang_timeout_s_ = 30.0f;
  std::optional<uint32_t> max_connections_;
  float drain_timeout_s_ = 30.0f;
};

}  // namespace

std::unique_ptr<Command> MakeRouteCommand() { return std::make_unique<RouteCommand>(); }

}  // namespace kvasir
