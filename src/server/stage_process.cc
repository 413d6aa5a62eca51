#include "server/stage_process.h"

#include <malloc.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <utility>

#include "base/counted.h"
#include "base/machine_share.h"
#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "io/address_limits.h"
#include "io/disk_calls.h"
#include "io/file_watch.h"
#include "io/folder_disk.h"
#include "io/log.h"
#include "io/signals.h"
#include "io/url.h"
#include "server/flags/listen_access.h"
#include "server/model/earlier_versions.h"
#include "server/model/model_path.h"
#include "server/model/model_room.h"
#include "server/model/model_text.h"
#include "server/model/open_model.h"
#include "stages/serve.h"
#include "stages/support.h"

namespace kvasir {
namespace {

Status CheckStageAccess(const ServerAddress& address, const ControlLogin& login) {
  KV_RETURN_IF_ERROR(CheckListenAccess(ListenerKind::kStage, address.host, !login.passwords.empty(),
                                       /*is_open=*/false));
  if (login.tls || IsLoopbackHost(address.host)) return OkStatus();
  LogLine(
      "warning: without TLS, the network sees the password, and activations that reveal the "
      "prompts; give --tls-cert and --tls-key");
  return OkStatus();
}

// Debian maps a machine's own name to 127.0.1.1.
void WarnIfNameMeansLoopback(const ServerAddress& address) {
  const std::string& host = address.host;
  const bool says_so = host == "localhost" || host.starts_with("127.") || host == "::1";
  if (says_so || !IsLoopbackHost(host)) return;
  LogLine(fmt::format(
      "warning: {} means loopback here, so no other machine can connect; give --listen 0.0.0.0:{}",
      host, address.port));
}

// A stage's MODEL, as it is now.
struct StageModel {
  // `typed` has the options as they were given. The server's `commit` can only choose among the
  // versions of the repository that they name.
  static StatusOr<StageModel> Open(const ModelFlags& typed, const std::string& commit);
  static StatusOr<StageModel> OpenFetched(const ModelPath& model, const std::string& models_dir);

