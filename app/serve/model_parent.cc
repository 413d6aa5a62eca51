#include "serve/model_parent.h"

#include <netinet/in.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstring>
#include <list>
#include <random>
#include <set>
#include <utility>

#include "api/routes.h"
#include "base/byte_size.h"
#include "base/counted.h"
#include "base/machine_share.h"
#include "cli/file_limit.h"
#include "cli/model_path.h"
#include "cli/output.h"
#include "cli/router_drain.h"
#include "cli/signals.h"
#include "hub/kept_models.h"
#include "io/hub_access.h"
#include "route/door.h"
#include "serve/parent_requests.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kParentTurn{50};
constexpr uint32_t kMaxSharers = 3;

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

// A socket that is bound and does not listen keeps its port for a child, also while that one sleeps.
StatusOr<uint32_t> HoldPort(const Descriptor& socket) {
  sockaddr_in address = {
      .sin_family = AF_INET, .sin_port = 0, .sin_addr = {htonl(INADDR_LOOPBACK)}, .sin_zero = {}};
  socklen_t bytes = sizeof(address);
  auto* const any = reinterpret_cast<sockaddr*>(&address);
  const int on = 1;
  if (::bind(socket.get(), any, bytes) != 0 || ::getsockname(socket.get(), any, &bytes) != 0 ||
      ::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) != 0) {
    return Internal("cannot get a port on 127.0.0.1 for a model's server: {}",
                    std::strerror(errno));
  }
  return ntohs(address.sin_port);
}

// Completes the links. `ports` must live as long as the host.
Status Offer(std::vector<ParentLink>& models, RouteDoor::Options* options,
             std::list<Descriptor>* ports) {
  std::set<std::string> names;
  for (ParentLink& link : models) {
    for (const std::string& name : link.names) {
      if (names.insert(name).second) continue;
      return InvalidArgument(
          "two models are called {}; give one of them served-model-name under [model {}] in the "
          "configuration file",
          name, link.typed);
    }
    KV_ASSIGN_OR_RETURN(
        link.port, HoldPort(ports->emplace_back(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0))));
    link.pass = options->parent_pass;
    link.memory_bytes = options->host.memory_bytes;
    link.sharers =
        std::min({static_cast<uint32_t>(models.size()), options->host.max_running, kMaxSharers});
    KV_ASSIGN_OR_RETURN(EngineAddress address,
                        ParseEngineAddress(fmt::format("http://127.0.0.1:{}", link.port)));
    options->host.models.push_back(
        {link.names, std::move(address), link.Text(),
         std::make_shared<Descriptor>(::memfd_create("pins", MFD_CLOEXEC)), link.places});
  }
  return OkStatus();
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
  options.AddFlag("--all", &all_, "Offer every model of `kvasir list`").Group(group);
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

Status ModelParent::AddKeptModels(const std::string& models_dir,
                                  std::vector<ParentLink>* models) const {
  if (!all_) return OkStatus();
  KV_ASSIGN_OR_RETURN(const HubAccess hub, HubAccess::FromEnvironment());
  for (const KeptModel& kept : ListKeptModels(ModelsFolder(models_dir), hub.cache)) {
    const auto is_same = [&kept](const ParentLink& link) {
      return std::ranges::count(link.names, kept.name) > 0;
    };
    if (!kept.finished || kept.name.ends_with(":MMPROJ") || kept.name.ends_with(kRepackedSuffix) ||
        std::ranges::any_of(*models, is_same))
      continue;
    const bool is_repository = kept.name.find('/') != std::string::npos;
    models->push_back({.typed = kept.name,
                       .model = is_repository ? kept.name : kept.place,
                       .names = {kept.name}});
  }
  if (!models->empty()) return OkStatus();
  return InvalidArgument("--all: there are no models yet; `kvasir pull OWNER/REPO` downloads one");
}

Status ModelParent::Run(Door door, std::vector<ParentLink> models, FileWatch& files) const {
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
  MakeRoomForConnections(door.http.max_connections);
  std::list<Descriptor> ports;
  KV_RETURN_IF_ERROR(Offer(models, &options, &ports));

  BlockSignals();
  ::signal(SIGCHLD, SIG_DFL);  // If it were ignored, how a child has ended would be lost.
  const SteadyClock clock;
  ParentRequests own(door.api, std::move(models));
  options.before_relay = std::bind_front(&ParentRequests::Handle, &own);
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
  server->Start();
  SayOffered(options, *server);
  for (int turn = 1; !SignalWithin(kParentTurn);
       turn = (turn + 1) % (FileWatch::kTurn / kParentTurn)) {
    router.OnTime();
    if (turn == 0 && files.Poll()) router.SignalChildren(SIGHUP);
  }
  DrainRouter(*server, router, door.drain_timeout_s);
  return OkStatus();
}

}  // namespace kvasir
