#include "server/server.h"

#include <fmt/ranges.h>
#include <unistd.h>

#include <chrono>
#include <cstdlib>
#include <future>
#include <utility>

#include "api/dispatch.h"
#include "api/prompt/named_start.h"
#include "base/counted.h"
#include "catalog/replacement.h"
#include "cluster/announcement.h"
#include "cluster/engine_list.h"
#include "door/routes.h"
#include "engine/encoder_engine.h"
#include "engine/loading/assembly.h"
#include "engine/prompts/prompt_of_chat.h"
#include "hub/quantize.h"
#include "io/disk_calls.h"
#include "io/file_limit.h"
#include "io/log.h"
#include "io/signals.h"
#include "model/config/kv_support.h"
#include "server/kept_pins.h"
#include "server/kv_eraser.h"
#include "server/model/fast_hint.h"
#include "server/model/model_flags.h"
#include "server/model/model_templates.h"
#include "server/model/weight_cache.h"
#include "server/model_card.h"
#include "server/prompt_files.h"
#include "server/prompt_watch.h"
#include "server/shelf_link.h"
#include "text/chat/template_choice.h"
#include "text/jinja/json.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kPoll{50};
// The time for replies that are already written to reach their clients.
constexpr std::chrono::milliseconds kFlush{2'000};
// The same after a second signal.
constexpr std::chrono::milliseconds kFlushAtOnce{500};
// The time for the stores to save the last KV.
constexpr std::chrono::seconds kCloseStores{10};

// The start waits so long for the libraries' first scans, which spares most first questions a 503. A
// child waits longer, because it is often started by a question.
constexpr TimeUs kFirstScanUs = 3'000'000, kChildsFirstScanUs = 20'000'000;

bool HasEnded(const auto& future) {
  return future.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
}

// Whether r8 would have shortened a prefill that has happened.
bool WouldGainFromFast(LoadedModel& model) {
  return model.cpu_runner() != nullptr &&
         model.cpu_runner()->prefill_times().attention_dominated() &&
         model.kv().layout().types == KvTypes{} &&
         UncoveredAttention(model.config(), KvType::kR8).empty();
}

// Returns whether it has warned.
bool WarnOfUnreachableGoal(const ServerConfig& config, const EngineSnapshot& engine) {
  const double speed = engine.scheduler.reachable_speed;
  if (speed == 0) return false;
  LogLine(fmt::format(
      "warning: --min-speed {} cannot be reached: {} decodes {:.1f} tokens/s for a single chat. "
      "The server aims at two thirds of that instead; lower --min-speed, or use a smaller model",
      config.min_speed, config.served_names.front(), speed));
  return true;
}

void SayIfTemplatePrintsDate(const ChatTemplate& chat_template) {
  const auto text_on = [&](const char* day) {
    ChatInput chat;
    chat.messages = jinja::ParseJson(R"([{"role": "user", "content": "Hi"}])").value();
    chat.now = ParseIsoTime(day).value();
    const StatusOr<RenderedChat> rendered =
        RenderChat(chat_template, chat, /*continue_final_message=*/false, nullptr);
    return rendered.ok() ? rendered->text.bytes() : std::string();
  };
  if (text_on("2026-01-01") == text_on("2026-01-02")) return;
  LogLine(
      "the chat template prints today's date, so cached prompts are computed again after midnight; "
      "--template-date YYYY-MM-DD prevents that");
}

bool IsConvertibleToR8(const ModelPath& model, const ModelConfig& config) {
  if (config.d_model % TraitsOf(WeightFormat::kR8).block_values != 0) return false;
  const StatusOr<bool> is_converted = IsFileInR8(model.path);
  return is_converted.ok() && !*is_converted;
}

// Mapped experts come from a repacked copy, and Kvasir copies none of Ollama's models unasked.
Status CheckCopyIsAllowed(const ServerConfig& config, const MemoryPlan& plan) {
  if (!plan.maps_experts || !config.model.preset.is_ollamas() || NamesWeightFolder(config.model))
    return OkStatus();
  return ResourceExhausted(
      "it does not fit into the available memory, and Kvasir does not copy Ollama's models "
      "unasked; --cache-weights DIR allows a copy in DIR, from which the experts are read");
}

Status SetTemplates(const ServerConfig& config, const TextModel& text, const Adapter* adapter,
                    ServedModel* served) {
  StatusOr<ModelTemplates> chosen =
      LoadTemplates(text, config.model.preset, config.template_source);
  if (!chosen.ok()) return WithPrefix(chosen.status(), config.model.shown());
  if (!chosen->problem.ok()) {
    PrintError("kvasir: {}: its chat template: {}; chat requests will be refused\n",
               adapter != nullptr ? adapter->path : config.model.shown(),
               MessageOf(chosen->problem));
  } else if (!chosen->choice.empty() && adapter == nullptr) {
    LogLine(fmt::format("{}: prompts follow {}", config.served_names.front(), chosen->choice));
  }
  if (chosen->chat.has_value()) {
    if (const Status shown = CheckShowsQuestion(*chosen->chat); !shown.ok()) {
      LogLine(fmt::format("warning: {}: chats will be refused, because {}",
                          adapter != nullptr ? adapter->path : config.model.shown(),
                          MessageOf(shown)));
    }
    served->chat_template.emplace(*std::move(chosen->chat))
        .set_defaults(config.thinking.Defaults());
  }
  if (chosen->spare.has_value()) {
    chosen->spare->set_defaults(config.thinking.Defaults());
    served->spare_template = std::make_shared<const ChatTemplate>(*std::move(chosen->spare));
  }
  served->examples = chosen->examples;
  served->takes_other_roles = config.model.preset.is_ollamas();
  return OkStatus();
}

}  // namespace

