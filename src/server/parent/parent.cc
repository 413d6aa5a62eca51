#include "server/parent/parent.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <random>
#include <utility>

#include "base/byte_size.h"
#include "base/counted.h"
#include "base/machine_share.h"
#include "catalog/ollama_store.h"
#include "io/disk_calls.h"
#include "io/file_limit.h"
#include "io/hub_access.h"
#include "io/log.h"
#include "io/signals.h"
#include "route/error_reply.h"
#include "server/model/default_draft.h"
#include "server/parent/router_drain.h"
#include "server/prompt_watch.h"
#include "server/shelf_link.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kParentTurn{50};
constexpr TimeUs kCloseShelfUs = 10'000'000;

// A tenth stays for the system, the parent and the bodies of requests.
uint64_t MemoryForChildren(const ModelSettings& model) {
  return model.StatedBytesOr(CapacityBytes()) / 10 * 9;
}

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

// The models that the user has named or pulled. The default draft is pulled for another model's sake.
size_t ChosenModelCount(const Parent::Options& models, const std::vector<LocalModel>& pulled) {
  size_t count = models.named.size();
  for (const LocalModel& kept : pulled) {
    const auto is_same = [&kept](const auto& named) {
      return std::ranges::count(named.first.served_names, kept.short_name) > 0;
    };
    const bool is_accessory = kept.type == "MMPROJ" || kept.type == "MTP" || kept.is_removable ||
                              kept.is_superseded || kept.source == kDefaultDraft;
    if (kept.is_finished && !is_accessory && std::ranges::none_of(models.named, is_same)) ++count;
  }
  return count;
}

}  // namespace

RouteDoor::Options Parent::DoorOptions(const ApiService::Options& api) {
  RouteDoor::Options door;
  door.api_keys = api.api_keys;
  if (api.request_timeout_us > 0) door.request_timeout_us = api.request_timeout_us;
  door.version = api.version;
  door.log = LogLine;
  door.log_request = api.log;
  door.log_json = api.log_json;
  door.log_short = api.log_short;
  door.servers_share_log = true;
  door.responses = [shelf = api.responses] { return shelf->numbers(); };
  door.page = api.page;
  door.greets_as_ollama = options_.is_ollama;
  door.host.refuses_unknown_names = options_.is_ollama;
  door.parent_pass = RandomPass();
  door.host.memory_bytes = MemoryForChildren(config_.model);
  if (const uint32_t most = options_.max_running.value_or(config_.model.device == "gpu" ? 1 : 0))
    door.host.max_running = most;
  if (options_.sleep_idle_s > 0)
    door.host.sleep_after_us = static_cast<TimeUs>(options_.sleep_idle_s * 1e6);
  door.host.prompts = named_prompts_;
  door.host.instruct = [this](const HostedModel& offer) { return prompts_->Instruct(offer); };
  door.host.on_time = [this] {
    requests_->OnTime();
    prompts_->OnTime();
    if (watch_.has_value()) watch_->OnTime();
  };
  door.before_relay = [this](const auto& exchange, RoutedRequest& routed, const auto& relay) {
    if (const std::optional<ApiError> refusal = prompts_->RefusalOf(*exchange, routed))
      return ReplyRouteError(*exchange, *refusal);
    // `relay` keeps `routed` alive.
    const auto handle = [=, this, &routed] { requests_->Handle(exchange, routed, relay); };
    watch_ ? watch_->BeforeRequest(exchange->request(), routed.fields, handle) : handle();
  };
  if (options_.searches())
    door.before_list = [this](const auto&... arguments) { watch_->BeforeList(arguments...); };
  return door;
}

Status Parent::OpenCatalog(RouteDoor::Options* door) {
  ModelCatalog::Options catalog = {.common = {config_, door->parent_pass, door->host.memory_bytes},
                                   .configure = options_.configure,
                                   .limits = door->host};
  catalog.common.shelf_port = shelf_server_->port();
  catalog.common.has_keys = !door->api_keys.empty();
  CatalogPlaces places;
  if (options_.offers_all) {
    KV_ASSIGN_OR_RETURN(const HubAccess hub, HubAccess::FromEnvironment());
    places = {ModelsFolder(config_.model.models_dir), hub.cache};
    // Another program's download must not break the clients of a single model.
    door->host.first_takes_unknown_names = ChosenModelCount(options_, ScanCatalog(places)) == 1;
  }
  if (options_.is_ollama) {
    places.ollama_stores = OllamaStores();
    WarnOfUnreadStores();
  }
  if (options_.searches()) catalog.search = std::bind_front(ScanOffers, places);
  catalog_.emplace(std::move(catalog));
  for (const auto& [own, files] : options_.named) KV_RETURN_IF_ERROR(catalog_->Add(own, files));
  return OkStatus();
}

