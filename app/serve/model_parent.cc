#include "serve/model_parent.h"

#include <algorithm>
#include <chrono>
#include <csignal>
#include <random>
#include <utility>

#include "api/routes.h"
#include "base/byte_size.h"
#include "base/counted.h"
#include "base/machine_share.h"
#include "cli/command_line.h"
#include "cli/file_limit.h"
#include "cli/model_path.h"
#include "cli/output.h"
#include "cli/router_drain.h"
#include "cli/signals.h"
#include "hub/kept_models.h"
#include "io/hub_access.h"
#include "serve/model_watch.h"
#include "serve/parent_requests.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kParentTurn{50};

// A tenth stays for the system, the parent and the bodies of requests.
uint64_t MemoryForChildren() { return CapacityBytes() / 10 * 9; }

void MakeRoomForConnections(size_t count) {
  const RelayRoom room = RaiseFileLimit();
  if (count <= room.connection_count) return;
  LogLine(
      fmt::format("warning: this process may open {} files, enough for {} at a time, and further "
                  "ones may get 503; "
                  "raise `ulimit -n` to {}, or lower --max-connections",
                  room.file_count, Counted(room.connection_count, "request"), FilesToRelay(count)));
}

std::string RandomPass() {
  std::random_device random;
  return fmt::format("{:08x}{:08x}{:08x}{:08x}", random(), random(), random(), random());
}

StatusOr<ModelCatalog::Changes> FirstOffers(ModelCatalog& catalog,
                                            const ModelParent::Models& models) {
  for (const auto& [link, files] : models.named) KV_RETURN_IF_ERROR(catalog.Add(link, files));
  ModelCatalog::Changes offers = catalog.Update();
  if (offers.models.empty()) {
    return InvalidArgument(
        "--all: there are no models yet; `kvasir pull OWNER/REPO` downloads one");
  }
  std::vector<std::string> typed;
  for (const auto& [link, offer] : offers.models) typed.push_back(link.typed);
  WarnOfUnusedSections(offers.models.front().first.arguments, typed);
  return offers;
}

// The models that the user has named or pulled.
size_t ChosenModelCount(const ModelParent::Models& models, const std::string& hub_cache) {
  size_t count = models.named.size();
  for (const KeptModel& kept : ListKeptModels(ModelsFolder(models.models_dir), hub_cache)) {
    const auto is_same = [&kept](const auto& named) {
      return std::ranges::count(named.first.names, kept.name) > 0;
    };
    const bool is_accessory = kept.name.ends_with(":MMPROJ") || kept.name.ends_with(":MTP") ||
                              kept.name.ends_with(kRepackedSuffix);
    if (kept.finished && !is_accessory && std::ranges::none_of(models.named, is_same)) ++count;
  }
  return count;
}

void SayOffered(const RouteDoor::Options& options, const HttpServer& server) {
  std::string names;
  for (const OfferedModel& model : options.host.models)
    names += (names.empty() ? "" : ", ") + model.names.front();
  Announce(
      fmt::format("kvasir {}: listening on {}, offering {}", KVASIR_VERSION, server.url(), names));
  Announce(fmt::format(
      "kvasir: ready on {} ({} in {} of memory; each loads when a request names it)", server.url(),
      Counted(options.host.models.size(), "model"), ShownBytes(options.host.memory_bytes)));
}

}  // namespace

void ModelParent::Register(Options& options) {
  const char* const group = "Several models";
  options
      .AddFlag("--all", &all_,
               "Offer every model in --models-dir and the hub's cache, also later ones")
      .Group(group);
  options
      .Add("--models-max", &max_running_,
           "Maximum models loaded at a time (default: as many as fit; 1 on a GPU)")
      .Type("N")
      .Range(0, 1'000'000)
      .Group(group);
  options
      .Add("--sleep-idle-seconds", &sleep_idle_s_,
           "Unload a model that was idle for this long (default: -1, never)")
      .Type("SECONDS")
      .Range(-1, 1e9)
      .Group(group);
}

