// kvasir stage: computes some layers of a model for a server on another machine.
#include <memory>
#include <string>
#include <vector>

#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/network_options.h"
#include "server/stage_process.h"

namespace kvasir {
namespace {

class StageCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"stage"}; }
  std::string description() const override {
    return "Compute some layers of a model for a server on another machine (kvasir serve --stages "
           "HOST:PORT)";
  }

  void Register(Options& options) override {
    AddModelPath(options, &config_.model.path, &config_.model.models_dir);
    options.Add("--listen", &config_.listen, "Address for the server")
        .Type("HOST:PORT")
        .ShowDefault();
    options.AddFlag("--fast", &config_.model.fast,
                    "Select the same weights as a server with --fast: MODEL:R8 for safetensors");
    options.AddFlag("--log-json", &log_json_, "Write the log as JSON");
    AddCoreOptions(options, config_.model);
    AddAvailableMemory(options, &config_.model.available_memory);
    AddStageLogin(options, config_.login, "Access");
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(RunStage(config_));
    return kExitOk;
  }

 private:
  StageConfig config_;
  bool log_json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeStageCommand() { return std::make_unique<StageCommand>(); }

}  // namespace kvasir
