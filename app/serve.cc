// kvasir serve: the OpenAI-compatible server.
//
// Listens at once and says 503 while the model loads. Threads: this one waits for signals; one
// loads; one is the engine's; the HTTP server has its own.
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <ctime>
#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "api/cache/next_turns.h"
#include "api/routes.h"
#include "api/service.h"
#include "api/stored/shelf_link.h"
#include "base/byte_size.h"
#include "base/clock.h"
#include "base/counted.h"
#include "chat_prompt.h"
#include "cli/command.h"
#include "cli/command_line.h"
#include "cli/file_watch.h"
#include "cli/http_flags.h"
#include "cli/key_flags.h"
#include "cli/metrics_port.h"
#include "cli/model_path.h"
#include "cli/open_model.h"
#include "cli/option_values.h"
#include "cli/output.h"
#include "cli/read_ahead_flag.h"
#include "cli/sampling_flags.h"
#include "cli/signals.h"
#include "cli/store_flags.h"
#include "cli/thinking_flags.h"
#include "cli/tls_flags.h"
#include "cluster/announcement.h"
#include "cluster/engine_list.h"
#include "engine/assembly.h"
#include "http/server.h"
#include "io/text_file.h"
#include "serve/kept_pins.h"
#include "serve/kv_eraser.h"
#include "serve/model_parent.h"
#include "serve/prompt_flags.h"
#include "serve/scheduler_flags.h"
#include "serve/server_needs.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