Status Server::Listen(const ClientAccess& access) {
  ApiService::Options api = config_.ApiOptions(access);
  KV_ASSIGN_OR_RETURN(HttpServer::Options http, config_.HttpOptions(access));
  if (const EtcdFlags& etcd = opener_.etcd; etcd.url.has_value()) {
    KV_ASSIGN_OR_RETURN(etcd_, etcd.Access(*etcd.url, "--etcd"));
    KV_ASSIGN_OR_RETURN(advertised_host_, etcd.AdvertisedHost(config_.host, "--host"));
  }
  // A child has its parent's limit, and the parent warns for all.
  if (parent_ == nullptr) RaiseFileLimitToServe(http.max_connections);
  ShareOneHeap();
  BlockSignals();
  if (parent_ != nullptr) {
    api.parent_pass = parent_->pass;
    api.tell_parent = &ParentLink::SayEnded;
    api.tell_prompt_status = &ParentLink::SayStatus;
  }
  if (parent_ != nullptr && parent_->shelf_port != 0) {
    api.responses =
        std::make_shared<ResponseShelf>(LinkToShelf(parent_->shelf_port, parent_->pass));
  } else {
    KV_ASSIGN_OR_RETURN(api.responses, opener_.OpenResponses());
  }
  ApiService& service = service_.emplace(std::move(api));
  if (parent_ != nullptr) {
    service.abandoned().LeaveEarlierClearsToParent();
  } else {
    service.abandoned().KeepClearsIn(opener_.ClearTimesPath());
  }
  http.on_rejection = std::bind_front(&ApiService::LogRejection, &service);
  http.has_right_key = [&service](const HttpRequest& request) {
    return service.TenantOf(request).has_value();
  };
  http.common_headers = [&service] { return service.LoadHeaders(); };
  KV_ASSIGN_OR_RETURN(http_, HttpServer::Create(std::move(http), HttpRoutesOf(service)));
  service.SetHttpServer(http_.get());
  http_->Start();
  return OkStatus();
}

Status Server::Load() {
  // The threads here are noexcept, so that a lack of memory ends the process where it happens.
  auto loader =
      std::async(std::launch::async, [&]() noexcept { return LoadEngine(served_.get()); });
  while (loader.wait_for(kPoll) != std::future_status::ready) {
    if (!SignalWithin(std::chrono::milliseconds(0))) continue;
    PrintError("kvasir: stopped while loading\n");
    std::quick_exit(kExitOk);  // No request has been accepted yet.
  }
  KV_RETURN_IF_ERROR(loader.get());
  KV_RETURN_IF_ERROR(OpenPrompts());
  if (served_->sees_images() && !config_.http.request_memory.has_value())
    http_->GrowMemoryTo(kRequestMemoryWithImagesBytes);
  if (parent_ != nullptr && opened_.model != nullptr)
    RestorePins(*served_->engine, opened_.model->kv(), *stores_.owners, opened_.adapters, clock_);
  opener_.AnnounceResponses();
  service_->SetReady(served_);
  if (opened_.model != nullptr) WarnOfShortContext();
  if (parent_ == nullptr) return OkStatus();
  LogLine(fmt::format("memory plan of {}: {}", config_.served_names.front(), opened_.plan.Text()));
  parent_->SayReady(opened_.plan);
  return OkStatus();
}

