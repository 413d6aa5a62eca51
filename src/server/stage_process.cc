#include "server/stage_process.h"

#include <malloc.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <utility>

#include "base/counted.h"
#include "base/machine_share.h"
#include "hub/quantized_copy.h"
#include "io/address_limits.h"
#include "io/log.h"
#include "io/signals.h"
#include "io/url.h"
#include "server/flags/listen_access.h"
#include "server/model/model_path.h"
#include "server/model/model_room.h"
#include "server/model/open_model.h"
#include "stages/session.h"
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

void ServeAsStage(StageStream& stream, const std::string& peer, const ModelFlags& flags,
                  WorkerTeam& team) {
  LogLine(fmt::format("a server has connected from {}", peer));
  // Opened for each server, which may have restarted because the model's files were replaced.
  const StatusOr<std::unique_ptr<ModelSource>> opened = OpenWhole(flags, flags.models_dir);
  if (!opened.ok()) return LogLine(fmt::format("cannot serve it: {}", MessageOf(opened.status())));
  const ModelSource& source = **opened;
  const auto read_config = [&source](uint32_t context_tokens) {
    return ReadStagedConfig(source.gguf(), context_tokens);
  };
  StageMachine machine = {source.gguf(), read_config, {}, team};
  source.Connect(machine.loading);
  machine.available_bytes =
      std::min({flags.StatedBytesOr(AvailableMemoryBytes()), FreeAddressBytes(), FreeDataBytes()});
  const Status end = ServeOneServer(stream, std::move(machine));
  LogLine(fmt::format("the server is gone: {}. Its KV is forgotten; waiting for the next server",
                      MessageOf(end)));
}

}  // namespace

Status RunStage(StageConfig config) {
  const std::optional<ServerAddress> address = ParseServerAddress(config.listen, kStagePort);
  const bool is_only_port = config.listen.find_first_not_of("0123456789") == std::string::npos;
  if (!address.has_value() || is_only_port) {
    return InvalidArgument("--listen {}: write HOST:PORT, such as 0.0.0.0:{}", config.listen,
                           kStagePort);
  }
  KV_RETURN_IF_ERROR(config.login.Door().status());  // It checks the certificate.
  KV_ASSIGN_OR_RETURN(const ControlLogin login, config.login.Control());
  KV_RETURN_IF_ERROR(CheckStageAccess(*address, login));

  ModelFlags& flags = config.model;
  flags.is_staged = true;
  KV_RETURN_IF_ERROR(FetchModelToLoad(flags));
  BlockSignals();
  // glibc would reserve 64 MiB of addresses for each thread that allocates.
  if (AreAddressesLimited()) mallopt(M_ARENA_MAX, 1);
  const std::unique_ptr<Descriptor> held = QuantizedCopy::Hold(flags.path);
  KV_ASSIGN_OR_RETURN(auto source, OpenWhole(flags, flags.models_dir));
  PrintWarnings(*source);
  KV_RETURN_IF_ERROR(source->Explain(ReadStagedConfig(source->gguf()).status()));
  KV_ASSIGN_OR_RETURN(int thread_count, ApplyMachineFlags(flags));
  if (flags.threads == 0)
    thread_count = ThreadCountFor(WeightCountOf(source->gguf()), thread_count);
  KV_ASSIGN_OR_RETURN(const auto team, StartTeam(flags, thread_count));
  source.reset();

  const auto serve = [&](StageStream& stream, const std::string& peer) {
    ServeAsStage(stream, peer, flags, *team);
  };
  KV_ASSIGN_OR_RETURN(const auto listener,
                      StageListener::Listen(address->Text(), login, stages::kVersion, serve));
  Announce(fmt::format("kvasir {}: stage of {} waiting for a server at {} ({})", KVASIR_VERSION,
                       flags.shown(), address->Text(), Counted(team->worker_count(), "thread")));
  while (!SignalWithin(std::chrono::seconds(1))) continue;
  // A stage has nothing to save, so it need not wait for a load or a step.
  LogLine("stopped");
  std::quick_exit(kExitOk);
}

}  // namespace kvasir