constexpr const char* kVersion = KVASIR_VERSION;
constexpr std::chrono::milliseconds kPoll{50};
// The time for replies that are already written to reach their clients.
constexpr std::chrono::milliseconds kFlush{2'000};
// The same after a second signal.
constexpr std::chrono::milliseconds kFlushAtOnce{500};
// The time for the stores to save the last KV.
constexpr std::chrono::seconds kCloseStores{10};
constexpr size_t kMaxBodyWithImagesBytes = size_t{64} << 20;

// Everything that exists once the model is loaded. Not moved: parts refer to each other.
struct Serving {
  OpenedModel opened;
  OpenedStores stores;
  SteadyClock clock;
  std::unique_ptr<Engine> engine;
  std::shared_ptr<const ServedModel> served;
  std::unique_ptr<NextTurns> next_turns;  // Null with --read-ahead off.
  std::unique_ptr<MediaFetcher> media;    // Null without --allowed-media-domains.
};

// Ends the process, whatever still runs: a step of a large model, a long text that is tokenized, a
// client that does not read. Replies get a moment to reach those who read.
[[noreturn]] void EndAtOnce(HttpServer& server) {
  server.BeginDrain();
  const bool all_ended = server.WaitDrained(kFlushAtOnce);
  PrintError("kvasir: stopped {}\n", all_ended ? "at once" : "before all requests were done");
  ::_exit(kExitOk);
}

// What has been written reaches its clients, within kFlush.
void Flush(HttpServer& server) {
  server.BeginDrain();
  const auto deadline = std::chrono::steady_clock::now() + kFlush;
  while (!server.WaitDrained(kPoll)) {
    if (SignalWithin(std::chrono::milliseconds(0))) EndAtOnce(server);
    if (std::chrono::steady_clock::now() < deadline) continue;
    PrintError("kvasir: closing open connections\n");
    return;
  }
}

// Ends the engine and saves what is left. A signal, or a disk that hangs, ends the process at once.
void CloseStores(Serving& serving, ResponseShelf& responses) {
  std::atomic<bool> closed{false};
  std::thread closer([&] {
    responses.Close();
    serving.next_turns.reset();
    serving.media.reset();
    serving.engine.reset();
    serving.stores.Close();
    closed.store(true);
  });
  const auto deadline = std::chrono::steady_clock::now() + kCloseStores;
  while (!closed.load()) {
    if (SignalWithin(std::chrono::milliseconds(2)) || std::chrono::steady_clock::now() > deadline) {
      PrintError("kvasir: stopped before all KV was saved\n");
      ::_exit(kExitOk);
    }
  }
  closer.join();
}

std::string PathInMemory(const std::string& text) {
  return fmt::format("/proc/self/fd/{}", FileInMemory(text));
}

// A command line that reads `settings` in place of its configuration file.
std::vector<std::string> WithSettings(std::vector<std::string> arguments,
                                      const std::string& settings) {
  arguments.insert(std::ranges::find(arguments, "--"), "--config=" + PathInMemory(settings));
  return arguments;
}

// What a parent has read at its start. A model that it finds later gets the same.
struct FixedSettings {
  std::string text;
  std::vector<std::string> arguments;        // They read `text`.
  std::map<std::string, std::string> files;  // As in ParentLink.
  std::string responses;
};

class ServeCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"serve"}; }
  std::string description() const override {
    return "Serve one model or several over an OpenAI-compatible HTTP API";
  }
  std::vector<std::string> usual_options() const override {
    return {"--host",      "--port",      "--api-key",           "--ctx",
            "--kv-memory", "--kv-type",   "--kv-disk",           "--threads",
            "--device",    "--max-batch", "--served-model-name", "--draft"};
  }
  std::string surplus_usage() const override { return " [MODEL...]"; }

  void Register(Options& options) override {
    flags_.Register(options);
    flags_.encoder_flags.Register(options);
    scheduler_.Register(options);
    stores_.Register(options);
    RegisterNetwork(options);
    parent_.Register(options);
    options.Add("--chat-template", &template_path_, "Use this Jinja template, not the model's")
        .Type("FILE");
    options
        .Add("--served-model-name", &served_names_,
             "Name of the model in requests; repeatable (default: the repository, folder or file "
             "name)")
        .Type("NAME");
    options.AddFlag("--strict-model", &strict_model_,
                    "Refuse requests that name another model, instead of ignoring the name");
    prompts_.Register(options);
    thinking_.Register(options);
    read_ahead_.Register(options);
    options
        .Add("-n,--n-predict,--predict", &n_predict_,
             "Maximum output tokens of a request that sets no limit (default: -1, unlimited)")
        .Type("N")
        .Range(-2, INT32_MAX);
    sampling_.RegisterDefaults(options);
    options.AddFlag("--log-json", &log_json_, "Write the log as JSON").Group("Log");
    options.AddFlag("--log-prompts", &log_prompts_, "Include prompts in the log").Group("Log");
    options
        .AddFlag("--log-trace", &log_trace_,
                 "Also write what `kvasir trace` needs into the log; no text")
        .Group("Log");
    options.AddFlag("--kv-show-text", &kv_show_text_, "Include the cached text in GET /v1/kv");
  }

  void NoteArguments(const std::vector<std::string>& arguments) override { arguments_ = arguments; }

  Status TakeSurplus(const std::vector<std::string>& words) override {
    more_models_ = words;
    return CheckNoKeys(words);
  }

  StatusOr<int> Run() override {
    if (flags_.path.empty() && !parent_.offers_all())
      return InvalidArgument("serve: MODEL is missing; `kvasir serve --help` says more");
    if (parent_.offers_all()) KV_RETURN_IF_ERROR(WithPrefix(CheckNoKeys({flags_.path}), "serve"));
    if (!flags_.path.empty()) more_models_.insert(more_models_.begin(), flags_.path);
    const std::vector<std::string> models = OnlyWholeModels(more_models_);
    if (models.size() > 1 || parent_.is_wanted()) return RunParent(models);
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> own, ForModel(arguments_, models[0]));
    WarnOfUnusedSections(arguments_, models);
    return own->Serve();
  }

  static StatusOr<int> RunChild(ParentLink link) {
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> own,
                        ForModel(WithSettings(link.arguments, link.settings), link.typed));
    for (std::string* path : own->FixedFiles()) {
      if (link.files.contains(*path)) *path = PathInMemory(link.files[*path]);
    }
    own->keys_ = {};
    if (link.has_keys) own->keys_.keys = {link.pass};  // The parent checks the real ones.
    own->flags_.path = link.model;
    own->served_names_ = link.names;
    own->host_ = "127.0.0.1";
    own->port_ = link.port;
    own->metrics_port_ = {};
    if (!link.erased_salts.empty()) {
      KV_RETURN_IF_ERROR(EraseSavedKv(own->flags_, own->stores_, link.erased_salts));
      return kExitOk;
    }
    own->link_ = std::move(link);
    return own->Serve();
  }

 private:
  // The paths of the files that a server reads only at its start.
  std::vector<std::string*> FixedFiles() {
    if (!stores_.key_file.has_value()) return {&template_path_};
    return {&template_path_, &*stores_.key_file};
  }

  Status AddSettings(FixedSettings* fixed, ParentLink* link) const {
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> own,
                        ForModel(fixed->arguments, link->typed));
    link->arguments = arguments_;
    link->settings = fixed->text;
    if (!own->served_names_.empty()) link->names = own->served_names_;
    if (own->stores_.SharesRecordsWith(stores_)) link->responses = fixed->responses;
    link->has_keys = keys_.given();
    link->places = size_t{own->scheduler_.max_batch} + own->scheduler_.max_queue;
    for (const std::string* path : own->FixedFiles()) {
      if (!fixed->files.contains(*path)) {
        if (std::error_code ignored; !std::filesystem::is_regular_file(*path, ignored)) continue;
        KV_ASSIGN_OR_RETURN(fixed->files[*path], ReadText(*path));
      }
      link->files[*path] = fixed->files[*path];
    }
    return OkStatus();
  }

  // A model that cannot be read says why when a request names it.
  static ModelPreview Preview(const FixedSettings* fixed, const RequestMemory& requests,
                              const ParentLink& link, const ModelPath& files) {
    const std::unique_ptr<ServeCommand> own =
        ForModel(fixed->arguments, link.typed).value_or(nullptr);
    if (own == nullptr) return {};
    ModelFlags& flags = own->flags_;
    static_cast<ModelPath&>(flags) = files;
    flags.threads = 1;
    // These two may be names, which only the child resolves.
    std::error_code error;
    const bool names_encoder = !flags.encoder_flags.off && !flags.encoder_flags.path.empty();
    for (std::string* path : {&flags.encoder_flags.path, &own->scheduler_.speculate.draft.path}) {
      if (!std::filesystem::exists(*path, error)) path->clear();
    }
    OpenNeeds needs = ServerNeeds(own->scheduler_, requests, own->stores_.has_stores(flags.device));
    needs.shared_room = link.room();
    const ExpectedModel model = ExpectModel(flags, needs).value_or(ExpectedModel());
    return {model.context_tokens, model.has_encoder || names_encoder};
  }

  Status CheckNoKeys(const std::vector<std::string>& words) const {
    const auto is_key = [](const std::string& word) {
      return word == "--api-key" || word == "--api_key" || word.starts_with("--api-key=") ||
             word.starts_with("--api_key=");
    };
    const auto key = std::find_if(arguments_.begin(), arguments_.end(), is_key);
    // The word may be a key, so the message does not show it.
    if (std::find_first_of(key, arguments_.end(), words.begin(), words.end()) != arguments_.end()) {
      return InvalidArgument(
          "there is an argument too many; each key needs its own --api-key, and several models "
          "must stand before it");
    }
    return OkStatus();
  }

  // This command with the settings for one model.
  static StatusOr<std::unique_ptr<ServeCommand>> ForModel(const std::vector<std::string>& arguments,
                                                          const std::string& typed) {
    KV_ASSIGN_OR_RETURN(ParsedCommandLine parsed, ParseForModel(arguments, typed));
    std::unique_ptr<ServeCommand> own(static_cast<ServeCommand*>(parsed.command.release()));
    own->flags_.path = typed;
    return own;
  }

  // Checks the settings, and brings the model to this machine.
  Status Prepare() {
    KV_RETURN_IF_ERROR(CheckSettings());
    const std::string typed = flags_.path;
    KV_RETURN_IF_ERROR(scheduler_.speculate.FetchWith(flags_));
    if (served_names_.empty()) served_names_.push_back(NameOfModel(typed, flags_.path));
    return OkStatus();
  }

  Status PrepareStores() {
    return stores_.Prepare(flags_.device, *KvStrategyFromName(flags_.kv_strategy));
  }

  // Finds now what would keep every child from starting. On a copy, because stores may start threads.
  Status CheckSharedSettings() const {
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> copy, ForModel(arguments_, ""));
    KV_RETURN_IF_ERROR(copy->CheckSettings());
    return copy->PrepareStores();
  }

  StatusOr<std::shared_ptr<ResponseShelf>> OpenResponses(bool for_parent) {
    if (link_.has_value() && !link_->responses.empty())
      return std::make_shared<ResponseShelf>(LinkToShelf(link_->responses));
    KV_ASSIGN_OR_RETURN(RecordStore::Options records, stores_.RecordOptions());
    records.reports_old_blocks = for_parent;
    return std::make_shared<ResponseShelf>(std::make_unique<RecordStore>(std::move(records)));
  }

  // The parent keeps the responses of all models whose settings name no other store.
  StatusOr<SharedShelf> ShareResponses(FileWatch& files, ApiService::Options* api,
                                       std::vector<std::string> models) {
    BlockSignals();
    KV_ASSIGN_OR_RETURN(api->responses, OpenResponses(/*for_parent=*/true));
    stores_.login.WatchClient(files);
    stores_.etcd.Watch(files);
    KV_ASSIGN_OR_RETURN(SharedShelf shelf, ShareShelf(*api->responses));
    for (const auto& [name, source] : ModelSections(arguments_)) {
      if (parent_.offers_all()) models.push_back(name);
    }
    for (const std::string& typed : models) {
      KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> own, ForModel(arguments_, typed));
      api->models_keep_responses |= !own->stores_.SharesRecordsWith(stores_);
    }
    return shelf;
  }

  StatusOr<int> RunParent(const std::vector<std::string>& named) {
    FileWatch files;
    if (!served_names_.empty() && named.size() > 1) {
      return InvalidArgument(
          "serve: unexpected argument '{}'; several names for one model follow MODEL, as in "
          "`kvasir serve MODEL --served-model-name a b`, and those for several models stand under "
          "[model MODEL] in the configuration file",
          named[1]);
    }
    if (stores_.etcd.url.has_value()) {
      return InvalidArgument(
          "--etcd announces only a server whose model is always loaded; give the router this "
          "server's URL");
    }
    KV_RETURN_IF_ERROR(CheckSharedSettings());
    KV_ASSIGN_OR_RETURN(ApiService::Options api, ApiOptions());
    KV_ASSIGN_OR_RETURN(HttpServer::Options http, HttpOptions(api.max_text_bytes));
    requests_ = {http.memory_bytes, !http_.request_memory.has_value(), /*has_parent=*/true};
    if (!http_.request_memory.has_value())
      http.memory_bytes = std::max(http.memory_bytes, kRequestMemoryWithImagesBytes);
    KV_RETURN_IF_ERROR(tls_.Apply(files, http));
    FixedSettings fixed;
    KV_ASSIGN_OR_RETURN(fixed.text, SettingsText(arguments_));
    fixed.arguments = WithSettings(arguments_, fixed.text);
    ModelParent::Models models = {{},
                                  {std::bind_front(&ServeCommand::AddSettings, this, &fixed),
                                   std::bind_front(Preview, &fixed, requests_)},
                                  flags_.models_dir};
    for (const std::string& typed : named) {
      KV_ASSIGN_OR_RETURN(const std::unique_ptr<ServeCommand> own, ForModel(arguments_, typed));
      KV_RETURN_IF_ERROR(own->Prepare());
      if (!std::filesystem::exists(own->flags_.path))
        return ModelSource::Open(own->flags_).status();
      const bool is_download =
          typed.find("://") != std::string::npos && own->flags_.quantized_from.empty();
      models.named.emplace_back(
          ParentLink{{}, typed, is_download ? own->flags_.path : typed, own->served_names_},
          own->flags_);
    }
    KV_ASSIGN_OR_RETURN(const SharedShelf shelf, ShareResponses(files, &api, named));
    fixed.responses = shelf.link;
    KV_RETURN_IF_ERROR(parent_.Run(
        {std::move(http), api, keys_, metrics_port_, flags_.device == "gpu", drain_timeout_s_},
        std::move(models), files));
    return kExitOk;
  }

  StatusOr<int> Serve() {
    FileWatch files;
    KV_RETURN_IF_ERROR(Prepare());
    KV_ASSIGN_OR_RETURN(ApiService::Options api, ApiOptions());
    KV_ASSIGN_OR_RETURN(HttpServer::Options http, HttpOptions(api.max_text_bytes));
    requests_ = {http.memory_bytes, !http_.request_memory.has_value(), link_.has_value()};
    EtcdAccess etcd;
    std::string own_host;
    if (stores_.etcd.url.has_value()) {
      KV_ASSIGN_OR_RETURN(etcd, stores_.etcd.Access(*stores_.etcd.url, "--etcd"));
      KV_ASSIGN_OR_RETURN(own_host, stores_.etcd.AdvertisedHost(host_, "--host"));
    }
    BlockSignals();
    if (!link_.has_value()) KV_RETURN_IF_ERROR(tls_.Apply(files, http));
    KV_ASSIGN_OR_RETURN(api.responses, OpenResponses(/*for_parent=*/false));
    ApiService service(std::move(api));
    http.error_body = FormatRejection;
    http.on_rejection = [&service](const HttpRejection& rejection) {
      service.LogRejection(rejection);
    };
    http.common_headers = [&service] { return service.LoadHeaders(); };
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> server,
                        HttpServer::Create(std::move(http), HttpRoutesOf(service)));
    service.SetHttpServer(server.get());
    Serving serving;
    KV_ASSIGN_OR_RETURN(std::unique_ptr<HttpServer> metrics,
                        metrics_port_.Serve(host_, files, [&service](const auto& done) {
                          done(service.MetricsText({}));
                        }));
    keys_.Watch(files, [&service](const auto& keys) { service.keys().Replace(keys); });
    server->Start();
    const Status loaded = LoadWhileServing(*server, &serving);
    if (!loaded.ok()) {
      server->Stop();
      return loaded;
    }
    if (serving.served->sees_images() && !http_.request_memory.has_value()) {
      server->GrowMemoryTo(kRequestMemoryWithImagesBytes);
    }
    KvCache& cache = serving.opened.model->kv();
    if (link_.has_value())
      RestorePins(*serving.engine, cache, serving.clock,
                  static_cast<uint32_t>(service.keys().size()));
    service.SetReady(serving.served);
    stores_.login.WatchClient(files);
    stores_.etcd.Watch(files);
    SayReady(serving, *server);
    std::unique_ptr<Announcement> announcement;
    if (!own_host.empty()) {
      const std::string url = fmt::format("{}://{}:{}", server->scheme(), own_host, server->port());
      announcement = std::make_unique<Announcement>(etcd, EngineKey(url), "");
      Announce(fmt::format("routers that use the same etcd find this server as {}", url));
    }
    ServeUntilSignal(serving, service, *server, files, std::move(announcement));
    Flush(*server);
    server->Stop();
    metrics.reset();
    if (link_.has_value()) SavePins(cache);
    CloseStores(serving, service.responses());
    return kExitOk;
  }

  // Finds what is wrong without the model, so that a mistake does not wait for a download.
  Status CheckSettings() {
    KV_RETURN_IF_ERROR(sampling_.Defaults({}).status());
    if (scheduler_.max_batch_tokens < scheduler_.max_batch) {
      return InvalidArgument(
          "--max-batch-tokens {} is less than --max-batch {}; give --max-batch-tokens {} or "
          "--max-batch {}",
          scheduler_.max_batch_tokens, scheduler_.max_batch, scheduler_.max_batch,
          scheduler_.max_batch_tokens);
    }
    if (!template_path_.empty()) {
      KV_ASSIGN_OR_RETURN(template_source_, ReadChatTemplate(template_path_));
    }
    return OkStatus();
  }

  void RegisterNetwork(Options& options) {
    const char* group = "Network";
    options.Add("--host", &host_, "Address to listen on")
        .Type("ADDRESS")
        .ShowDefault()
        .Group(group);
    options.Add("--port", &port_, "Port to listen on; 0 chooses a free one")
        .Type("N")
        .Range(0, 65535)
        .ShowDefault()
        .Group(group);
    keys_.Register(options, group);
    http_.Register(options, group);
    tls_.Register(options, group);
    metrics_port_.Register(options).Group(group);
    options
        .Add("--etcd", &stores_.etcd.url,
             "Announce this server to the routers that use this etcd (kvasir route --etcd)")
        .Type("URL")
        .Group(group);
    options
        .Add("--advertise", &stores_.etcd.advertise,
             "Name or address by which routers reach this server (default: that of --host)")
        .Type("HOST")
        .Group(group);
    options.AddFlag("--no-page", &no_page_, "Serve no web page at /").Group(group);
    options
        .Add("--max-body", &max_body_,
             "Largest request body (default: 16M, or 64M with its images)")
        .Type("SIZE")
        .Check(ByteSizeProblem)
        .Group(group);
    options.Add("--max-connections", &max_connections_, "Maximum open connections; others get 503")
        .Type("N")
        .Range(1, 1'000'000)
        .ShowDefault()
        .Group(group);
    options.Add("--request-timeout", &request_timeout_s_, "Request timeout; 0: no limit")
        .Type("SECONDS")
        .Range(0, 86'400)
        .ShowDefault()
        .Group(group);
    options
        .Add("--drain-timeout", &drain_timeout_s_,
             "How long running requests may continue after SIGTERM")
        .Type("SECONDS")
        .Range(0, 86'400)
        .ShowDefault()
        .Group(group);
  }

  StatusOr<ApiService::Options> ApiOptions() const {
    ApiService::Options options;
    for (const std::string& name : served_names_) {
      if (name.empty()) return InvalidArgument("--served-model-name is empty");
    }
    options.served_names = served_names_;
    options.strict_model = strict_model_;
    KV_ASSIGN_OR_RETURN(options.api_keys, keys_.Read());
    options.hides_other_keys = keys_.given() && metrics_port_.given();
    options.request_timeout_us = static_cast<TimeUs>(request_timeout_s_ * 1e6);
    if (max_body_.has_value()) {
      KV_ASSIGN_OR_RETURN(options.max_text_bytes, ParseByteSize(*max_body_));
    }
    if (link_.has_value()) options.parent_pass = link_->pass;
    options.version = kVersion;
    options.page = !no_page_;
    options.log_json = log_json_;
    options.log_prompts = log_prompts_;
    options.log_trace = log_trace_;
    options.kv_show_text = kv_show_text_;
    options.log = LogRecord;
    options.wall_clock = [] { return std::time(nullptr); };
    options.warn = LogLine;
    return options;
  }

  StatusOr<HttpServer::Options> HttpOptions(size_t max_text_bytes) const {
    HttpServer::Options options;
    options.host = host_;
    options.port = static_cast<uint16_t>(port_);
    options.max_connections = max_connections_;
    options.max_body_bytes = max_text_bytes;
    KV_RETURN_IF_ERROR(http_.Apply(keys_.given(), &options));
    if (!max_body_.has_value()) {
      options.max_body_bytes = std::min(options.memory_bytes / 4, kMaxBodyWithImagesBytes);
    }
    return options;
  }

  // Loads on another thread, so that a signal ends the program at once meanwhile.
  Status LoadWhileServing(const HttpServer& server, Serving* serving) {
    std::atomic<bool> done{false};
    Status status;
    std::thread loader([&] {
      status = Load(server, serving);
      done.store(true);
    });
    while (!done.load()) {
      if (!SignalWithin(kPoll)) continue;
      PrintError("kvasir: stopped while loading\n");
      ::_exit(kExitOk);  // Nothing was promised to anybody yet.
    }
    loader.join();
    return status;
  }

  Status Load(const HttpServer& server, Serving* serving) {
    KV_RETURN_IF_ERROR(PrepareStores());
    OpenNeeds needs = ServerNeeds(scheduler_, requests_, stores_.has_stores(flags_.device));
    needs.check_layout = [this](const KvLayout& layout) { return stores_.CheckSizes(layout); };
    if (link_.has_value()) {
      needs.shared_room = link_->room();
      needs.reserve = [this](const MemoryPlan& plan) { return link_->Reserve(plan); };
    }
    needs.on_loading = [&] {
      if (link_.has_value()) return;  // Scripts take the address in this line for the server's.
      Announce(fmt::format("kvasir {}: listening on {}, loading {}", kVersion, server.url(),
                           flags_.shown()));
    };
    KV_ASSIGN_OR_RETURN(serving->opened, OpenModel(flags_, needs));
    LoadedModel& model = *serving->opened.model;

    auto served = std::make_shared<ServedModel>();
    served->text = &model.text();
    served->relevance = model.relevance();
    serving->media = prompts_.ApplyTo(served.get());
    if (n_predict_ > 0) served->max_tokens = static_cast<uint32_t>(n_predict_);
    if (!template_path_.empty() || model.text().chat_template().has_value()) {
      StatusOr<ChatTemplate> parsed =
          template_path_.empty()
              ? LoadChatTemplate(model.text(), "")
              : ParseChatTemplate(model.text(), template_source_, template_path_);
      if (parsed.ok()) {
        parsed->set_defaults(thinking_.Defaults());
        served->chat_template.emplace(*std::move(parsed));
      } else if (!template_path_.empty()) {
        return parsed.status();
      } else {
        PrintError("kvasir: {}: {}; chat requests will be refused\n", flags_.shown(),
                   MessageOf(parsed.status()));
      }
    }
    if (model.text().images() != nullptr && !served->sees_images()) {
      LogLine("the chat template writes no marker for images, so the model gets a note instead");
    }
    const MemoryPlan& plan = serving->opened.plan;
    SchedulerOptions scheduler = scheduler_.ToOptions(needs.max_logits_rows);
    scheduler.store_wait_us = stores_.wait_us();
    KV_ASSIGN_OR_RETURN(serving->stores, stores_.Open(model.kv(), model.gpu(),
                                                      flags_.kv_evict == "lfu", plan.buffer_bytes));
    serving->engine = AssembleEngine(model, plan, scheduler, serving->stores.pointers(),
                                     serving->stores.buffers, serving->clock);
    served->engine = serving->engine.get();
    served->clock = &serving->clock;
    served->owners = serving->stores.owners;
    served->store_key = serving->stores.key_digest;
    served->remote_store = serving->stores.remote;
    served->root = [&model](const std::string& salt) { return model.Root(salt); };
    served->vocab_size = model.config().vocab_size;
    served->embedding_size = model.config().d_model;
    served->context_tokens = model.context_tokens();
    if (model.memory_limits_context()) {
      served->unlimited_context_tokens = model.config().context_length;
    }
    KV_ASSIGN_OR_RETURN(served->sampling, sampling_.Defaults(model.text().sampling()));
    served->block_tokens = model.kv().layout().block_tokens;
    served->fingerprint = fmt::format("kvasir-{}-{}", kVersion, ToHex(model.Root("")).substr(0, 8));
    if (read_ahead_.on()) serving->next_turns = std::make_unique<NextTurns>(*served);
    served->next_turns = serving->next_turns.get();
    serving->served = std::move(served);
    return OkStatus();
  }

  // Warns at the start if the server will refuse requests that its model could answer.
  void WarnOfShortContext(const LoadedModel& model) const {
    if (!model.memory_limits_context()) return;
    PrintError(
        "kvasir: warning: the KV memory ({}) has room for only {}; longer requests are refused. To "
        "allow the model's whole context, {}. If this is enough, --ctx {} removes this warning\n",
        !flags_.kv_memory.empty() ? "--kv-memory " + flags_.kv_memory
        : model.gpu() != nullptr  ? "what the GPU has left"
        : link_.has_value()       ? "this model's share"
                                  : "its part of the memory plan",
        Counted(model.context_tokens(), "token"), model.AdviceFor(model.config().context_length),
        model.context_tokens());
  }

  void SayReady(const Serving& serving, const HttpServer& server) const {
    LoadedModel& model = *serving.opened.model;
    WarnOfShortContext(model);
    const MemoryPlan& plan = serving.opened.plan;
    if (link_.has_value()) {
      LogLine(fmt::format("memory plan of {}: {}", served_names_.front(), plan.Text()));
      return link_->SayReady(plan);
    }
    Announce(fmt::format(
        "kvasir: ready on {} (context {}, KV memory {} of {}, {} bytes a token, {}; {})",
        server.url(), Counted(model.context_tokens(), "token"), ShownBytes(model.kv_bytes()),
        KvTypesName(model.kv().layout().types), model.kv().layout().bytes_per_token(),
        flags_.kv_strategy,
        model.gpu() != nullptr ? model.gpu()->name()
                               : Counted(model.team().worker_count(), "thread")));
    Announce("memory plan: " + plan.Text());
    if (model.head() != nullptr) Announce("speculative decoding: MTP head");
    if (const LoadedModel* draft = model.draft()) {
      Announce(fmt::format("speculative decoding: draft model {}, with another {} of KV memory",
                           scheduler_.speculate.draft.shown(), ShownBytes(draft->kv_bytes())));
    }
    if (!serving.stores.places.empty()) {
      Announce(fmt::format("KV is kept in {}", serving.stores.places));
    }
    const bool chat = serving.served->chat_template.has_value();
    if (IsLogJson()) return;
    // Browsers refuse the addresses that stand for all, and a container often lacks IPv6.
    const std::string address =
        host_ == "::" || host_ == "0.0.0.0"
            ? fmt::format("{}://127.0.0.1:{}", server.scheme(), server.port())
            : server.url();
    Write(
        stdout,
        fmt::format("try it:\n  curl {}/v1/{} -H 'Content-Type: application/json'{} -d '{}'\n",
                    address, chat ? "chat/completions" : "completions",
                    keys_.given() ? " -H \"Authorization: Bearer $KEY\"" : "",
                    chat ? R"({"messages": [{"role": "user", "content": "Why is the sky blue?"}]})"
                         : R"({"prompt": "Once upon a time", "max_tokens": 50})"));
    if (!no_page_) PrintOut("or open {} in a browser\n", address);
    std::fflush(stdout);
  }

  // Runs the engine until a signal; then lets running requests end, or move to other servers. A second
  // signal ends the process.
  void ServeUntilSignal(Serving& serving, ApiService& service, HttpServer& server, FileWatch& files,
                        std::unique_ptr<Announcement> announcement) const {
    std::atomic<bool> ended{false};
    std::thread engine([&] {
      serving.engine->Run();
      ended.store(true);
    });
    while (!SignalWithin(FileWatch::kTurn)) files.Poll();
    service.BeginDrain();
    if (serving.media != nullptr) serving.media->Stop();
    announcement.reset();
    if (!link_.has_value())
      PrintError("kvasir: draining for up to {} s; a second signal stops now\n", drain_timeout_s_);
    const TimeUs deadline = serving.clock.Now() + static_cast<TimeUs>(drain_timeout_s_ * 1e6);
    bool cut = false;
    while (!ended.load()) {
      if (service.handovers().empty() && !service.responses().awaits_responses()) {
        serving.engine->Stop(/*drain=*/true);
      }
      if (SignalWithin(kPoll)) {
        serving.engine->Stop(/*drain=*/false);
        EndAtOnce(server);
      }
      if (cut || serving.clock.Now() < deadline) continue;
      cut = !ended.load();
      serving.engine->CutDrain();
    }
    engine.join();
    if (cut) PrintError("kvasir: stopped before all requests were done\n");
  }

  std::vector<std::string> arguments_;
  std::vector<std::string> more_models_;
  ModelParent parent_;
  std::optional<ParentLink> link_;  // If this is the server of one of a parent's models.
  ModelFlags flags_;
  SchedulerFlags scheduler_;
  StoreFlags stores_;
  SamplingFlags sampling_;
  ThinkingFlags thinking_;
  ReadAheadFlag read_ahead_;
  std::string host_ = "127.0.0.1";
  uint32_t port_ = 8080;
  KeyFlags keys_;
  HttpFlags http_;
  TlsFlags tls_;
  MetricsPort metrics_port_;
  RequestMemory requests_;
  bool no_page_ = false;
  std::optional<std::string> max_body_;
  uint32_t max_connections_ = 1024;
  float request_timeout_s_ = 0.0f;
  float drain_timeout_s_ = 30.0f;
  std::string template_path_;
  std::string template_source_;
  std::vector<std::string> served_names_;
  bool strict_model_ = false;
  PromptFlags prompts_;
  int n_predict_ = -1;
  bool log_json_ = false;
  bool log_prompts_ = false;
  bool log_trace_ = false;
  bool kv_show_text_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeServeCommand() { return std::make_unique<ServeCommand>(); }

StatusOr<int> ServeForParent(ParentLink link) { return ServeCommand::RunChild(std::move(link)); }

}  // namespace kvasir