Status Server::CheckPrompt(const NamedPrompt& prompt) const {
  return StartOfNamedPrompt(*served_, prompt.text, service_->LocalTime(), prompt.pictures).status();
}

Status Server::OpenPrompts() {
  for (const NamedPrompts::Prompt& prompt : service_->prompts().all()) {
    // A parent has checked its texts, and one prompt must not keep the model from loading.
    if (parent_ == nullptr) KV_RETURN_IF_ERROR(AboutPrompt(*prompt, CheckPrompt(*prompt)));
  }
  // Converted texts reveal the documents, so they are saved only where their KV is.
  const bool keeps_texts = served_->home_of_prompts == opener_.DiskDirectory();
  const uint64_t quota = ParseKvDisk(opener_.disk).value_or(DiskStore::Options()).max_bytes;
  std::vector<std::string> folders;
  for (const NamedPrompts::Prompt& prompt : service_->prompts().all()) {
    const PromptFolder folder(served_->home_of_prompts, prompt->name);
    folder.Create();
    if (prompt->folder.empty()) continue;
    const TextCache kept(folder, keeps_texts ? prompt->folder : "", opener_.key,
                         quota == 0 ? UINT64_MAX : DiskSpace::MaxTextBytes(quota));
    libraries_.push_back(std::make_shared<ServedLibrary>(*prompt, *served_, kept));
    service_->AddLibrary(prompt->name, libraries_.back());
    folders.push_back(prompt->folder);
  }
  const bool has_prompts = !folders.empty() || !served_->stored_prompts.empty();
  if (keeps_texts && !opener_.DiskDirectory().empty() && has_prompts)
    text_sweeper_.emplace(served_->home_of_prompts, folders);
  const TimeUs deadline = clock_.Now() + (parent_ != nullptr ? kChildsFirstScanUs : kFirstScanUs);
  for (const auto& library : libraries_) library->AwaitFirstScan(deadline);
  return OkStatus();
}

Status Server::LoadEngine(ServedModel* served) {
  const ModelFlags& flags = config_.model;
  opener_.available_memory = flags.available_memory;
  opener_.NameModel(flags, config_.served_names.front());
  KV_RETURN_IF_ERROR(opener_.Prepare(flags));
  OpenNeeds needs = config_.Needs(parent_ != nullptr);
  needs.check_layout = [this](const KvLayout& layout) { return opener_.CheckSizes(layout); };
  if (parent_ != nullptr) {
    needs.shared_room = parent_->room();
    needs.reserve = [this](const MemoryPlan& plan) -> Status {
      KV_RETURN_IF_ERROR(CheckCopyIsAllowed(config_, plan));
      return parent_->Reserve(plan);
    };
  } else {  // Scripts take the address in this line for the server's, so a child must not print it.
    needs.on_loading = [&] {
      Announce(fmt::format("kvasir {}: listening on {}, loading {}", KVASIR_VERSION, http_->url(),
                           flags.shown()));
    };
  }
  KV_ASSIGN_OR_RETURN(opened_, config_.stages.given() ? OpenWithStages(std::move(needs))
                                                      : OpenModelOrEarlier(flags, needs));
  if (opened_.model == nullptr || !FindsBlocksOfOthers(flags.strategy())) {
    KV_ASSIGN_OR_RETURN(unused_stores_, opener_.OpenToErase());
  }
  return opened_.model != nullptr ? ServeDecoder(served) : ServeEncoder(served);
}