  std::unique_ptr<Descriptor> held;
  std::unique_ptr<ModelSource> source;
};

StatusOr<StageModel> StageModel::OpenFetched(const ModelPath& model,
                                             const std::string& models_dir) {
  StageModel opened = {QuantizedCopy::Hold(model.path), nullptr};
  KV_ASSIGN_OR_RETURN(opened.source, OpenWhole(model, models_dir));
  KV_RETURN_IF_ERROR(opened.source->Explain(ReadStagedConfig(opened.source->gguf()).status()));
  return opened;
}

StatusOr<StageModel> StageModel::Open(const ModelFlags& typed, const std::string& commit) {
  ModelFlags flags = typed;
  const std::optional<RepoName> name = ParseRepoName(typed.path);
  const bool is_local =
      !typed.path.starts_with("hf:") && PathExists(typed.path.substr(0, typed.path.rfind(':')));
  if (name.has_value() && !is_local && IsCommit(commit) && !IsCommit(name->revision)) {
    flags.path =
        fmt::format("hf:{}@{}{}{}", name->repo, commit, name->type.empty() ? "" : ":", name->type);
    const Status fetched = FetchModelToLoad(flags);
    if (fetched.ok()) return OpenFetched(flags, flags.models_dir);
    // Another commit may have the same weights, which the server checks.
    LogLine(fmt::format("cannot get the server's version of the model: {}", MessageOf(fetched)));
    flags = typed;
  }
  KV_RETURN_IF_ERROR(FetchModelToLoad(flags));
  StatusOr<StageModel> newest = OpenFetched(flags, flags.models_dir);
  if (newest.ok()) return newest;
  for (const ModelPath& earlier :
       StandInsAfter(newest.status(), flags.earlier, ModelsFolder(flags.models_dir))) {
    if (StatusOr<StageModel> opened = OpenFetched(earlier, flags.models_dir); opened.ok())
      return opened;
  }
  return newest;
}

void ServeAsStage(StageStream& stream, const std::string& peer, const ModelFlags& typed,
                  WorkerTeam& team, DiskCalls& disk_calls) {
  LogLine(fmt::format("a server has connected from {}", peer));
  StageModel model;
  StageHost host;
  host.open = [&](const std::string& commit) -> StatusOr<StageMachine> {
    for (const std::string& path : {typed.path, ModelsFolder(typed.models_dir)}) {
      if (!FolderDisk::Answers(path, disk_calls))
        return Internal("{}: {}", ShownName(path), kHangingDisk);
    }
    KV_ASSIGN_OR_RETURN(model, StageModel::Open(typed, commit));
    const GgufFile& file = model.source->gguf();
    const auto read_config = [&file](uint32_t context_tokens) {
      return ReadStagedConfig(file, context_tokens);
    };
    StageMachine machine = {file, read_config, {}, team};
    model.source->Connect(machine.loading);
    machine.available_bytes = std::min(
        {typed.StatedBytesOr(AvailableMemoryBytes()), FreeAddressBytes(), FreeDataBytes()});
    return machine;
  };
  host.on_stall = [] {
    LogLine(fmt::format(
        "its computation has made no progress for {} seconds, so this stage ends; check its disks "
        "and memory, and start it again",
        kStageStall.count()));
    std::_Exit(kExitFailure);
  };
  const Status end = ServeOneServer(stream, host);
  LogLine(fmt::format("the server is gone: {}. Its KV is forgotten; waiting for the next server",
                      MessageOf(end)));
}

// Also checks the model, so that a mistake shows before any server comes.
StatusOr<std::unique_ptr<WorkerTeam>> StartStageTeam(const ModelFlags& typed) {
  KV_ASSIGN_OR_RETURN(const StageModel model, StageModel::Open(typed, /*commit=*/""));
  PrintWarnings(*model.source);
  BlockSignals();
  // glibc would reserve 64 MiB of addresses for each thread that allocates.
  if (AreAddressesLimited()) mallopt(M_ARENA_MAX, 1);
  KV_ASSIGN_OR_RETURN(int thread_count, ApplyMachineFlags(typed));
  if (typed.threads == 0)
    thread_count = ThreadCountFor(WeightCountOf(model.source->gguf()), thread_count);
  return StartTeam(typed, thread_count);
}

}  // namespace

Status RunStage(StageConfig config) {
  const std::optional<ServerAddress> address = ParseServerAddress(config.listen, kStagePort);
  const bool is_only_port = config.listen.find_first_not_of("0123456789") == std::string::npos;
  if (!address.has_value() || is_only_port) {
    return InvalidArgument("--listen {}: write HOST:PORT, such as 0.0.0.0:{}", config.listen,
                           kStagePort);
  }
  FileWatch files;
  KV_RETURN_IF_ERROR(config.login.Door().status());  // It checks the certificate.
  KV_ASSIGN_OR_RETURN(ControlLogin login, config.login.Control());
  KV_RETURN_IF_ERROR(CheckStageAccess(*address, login));
  config.login.WatchNode(files, &login, /*seat=*/nullptr);
  WarnIfNameMeansLoopback(*address);

  config.model.is_staged = true;
  KV_ASSIGN_OR_RETURN(const auto team, StartStageTeam(config.model));
  DiskCalls disk_calls(FolderDisk::kProbePatienceUs);
  ControlLogin login_in_use;
  const auto listen = [&] {
    login_in_use = login;
    return StageListener::Listen(address->Text(), login, stages::kVersion,
                                 [&](StageStream& stream, const std::string& peer) {
                                   ServeAsStage(stream, peer, config.model, *team, disk_calls);
                                 });
  };
  KV_ASSIGN_OR_RETURN(std::unique_ptr<StageListener> listener, listen());
  Announce(fmt::format("kvasir {}: stage of {} waiting for a server at {} ({})", KVASIR_VERSION,
                       ShownName(config.model.path), address->Text(),
                       Counted(team->worker_count(), "thread")));
  while (!SignalWithin(FileWatch::kTurn)) {
    files.Poll();
    if (login == login_in_use || !listener->Retire()) continue;
    listener.reset();
    KV_ASSIGN_OR_RETURN(listener, listen());
  }
  // A stage has nothing to save, so it need not wait for a load or a step.
  LogLine("stopped");
  std::quick_exit(kExitOk);
}

}  // namespace kvasir
