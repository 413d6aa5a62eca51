#include "server/model/default_draft.h"

#include <chrono>
#include <filesystem>
#include <optional>
#include <utility>

#include "base/clock.h"
#include "base/worker_team.h"
#include "catalog/catalog.h"
#include "hub/file_names.h"
#include "hub/quantize.h"
#include "hub/repo_files.h"
#include "hub/repo_model.h"
#include "io/log.h"
#include "io/signals.h"
#include "io/terminal.h"
#include "server/model/head_plan.h"
#include "server/model/model_flags.h"
#include "server/model/pull_progress.h"
#include "server/model/vector_task.h"

namespace kvasir {
namespace {

constexpr const char* kDefaultDraftType = "Q8_0";
// Fewer weights are read so fast that the draft's steps take the gain (docs/dev/BENCH_METHODS.md).
// Experts do not count, because each guess reads further ones.
constexpr uint64_t kMinDraftedBytes = uint64_t{600} << 20;
constexpr double kDraftDownloadBytes = 270e6;
constexpr std::chrono::seconds kDraftPatience{3};

std::string UnaskedDraftFolder(const std::string& models_dir) {
  return ModelsFolder(models_dir) + "/.draft";
}

std::string UnaskedDraftPath(const std::string& models_dir) {
  return UnaskedDraftFolder(models_dir) + "/SmolLM2-135M-Instruct-Q8_0.gguf";
}

// The user's copy comes first, so that `kvasir pull` also replaces a damaged file.
std::string DefaultDraftPath(const std::string& models_dir) {
  for (const LocalModel& model : ScanCatalog({ModelsFolder(models_dir), ""})) {
    const bool is_it = model.kind == LocalModel::Kind::kCopy && model.source == kDefaultDraft &&
                       model.type == kDefaultDraftType;
    if (is_it && model.is_finished && !model.is_superseded && !model.has_failed) return model.place;
  }
  return UnaskedDraftPath(models_dir);
}

bool WouldUseDefaultDraft(const ModelPath& path, const DeviceProfile& device) {
  const StatusOr<std::unique_ptr<ModelSource>> model = ModelSource::Open(path);
  if (!model.ok() || !GainsFromDefaultDraft(path, **model, device)) return false;
  const StatusOr<HeadPlan> head = HeadPlan::Find(path, **model, nullptr, /*context_tokens=*/0);
  return head.ok() && head->file == nullptr;
}

// The download has a hub cache of its own, in which an unfinished one waits for the next try.
// From some seconds after a file's first byte, it must keep a pace at which it ends within `max_us`.
// The time before that byte only shows the hub's distance, and the idle timeout bounds it.
Status DownloadDefaultDraft(const std::string& models_dir, TimeUs max_us, bool quiet) {
  FetchOptions options;
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  options.hub.cache = UnaskedDraftFolder(models_dir) + "/hub";
  options.retries = 0;
  options.idle_timeout = kDraftPatience;
  PullProgress shown(quiet);
  TimeUs start = 0;
  std::optional<uint64_t> file_bytes;
  options.progress = [&](const FetchProgress& now) {
    const bool is_new_file = start == 0 || now.bytes == 0 || now.total != file_bytes;
    if (is_new_file)
      start = SteadyClock().Now() + std::chrono::microseconds(kDraftPatience).count();
    file_bytes = now.total;
    const double share = static_cast<double>(now.bytes) / kDraftDownloadBytes;
    shown.Update(now);
    const bool keeps_pace =
        static_cast<double>(SteadyClock().Now() - start) <= share * static_cast<double>(max_us);
    return !Interrupted().load() && (keeps_pace || now.checking);
  };
  KV_ASSIGN_OR_RETURN(const RepoFiles repo,
                      RepoFiles::AtHub({.repo = kDefaultDraft, .type = ""}, options, Fetch));
  KV_ASSIGN_OR_RETURN(const std::string folder, GetRepoModel(repo, std::string(kSafetensorsType)));
  const Status written =
      QuantizeModel(folder, *FindQuantizeType(kDefaultDraftType), UnaskedDraftPath(models_dir),
                    WorkerTeam::UsableCores(), [](double) { return !Interrupted().load(); });
  std::error_code ignored;
  std::filesystem::remove_all(options.hub.cache, ignored);
  return written;
}

}  // namespace

bool GainsFromDefaultDraft(const ModelPath& path, const ModelSource& model,
                           const DeviceProfile& device) {
  const GgufFile& file = model.gguf();
  const bool can_chat =
      file.FindString("tokenizer.chat_template").has_value() || !path.preset.go_template.empty();
  if (!can_chat || IsMadeForVectors(file)) return false;
  const StatusOr<ModelConfig> config = ReadModelConfig(file);
  // A step of the model should last as long as four of the draft, which launches as many kernels.
  const auto launch_bytes = static_cast<uint64_t>(device.launch_us * device.bytes_per_us);
  return config.ok() && Weights::Outline(file, *config).step_bytes(/*rows=*/0) >=
                            kMinDraftedBytes + 3 * launch_bytes;
}

StatusOr<std::unique_ptr<ModelSource>> OpenDefaultDraft(const std::string& models_dir) {
  const std::string path = DefaultDraftPath(models_dir);
  if (std::error_code ignored; !std::filesystem::exists(path, ignored))
    return NotFound("it is not on this machine");
  return ModelSource::Open(path);
}

std::optional<LocalModel> ListedDefaultDraft(const std::string& models_dir) {
  LocalModel draft = {.kind = LocalModel::Kind::kDownload};
  draft.source = kDefaultDraft;
  draft.type = "DRAFT";
  draft.name = draft.short_name = draft.source + ":" + draft.type;
  draft.place = UnaskedDraftFolder(models_dir);
  std::error_code ignored;
  for (const auto& entry : std::filesystem::recursive_directory_iterator(draft.place, ignored)) {
    if (std::filesystem::is_regular_file(entry.symlink_status(ignored)))
      draft.bytes += entry.file_size(ignored);
  }
  if (draft.bytes == 0) return std::nullopt;
  draft.is_finished = std::filesystem::exists(UnaskedDraftPath(models_dir), ignored);
  return draft;
}

Status FetchDefaultDraft(const ModelPath& model, const std::string& models_dir,
                         const DeviceProfile& device, bool quiet) {
  if (model.download_us == 0 || !WouldUseDefaultDraft(model, device) ||
      OpenDefaultDraft(models_dir).ok())
    return OkStatus();
  if (!quiet) {
    PrintError("also downloading {} ({:.0f} MB), a draft model that makes this one decode faster\n",
               kDefaultDraft, kDraftDownloadBytes / 1e6);
  }
  const Status fetched = DownloadDefaultDraft(models_dir, model.download_us, quiet);
  if (fetched.ok() || Interrupted().load()) return fetched;
  LogLine(fmt::format("the draft model is not fetched: {}; to try again, run `kvasir pull {}`",
                      absl::IsCancelled(fetched) ? "the download is too slow" : MessageOf(fetched),
                      kDefaultDraft));
  return OkStatus();
}

}  // namespace kvasir