// Each version of the model that is tried gets new connections, and the stages follow it.
StatusOr<OpenedModel> Server::OpenWithStages(OpenNeeds needs) {
  KV_ASSIGN_OR_RETURN(const std::vector<std::string> addresses, config_.stages.Addresses());
  KV_ASSIGN_OR_RETURN(const ControlLogin login, opener_.login.Control());
  KV_ASSIGN_OR_RETURN(needs.stage_layer_counts, config_.stages.LayerCounts());
  needs.connect_stages = [&]() -> StatusOr<StageChain*> {
    stages_.reset();
    KV_ASSIGN_OR_RETURN(stages_, StageChain::Connect(addresses, login));
    return stages_.get();
  };
  StatusOr<OpenedModel> opened = OpenModelOrEarlier(config_.model, needs);
  KV_RETURN_IF_ERROR(runner_failure());
  return opened;
}

Status Server::runner_failure() const {
  if (stages_ != nullptr) return stages_->failure();
  const gpu::Device* const gpu = opened_.model != nullptr ? opened_.model->gpu() : nullptr;
  return gpu != nullptr ? gpu->failure() : OkStatus();
}

void Server::FinishDescription(ServedModel* served) const {
  served->card = CardOf(*opened_.source, served->chat_template, served->spare_template.get(),
                        config_, &served->text->sampling());
  served->draft_name = RepairUtf8(opened_.plan.draft_name);
  served->device = opened_.device.name;
  served->device_reason = RepairUtf8(opened_.device.reason);
  served->fingerprint =
      fmt::format("kvasir-{}-{}", KVASIR_VERSION, ToHex(served->root("")).substr(0, 8));
  served->truncates = config_.truncation == "auto";
  served->clock = &clock_;
  served->unused_stores = unused_stores_.pointers();
  served->home_of_prompts = opener_.HomeOfPrompts();
  served->stored_prompts.AddThoseIn(served->home_of_prompts);
}

Status Server::ServeEncoder(ServedModel* served) {
  const OpenedEncoder& encoder = *opened_.encoder;
  engine_ = std::make_unique<EncoderEngine>(*encoder.model, *encoder.team, clock_);
  served->request_engine = engine_.get();
  served->encoder = &encoder.model->settings();
  served->text = encoder.text.get();
  served->root = [weights = ToHex(DigestOf(encoder.model->digest()))](const std::string& salt) {
    return DigestOf(std::as_bytes(std::span<const char>(weights + salt)));
  };
  served->vocab_size = served->encoder->vocab_size;
  served->embedding_size = served->encoder->result_width;
  served->context_tokens = encoder.context_tokens;
  FinishDescription(served);
  return OkStatus();
}

Status Server::ServeDecoder(ServedModel* served) {
  LoadedModel& model = *opened_.model;
  if (model.gpu() != nullptr) model.gpu()->set_exits_on_failure(false);
  KV_ASSIGN_OR_RETURN(stores_,
                      opener_.Open(model.kv(), model.gpu(), config_.model.kv_evict == "lfu",
                                   opened_.plan.buffer_bytes));
  auto engine = AssembleEngine(model, opened_.plan, config_.Scheduling(model.runner()),
                               stores_.pointers(), stores_.buffers, clock_);
  Engine& decoder = *engine;
  engine_ = std::move(engine);
  const auto hosts =
      MediaFetcher::ParseHosts(fmt::to_string(fmt::join(config_.media_domains, ",")));
  if (hosts.ok()) media_ = std::make_unique<MediaFetcher>(*hosts);  // Otherwise the list is empty.
  if (config_.read_ahead == "on") next_turns_ = std::make_unique<NextTurns>();
  KV_RETURN_IF_ERROR(DescribeDecoder(decoder, {}, served));
  if (served->chat_template.has_value()) SayIfTemplatePrintsDate(*served->chat_template);
  for (const Adapter& adapter : opened_.adapters) {
    if (opened_.adapter_texts[adapter.id] == nullptr ||
        served->adapted.contains(adapter.text_digest))
      continue;
    const auto own = std::make_shared<ServedModel>();
    // A grammar keeps the masks that it has learned for only one tokenizer.
    if (&opened_.adapter_texts[adapter.id]->tokenizer() == &served->text->tokenizer())
      own->grammars = served->grammars;
    own->known_images = served->known_images;
    KV_RETURN_IF_ERROR(DescribeDecoder(decoder, {&adapter}, own.get()));
    served->adapted[adapter.text_digest] = own;
  }
  return OkStatus();
}