RouteDoor::Options ModelParent::OptionsOf(const Door& door) const {
  RouteDoor::Options options;
  options.api_keys = door.api.api_keys;
  if (door.api.request_timeout_us > 0) options.request_timeout_us = door.api.request_timeout_us;
  options.version = KVASIR_VERSION;
  options.log = [](std::string_view line) { LogLine(line); };
  options.log_request = LogRecord;
  options.log_json = IsLogJson();
  options.hides_other_keys = door.keys.given() && door.metrics_port.given();
  options.page = door.api.page;
  options.parent_pass = RandomPass();
  options.host.memory_bytes = MemoryForChildren();
  if (const uint32_t most = max_running_.value_or(door.on_gpu ? 1 : 0); most > 0)
    options.host.max_running = most;
  if (sleep_idle_s_ > 0) options.host.sleep_after_us = static_cast<TimeUs>(sleep_idle_s_ * 1e6);
  return options;
}

Status ModelParent::Run(Door door, Models models, FileWatch& files) const {
  RouteDoor::Options options = OptionsOf(door);
  MakeRoomForConnections(door.http.max_connections);
  models.catalog.pass = options.parent_pass;
  models.catalog.limits = options.host;
  if (all_) {
    KV_ASSIGN_OR_RETURN(const HubAccess hub, HubAccess::FromEnvironment());
    // Another program's download must not break the clients of a single model.
    options.host.first_takes_unknown_names = ChosenModelCount(models, hub.cache) == 1;
    models.catalog.search =
        std::bind_front(FindLocalModels, ModelsFolder(models.models_dir), hub.cache);
  }
  ModelCatalog catalog(models.catalog);
  KV_ASSIGN_OR_RETURN(const ModelCatalog::Changes offers, FirstOffers(catalog, models));

  BlockSignals();
  ::signal(SIGCHLD, SIG_DFL);  // If it were ignored, how a child has ended would be lost.
  const SteadyClock clock;
  ParentRequests own(door.api);
  for (const auto& [link, offer] : offers.models) {
    own.Offer(link);
    options.host.models.push_back(offer);
  }
  std::optional<ModelWatch> watch;
  options.before_relay = [&](const auto& exchange, const RoutedRequest& routed, const auto& relay) {
    // `relay` keeps `routed` alive.
    const auto handle = [&own, exchange, &routed, relay] { own.Handle(exchange, routed, relay); };
    watch ? watch->BeforeRequest(exchange->request(), handle) : handle();
  };
  if (all_)
    options.before_list = [&](const auto&... arguments) { watch->BeforeList(arguments...); };
  options.host.on_time = [&own] { own.OnTime(); };
  RouteDoor router(options, clock);
  own.Attach(router.host(), router.keys());
  const std::string host = door.http.host;
  door.http.threads = 1;  // HttpUpstream
  door.http.error_body = FormatRejection;
  door.http.on_rejection = [&router](const HttpRejection& rejection) {
    router.NoteRejection(rejection);
  };
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> server,
                      HttpServer::Create(std::move(door.http), router.Routes()));
  router.Attach(*server);
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> metrics,
                      door.metrics_port.Serve(
                          host, files, [&router](const auto& done) { router.ReadMetrics(done); }));
  door.keys.Watch(files, [&router](const auto& keys) { router.SetKeys(keys); });
  router.host().SetAliases(offers.aliases);
  if (all_) watch.emplace(catalog, router.host(), own);
  server->Start();
  SayOffered(options, *server);
  for (int turn = 1; !SignalWithin(kParentTurn);
       turn = (turn + 1) % (FileWatch::kTurn / kParentTurn)) {
    router.OnTime();
    if (turn == 0 && files.Poll()) router.SignalChildren(SIGHUP);
  }
  DrainRouter(*server, router, door.drain_timeout_s);
  watch.reset();  // Its thread posts to the server.
  return OkStatus();
}

}  // namespace kvasir
