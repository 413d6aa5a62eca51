// kvasir template: the prompt that a chat template makes of messages.
#include <cstdio>
#include <optional>
#include <string>
#include <utility>

#include "chat_prompt.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "io/text_file.h"
#include "server/flags/option_values.h"
#include "server/model/model_path.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

class TemplateCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"template"}; }
  std::string description() const override {
    return "Print the prompt that a chat template makes of messages";
  }

  void Register(Options& options) override {
    AddModelPath(options, &model_.path, &models_dir_);
    options.Add("--messages", &messages_path_, "JSON array of messages; - is stdin")
        .Type("FILE")
        .Required();
    options.Add("--tools", &tools_path_, "JSON array of tools").Type("FILE");
    options.Add("--template", &template_path_, "Use this Jinja template, not the model's")
        .Type("FILE");
    options.Add("--now", &now_, "The time for strftime_now, as 2026-01-02T03:04:05 (default: now)")
        .Type("TIME")
        .Check(ParseProblem<ParseIsoTime>);
    options.AddFlag("--no-generation-prompt", &no_generation_prompt_,
                    "Do not open the next assistant message");
  }

  StatusOr<int> Run() override {
    if (messages_path_ == "-" && tools_path_ == "-") {
      return InvalidArgument("template: --messages and --tools cannot both be standard input");
    }
    ChatInput input;
    KV_ASSIGN_OR_RETURN(input.messages, ReadJsonFile(messages_path_));
    if (!tools_path_.empty()) {
      KV_ASSIGN_OR_RETURN(input.tools, ReadJsonFile(tools_path_));
    }
    KV_RETURN_IF_ERROR(FetchModel(&model_, models_dir_));
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<TextModel> text, LoadTextModel(model_));
    const StatusOr<ModelTemplates> parsed = LoadChatTemplate(*text, model_.preset, template_path_);
    if (!parsed.ok()) {
      return template_path_.empty() ? WithPrefix(parsed.status(), model_.shown()) : parsed.status();
    }
    input.add_generation_prompt = !no_generation_prompt_;
    input.now = LocalTimeNow();
    if (!now_.empty()) {
      KV_ASSIGN_OR_RETURN(input.now, ParseIsoTime(now_));
    }
    const StatusOr<TracedText> prompt = parsed->chat->Render(input);
    if (!prompt.ok()) return TemplateProblem(prompt.status(), SourceOf(prompt.status()));
    Write(stdout, prompt->view());
    return kExitOk;
  }

 private:
  static StatusOr<jinja::Value> ReadJsonFile(const std::string& path) {
    KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path));
    StatusOr<jinja::Value> value = jinja::ParseJson(text);
    if (!value.ok()) return TemplateProblem(value.status(), InputName(path));
    return value;
  }

  // The file that an error of Render is about.
  std::string SourceOf(const Status& status) const {
    const std::string_view message = MessageOf(status);
    if (message.rfind("messages", 0) == 0) return InputName(messages_path_);
    if (message.rfind("tools", 0) == 0) return InputName(tools_path_);
    return template_path_.empty() ? model_.shown() : InputName(template_path_);
  }

  ModelPath model_;
  std::string models_dir_;
  std::string messages_path_;
  std::string tools_path_;
  std::string template_path_;
  std::string now_;
  bool no_generation_prompt_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeTemplateCommand() { return std::make_unique<TemplateCommand>(); }

}  // namespace kvasir