Status Server::DescribeDecoder(Engine& engine, const AdapterChoice& choice, ServedModel* served) {
  LoadedModel& model = *opened_.model;
  served->engine = &engine;
  served->request_engine = &engine;
  const TextModel& text = opened_.TextOf(choice);
  served->text = &text;
  served->adapters = opened_.adapters;
  served->relevance = model.relevance();
  served->decisions = model.decisions();
  served->sort_tools = config_.sort_tools;
  served->media = media_.get();
  KV_RETURN_IF_ERROR(SetTemplates(config_, text, choice.adapter, served));
  if (text.images() != nullptr && !served->sees_images()) {
    LogLine("the chat template writes no marker for images, so the model gets a note instead");
  }
  served->owners = stores_.owners;
  served->store_key = stores_.key_digest;
  served->remote_store = stores_.remote;
  served->root = [&model](const std::string& salt) { return model.Root(salt); };
  served->other_kv_types =
      RootsOfOtherKvTypes(model.weights().digest(), model.config(), model.kv().layout());
  served->vocab_size = model.config().vocab_size;
  served->embedding_size = model.config().d_model;
  served->context_tokens = model.context_tokens();
  if (model.memory_limits_context()) {
    served->unlimited_context_tokens = model.config().context_length;
  }
  KV_RETURN_IF_ERROR(config_.SetRequestDefaults(text.sampling(), served));
  served->block_tokens = model.kv().layout().block_tokens;
  served->cost = model.cost();
  served->next_turns = next_turns_.get();
  if (stages_ != nullptr) {
    served->append_stage_metrics = std::bind_front(&StageChain::AppendMetrics, stages_.get());
  }
  FinishDescription(served);
  return OkStatus();
}

// Warns at the start if the server will refuse requests that its model could answer.
void Server::WarnOfShortContext() const {
  const LoadedModel& model = *opened_.model;
  if (!model.memory_limits_context()) return;
  PrintError(
      "kvasir: warning: the KV memory ({}) has room for only {}; longer requests are refused. To "
      "allow the model's whole context, {}. If this is enough, --ctx {} removes this warning\n",
      !config_.model.kv_memory.empty() ? "--kv-memory " + config_.model.kv_memory
      : model.gpu() != nullptr         ? "what the GPU has left"
      : parent_ != nullptr             ? "the share of " + config_.served_names.front()
                                       : "its part of the memory plan",
      Counted(model.context_tokens(), "token"), model.AdviceFor(model.config().context_length),
      model.context_tokens());
}

void Server::Run(FileWatch& files) {
  opener_.login.WatchClient(files);
  opener_.etcd.Watch(files);
  PromptWatch prompt_watch(files, service_->prompts(), std::bind_front(&Server::CheckPrompt, this));
  std::optional<Announcement> announcement;
  if (!advertised_host_.empty()) {
    const std::string url =
        fmt::format("{}://{}:{}", http_->scheme(), advertised_host_, http_->port());
    announcement.emplace(etcd_, EngineKey(url), "");
    Announce(fmt::format("routers that use the same etcd find this server as {}", url));
  }
  const auto engine = std::async(std::launch::async, [this]() noexcept { engine_->Run(); });
  if (!service_->prompts().empty())
    prompt_keeper_.emplace(*service_, served_, opened_.model->kv().layout(),
                           FindsBlocksOfOthers(config_.model.strategy()));
  bool knows_fast = config_.model.fast || opened_.model == nullptr || opened_.has_large_biases;
  bool knows_goal = config_.min_speed == 0;
  // The models' disk may hang, and must delay neither a removed key nor a stop.
  constexpr TimeUs kModelDiskPatienceUs = 6'000'000;
  DiskCalls model_disk(kModelDiskPatienceUs);
  const auto source = std::make_shared<std::optional<SourceWatch>>(
      std::in_place, config_.model, ModelsFolder(config_.model.models_dir));
  while (!SignalWithin(FileWatch::kTurn) && runner_failure().ok()) {
    files.Poll();
    prompt_watch.Poll(clock_.Now());
    StoreReplies none;
    for (const auto& store : unused_stores_.stores) store->Poll(&none);  // It takes new maps.
    if (model_disk.silence_us() == 0)
      model_disk.Post([source] { source->value().Poll(std::chrono::steady_clock::now()); });
    for (const std::string& line : service_->running().TakeLogLines(SteadyClock().Now()))
      LogLine(line);
    if (!knows_goal) knows_goal = WarnOfUnreachableGoal(config_, engine_->snapshot());
    if (knows_fast || !WouldGainFromFast(*opened_.model)) continue;
    knows_fast = true;
    LogLine(FastHint(config_.served_names.front(), config_.model,
                     IsConvertibleToR8(config_.model, opened_.model->config())));
  }
  Drain(announcement, engine);
  model_disk.Post([source] { source->reset(); });
}