Status Parent::Listen(const ClientAccess& access) {
  KV_ASSIGN_OR_RETURN(HttpServer::Options http, config_.HttpOptions(access));
  if (!config_.http.request_memory.has_value())
    http.memory_bytes = std::max(http.memory_bytes, kRequestMemoryWithImagesBytes);
  http.threads = 1;  // HttpUpstream requires it.
  http.on_rejection = [this](const HttpRejection& rejection) { door_->NoteRejection(rejection); };
  http.has_right_key = [this](const HttpRequest& request) { return door_->keys().Admits(request); };
  MakeRoomForConnections(http.max_connections);
  BlockSignals();
  ::signal(SIGCHLD, SIG_DFL);  // If it were ignored, how a child has ended would be lost.

  ApiService::Options api = config_.ApiOptions(access);
  KV_ASSIGN_OR_RETURN(api.responses, opener_.OpenResponses());
  shelf_ = api.responses;
  requests_.emplace(api.responses, options_.models_keep_responses, opener_.OldResponsesUntil());
  RouteDoor::Options door = DoorOptions(api);
  KV_ASSIGN_OR_RETURN(shelf_server_,
                      ShareShelf(api.responses, requests_->read_responses(), door.parent_pass));
  KV_RETURN_IF_ERROR(OpenCatalog(&door));
  const ModelCatalog::Changes offers = catalog_->Update();
  if (offers.models.empty())
    return InvalidArgument("{}: there are no models yet; `kvasir pull OWNER/REPO` downloads one{}",
                           options_.offers_all ? "--all" : "--ollama",
                           options_.is_ollama ? ", and OLLAMA_MODELS names Ollama's folder" : "");
  if (offers.models.size() < options_.named.size())
    return Internal("a model got no port on 127.0.0.1; raise `ulimit -n`, or name fewer models");
  door.host.models = offers.models;
  ModelHost& host = door_.emplace(door, clock_).host();
  door_->abandoned().KeepClearsIn(opener_.ClearTimesPath());
  host.SetAliases(offers.aliases);
  host.SetRefusals(offers.refusals);
  KV_RETURN_IF_ERROR(prompts_.emplace(*named_prompts_, host).Open(*catalog_));
  StoredPrompts stored_prompts;
  stored_prompts.AddThoseIn(config_.stores.HomeOfPrompts());
  requests_->Attach(host, door_->keys(), std::move(stored_prompts));
  KV_ASSIGN_OR_RETURN(http_, HttpServer::Create(std::move(http), door_->Routes()));
  door_->Attach(*http_);
  if (options_.searches()) watch_.emplace(*catalog_, host);
  opener_.AnnounceResponses();
  return OkStatus();
}

void Parent::Start() {
  std::vector<std::string> names;
  for (const uint32_t engine : door_->host().Engines()) names.push_back(door_->host().name(engine));
  http_->Start();
  Announce(fmt::format("kvasir {}: listening on {}, offering {}", KVASIR_VERSION, http_->url(),
                       fmt::join(names, ", ")));
  Announce(fmt::format(
      "kvasir: ready on {} ({} in {} of memory; each loads when a request names it)", http_->url(),
      Counted(names.size(), "model"), ShownBytes(MemoryForChildren(config_.model))));
}

void Parent::Run(FileWatch& files) {
  opener_.login.WatchClient(files);
  opener_.etcd.Watch(files);
  PromptWatch prompt_watch(files, *named_prompts_,
                           std::bind_front(&ParentPrompts::Check, &*prompts_));
  for (int64_t turn = 1; !SignalWithin(kParentTurn); ++turn) {
    door_->OnTime();
    if (turn % (FileWatch::kTurn / kParentTurn) != 0) continue;
    const bool got_sighup = files.Poll();
    if (got_sighup) door_->SignalChildren(SIGHUP);
    prompt_watch.Poll(clock_.Now());
  }
  DrainRouter(*http_, *door_, config_.drain_timeout_s);
  DiskCalls closing(kCloseShelfUs);
  closing.Post([shelf = shelf_] { shelf->Close(); });
  if (closing.Wait()) return;
  PrintError("kvasir: stopped before all stored responses and deletions were saved\n");
  std::quick_exit(kExitOk);
}

}  // namespace kvasir
