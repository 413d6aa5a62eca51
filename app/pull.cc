// kvasir pull: downloads a model.
#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "server/model/default_draft.h"
#include "server/model/model_path.h"

namespace kvasir {
namespace {

class PullCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"pull"}; }
  std::string description() const override {
    return "Download a model, continuing an earlier download";
  }

  void Register(Options& options) override {
    options
        .Add("URL,--url", &options_.url,
             "OWNER/REPO[@REVISION][:TYPE], or http://, https:// or hf:OWNER/REPO[@REVISION]/FILE")
        .Type("URL")
        .Required()
        .CommandLineOnly();
    options.Add("--sha256", &options_.sha256, "The SHA-256 that the file must have")
        .Type("HEX")
        .CommandLineOnly();
    options.Add("--name", &options_.name, "Name of the file (default: from the URL or the server)")
        .Type("FILE")
        .CommandLineOnly();
    AddModelsDir(options, &models_dir_);
    options.AddFlag("--force", &options_.force, "Download again and replace a file that is there");
    options.AddFlag("--no-mmproj", &no_encoder_, "Leave out the repository's vision encoder");
    options.Add("--draft", &draft_, "With off, leave out the default draft model")
        .Type("off")
        .Check([](const std::string& value) -> std::string {
          return value == "off" ? "" : "give off; to download another draft model, pull it by name";
        })
        .CommandLineOnly();
    options.AddFlag("--quiet", &quiet_, "No progress, only errors");
    options
        .Add("--retries", &retries_,
             "Maximum retries without progress (default: 5, but a download that has begun "
             "waits 5 minutes for the network)")
        .Type("N")
        .Range(0, 1000);
    options.Add("--timeout", &timeout_s_, "How long the server may be silent")
        .Type("SECONDS")
        .Range(1, 3600)
        .ShowDefault();
  }

  StatusOr<int> Run() override {
    options_.folder = ModelsFolder(models_dir_);
    if (retries_.has_value()) options_.retries = static_cast<int>(*retries_);
    options_.idle_timeout = std::chrono::seconds(timeout_s_);
    KV_ASSIGN_OR_RETURN(const ModelPath model, PullModel(options_, quiet_, WithoutType::kQuantized,
                                                         {.encoder = !no_encoder_, .head = true}));
    if (draft_ != "off")
      KV_RETURN_IF_ERROR(FetchDefaultDraft(model, models_dir_, DeviceProfile(), quiet_));
    PrintOut("{}\n", model.path);
    return kExitOk;
  }

 private:
  FetchOptions options_;
  std::string models_dir_;
  std::string draft_;
  bool quiet_ = false;
  bool no_encoder_ = false;
  std::optional<uint32_t> retries_;
  uint32_t timeout_s_ = 60;
};

}  // namespace

std::unique_ptr<Command> MakePullCommand() { return std::make_unique<PullCommand>(); }

}  // namespace kvasir