// `engine` is ready when the engine has stopped.
void Server::Drain(std::optional<Announcement>& announcement, const std::future<void>& engine) {
  service_->BeginDrain();
  if (prompt_keeper_.has_value()) prompt_keeper_->Stop();
  for (const auto& library : libraries_) library->Stop();
  if (media_ != nullptr) media_->Stop();
  announcement.reset();
  if (const Status failure = runner_failure(); !failure.ok()) {
    LogLine(fmt::format("{}; all requests end, and the server stops", MessageOf(failure)));
    engine_->Stop(/*drain=*/false);
  } else if (parent_ == nullptr) {
    PrintError("kvasir: draining for up to {} s; a second signal stops now\n",
               config_.drain_timeout_s);
  }
  const TimeUs deadline = clock_.Now() + static_cast<TimeUs>(config_.drain_timeout_s * 1e6);
  bool cut = false;
  while (!HasEnded(engine)) {
    // An answer that no other server takes comes back, and needs the engine.
    if (service_->handovers().empty() && !service_->responses().awaits_responses()) {
      engine_->Stop(/*drain=*/true);
    }
    if (SignalWithin(kPoll)) {
      engine_->Stop(/*drain=*/false);
      EndAtOnce();
    }
    if (cut || clock_.Now() < deadline) continue;
    cut = !HasEnded(engine);
    engine_->CutDrain();
  }
  if (cut) PrintError("kvasir: stopped before all requests were done\n");
  FlushReplies();
  http_->Stop();
}

// Ends the process, whatever still runs: a step of a large model, a long text that is tokenized, a
// client that does not read. Replies get a moment to reach those who read.
void Server::EndAtOnce() {
  http_->BeginDrain();
  const bool all_ended = http_->WaitDrained(kFlushAtOnce);
  PrintError("kvasir: stopped {}\n", all_ended ? "at once" : "before all requests were done");
  std::quick_exit(kExitOk);
}

// What has been written reaches its clients, within kFlush.
void Server::FlushReplies() {
  http_->BeginDrain();
  const auto deadline = std::chrono::steady_clock::now() + kFlush;
  while (!http_->WaitDrained(kPoll)) {
    if (SignalWithin(std::chrono::milliseconds(0))) EndAtOnce();
    if (std::chrono::steady_clock::now() < deadline) continue;
    PrintError("kvasir: closing open connections\n");
    return;
  }
}

void Server::Close() {
  // They are made again for the text of the next start, and must not delay it.
  if (prompt_keeper_.has_value()) prompt_keeper_->Unpin(opened_.model->kv());
  if (parent_ != nullptr && opened_.model != nullptr)
    SavePins(opened_.model->kv(), *stores_.owners, opened_.adapters);
  // On another thread, because a disk may hang.
  const auto closer = std::async(std::launch::async, [this]() noexcept {
    service_->responses().Close();
    next_turns_.reset();
    media_.reset();
    engine_.reset();
    stores_.Close();
    unused_stores_.Close();
  });
  const auto deadline = std::chrono::steady_clock::now() + kCloseStores;
  while (!HasEnded(closer)) {
    if (SignalWithin(std::chrono::milliseconds(2)) || std::chrono::steady_clock::now() > deadline) {
      PrintError("kvasir: stopped before all KV was saved\n");
      std::quick_exit(runner_failure().ok() ? kExitOk : kExitFailure);
    }
  }
}

Status RunChild(const ParentLink& link) {
  FileWatch files;
  Server server(link.config, &link);
  ClientAccess access;
  if (link.has_keys) access.keys.push_back({link.pass});  // The parent checks the real ones.
  KV_RETURN_IF_ERROR(server.Listen(access));
  KV_RETURN_IF_ERROR(server.Load());
  server.Run(files);
  server.Close();
  return server.runner_failure();
}

}  // namespace kvasir
