// kvasir run: one prompt, one answer.
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <vector>

#include "answer.h"
#include "answer_display.h"
#include "base/json.h"
#include "chat.h"
#include "chat_prompt.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "cli/text_input.h"
#include "io/terminal.h"
#include "server/flags/option_values.h"
#include "server/model/model_path.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

class RunCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"run"}; }
  std::string description() const override {
    return "Answer one prompt; without one, start a chat";
  }
  std::vector<std::string> usual_options() const override {
    return {"--prompt", "--file",    "--image",  "--system", "--max-tokens", "--temp",
            "--ctx",    "--threads", "--device", "--fast",   "--json"};
  }

  void Register(Options& options) override {
    AddModelOptions(options, flags_);
    flags_.encoder_flags.off = false;
    AddEncoderOptions(options, flags_.encoder_flags);
    const auto prompt_option = [&options](const char* name, std::optional<std::string>* value,
                                          const char* type, const char* description) {
      return options.Add(name, value, description).Type(type).CommandLineOnly().Group("Prompt");
    };
    options.Add("TEXT", &words_, "The prompt, in one or several words; piped input comes before it")
        .Type("TEXT");
    prompt_option("-p,--prompt", &prompt_, "TEXT", "The prompt");
    options
        .Add("-f,--file", &prompt_files_,
             "Read the prompt from a file (- is stdin); repeatable, and TEXT is appended")
        .Type("FILE")
        .CommandLineOnly()
        .Group("Prompt");
    prompt_option("--prompt-tokens", &prompt_tokens_, "IDS",
                  "The prompt as token ids, such as 1,2,3; used as they are")
        .Check(ParseProblem<ParseTokenIds>);
    options
        .Add("--image", &image_paths_,
             "Put this PNG, JPEG, WebP or GIF file before the prompt; may be repeated")
        .Type("FILE")
        .CommandLineOnly()
        .Group("Prompt");
    options.Add("--system", &system_, "System message for the chat template")
        .Type("TEXT")
        .Group("Prompt");
    options.AddFlag("--raw", &raw_, "Continue the text as it is, without the chat template")
        .Group("Prompt");
    options.Add("--chat-template", &template_path_, "Use this Jinja template, not the model's")
        .Type("FILE")
        .Group("Prompt");
    options
        .Add("-n,--max-tokens", &max_tokens_,
             "Generate at most N tokens (default: until the context is full)")
        .Type("N")
        .Range(1u, kMaxContext);
    options.AddFlag("--ignore-eos", &ignore_eos_, "Continue after end-of-sequence (EOS) tokens");
    options.AddFlag("--json", &json_, "Print one JSON object at the end instead of streaming");
    AddSpeculationOptions(options, speculate_);
    AddReadAhead(options, &read_ahead_);
    AddDiskOptions(options, stores_);
    AddThinkingOptions(options, thinking_);
    AddSamplingOptions(options, sampling_);
  }

  Status TakeSurplus(const std::vector<std::string>& words) override {
    for (const std::string& word : words) words_ = words_.value_or("") + " " + word;
    return OkStatus();
  }

  StatusOr<int> Run() override {
    if (image_paths_.empty()) flags_.encoder_flags.off = true;
    if (prompt_count() == 0 && IsTerminal(STDIN_FILENO) && !raw_ && !json_ && !ignore_eos_ &&
        image_paths_.empty()) {
      return RunChat({flags_, speculate_, std::move(stores_), read_ahead_, sampling_, thinking_,
                      system_, template_path_, max_tokens_});
    }
    KV_RETURN_IF_ERROR(ReadImages());
    KV_RETURN_IF_ERROR(ReadPrompt());
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<Answerer> answerer,
                        Answerer::Open(flags_, speculate_, stores_));
    LoadedModel& model = answerer->model();
    load_s_ = answerer->load_s();

    SequenceOptions options;
    // A single answer can be repeated: without options it has the most probable tokens.
    SamplingOptions most_probable;
    most_probable.suppressed = answerer->text().sampling().suppressed;
    KV_RETURN_IF_ERROR(
        ApplyPreset(flags_.preset, answerer->text(), most_probable, sampling_, max_tokens_));
    KV_ASSIGN_OR_RETURN(options.sampling,
                        sampling_.ToSamplingOptions(most_probable, model.config().vocab_size));
    if (max_tokens_.has_value()) options.max_new_tokens = *max_tokens_;
    options.stops = sampling_.stops;
    options.ignore_eos = ignore_eos_;
    // Only another run can follow, and only through the disk.
    const WantedPlaces places =
        stores_.disk == "off" ? WantedPlaces::kNone : answerer->wanted_places();
    AnswerParser::Options format;
    KV_ASSIGN_OR_RETURN(Prompt prompt, EncodePrompt(answerer->text(), places, &options, &format));
    using enum AnswerDisplay::Style;
    AnswerDisplay display(std::move(format), options, json_ ? kHidden : kPlain);

    CatchInterrupts();
    KV_ASSIGN_OR_RETURN(Answer answer,
                        answerer->Generate(std::move(prompt), options, [&display](auto text) {
                          display.Add(text);
                          if (OutputFailed()) Interrupted().store(true);
                        }));
    display.Finish();
    if (OutputFailed()) return Internal("standard output could not be written");
    if (json_) {
      for (const TokenId marker :
           options.shown_control_tokens)  // The field `text` has no control tokens.
        answer.text = ReplaceAll(answer.text, answerer->text().tokenizer().TokenBytes(marker), "");
      PrintJson(answer, display, options.sampling.seed);
    } else {
      const std::string full = FullContextNote(model, answer, options.max_new_tokens);
      PrintError("{}{}{}\n", answer.Summary(), full.empty() ? "" : ", cut: ", full);
    }
    return answer.finish == FinishReason::kCancelled ? kExitInterrupted : kExitOk;
  }

 private:
  int prompt_count() const {
    const int texts = int{words_.has_value()} + int{prompt_.has_value()};
    return std::max(texts, int{!prompt_files_.empty()}) + int{prompt_tokens_.has_value()};
  }

  // Whether an option names the standard input, under any path.
  bool NamesStandardInput() const {
    return std::ranges::any_of(prompt_files_, IsStandardInput) ||
           std::ranges::any_of(image_paths_, IsStandardInput) || IsStandardInput(template_path_);
  }

  Status ReadImages() {
    for (const std::string& path : image_paths_) {
      if (raw_ || prompt_tokens_.has_value()) {
        return InvalidArgument("run: --image does not go with {}", raw_ ? "--raw" : "token ids");
      }
      KV_ASSIGN_OR_RETURN(images_.emplace_back(), ReadImageFile(path));
    }
    return OkStatus();
  }

  // The piped input and the files come first, so that several questions about them begin alike.
  Status ReadFiles(std::string all) {
    const auto append = [&all](const std::string& text) {
      if (!all.empty()) all += all.ends_with('\n') ? "\n" : "\n\n";
      all += text;
    };
    for (const std::string& path : prompt_files_) {
      KV_ASSIGN_OR_RETURN(const std::string text, ReadModelText(path));
      if (text.empty()) return InvalidArgument("{}: the prompt is empty", InputName(path));
      append(text);
    }
    files_ = all;
    if (!prompt_.value_or("").empty()) append(*prompt_);
    prompt_ = std::move(all);
    return OkStatus();
  }

  // Checks and loads what can be judged without the model, so that mistakes do not wait for it.
  Status ReadPrompt() {
    const int given = prompt_count();
    const bool piped = given == 0 && !IsTerminal(STDIN_FILENO);
    if (piped) {
      KV_ASSIGN_OR_RETURN(prompt_, ReadModelText("-"));
    }
    if (piped ? prompt_->empty() : given != 1) {
      return InvalidArgument(
          "run: give {} of TEXT, -p TEXT, -f FILE and --prompt-tokens IDS{}",
          given == 0 ? "one" : "only one",
          given == 0 ? "; the model comes first, such as HuggingFaceTB/SmolLM2-135M-Instruct"
                     : ", or a file and a text");
    }
    if (prompt_tokens_.has_value()) {
      if (!system_.empty()) return InvalidArgument("run: --system does not go with token ids");
      if (!template_path_.empty()) {
        return InvalidArgument("run: --chat-template does not go with token ids");
      }
      return OkStatus();
    }
    std::string source = piped ? InputName("-") : words_.has_value() ? "TEXT" : "-p";
    if (words_.has_value()) prompt_ = words_;
    std::string input;
    if (!piped && !NamesStandardInput()) {
      KV_ASSIGN_OR_RETURN(input, ReadRedirectedInput());
    }
    if (!input.empty() || !prompt_files_.empty()) {
      KV_RETURN_IF_ERROR(WithPrefix(ValidateUtf8(prompt_.value_or("")), source));
      KV_RETURN_IF_ERROR(ReadFiles(std::move(input)));
    }
    if (prompt_->empty()) return InvalidArgument("{}: the prompt is empty", source);
    if (raw_ && !system_.empty()) return InvalidArgument("run: --system does not go with --raw");
    if (raw_ && !template_path_.empty()) {
      return InvalidArgument("run: --chat-template does not go with --raw");
    }
    KV_RETURN_IF_ERROR(WithPrefix(ValidateUtf8(*prompt_), source));
    return WithPrefix(ValidateUtf8(system_), "--system");
  }

  StatusOr<Prompt> EncodePrompt(const TextModel& text, WantedPlaces places, SequenceOptions* answer,
                                AnswerParser::Options* format) const {
    if (prompt_tokens_.has_value()) {
      KV_ASSIGN_OR_RETURN(std::vector<TokenId> tokens, ParseTokenIds(*prompt_tokens_));
      return Prompt{std::move(tokens)};
    }
    // Another question about the files needs a checkpoint at their end.
    const bool marks_files = places != WantedPlaces::kNone && !files_.empty();
    const bool has_template = text.chat_template().has_value() || !template_path_.empty() ||
                              !flags_.preset.go_template.empty();
    if (raw_ || !has_template) {
      if (!system_.empty() || !images_.empty()) {
        return InvalidArgument("{}: {} needs a chat template, and this model has none",
                               flags_.shown(), system_.empty() ? "--image" : "--system");
      }
      Prompt prompt = {text.tokenizer().Encode(*prompt_)};
      if (marks_files) {
        // Their last token may merge with what follows.
        const size_t tokens = std::max<size_t>(text.tokenizer().Encode(files_).size(), 1) - 1;
        prompt.places.AddMark(static_cast<uint32_t>(tokens));
      }
      return prompt;
    }
    KV_ASSIGN_OR_RETURN(
        const ChatPrompt chat,
        ChatPrompt::Create(text, flags_.preset, template_path_, thinking_.Defaults()));
    std::vector<ChatMessage> messages;
    const std::string& system = system_.empty() ? flags_.preset.system : system_;
    if (!system.empty()) messages.push_back({"system", system});
    messages.push_back({"user", *prompt_, images_});
    KV_ASSIGN_OR_RETURN(Prompt prompt, chat.Encode(messages, places, answer, format));
    if (marks_files) {
      messages.back().content = files_;
      if (const std::optional<Prompt> begun = chat.EncodeBeforeWords(messages)) {
        prompt.places.AddMark(static_cast<uint32_t>(begun->tokens.size()));
      }
    }
    return prompt;
  }

  void PrintJson(const Answer& answer, const AnswerDisplay& parts, uint64_t seed) const {
    Json json;
    json["text"] = answer.text;
    json["content"] = parts.content();
    json["reasoning_content"] = parts.reasoning();
    json["tokens"] = Json::array();
    for (const TokenId token : answer.tokens) json["tokens"].push_back(Index(token));
    json["prompt_tokens"] = answer.prompt_tokens;
    json["cached_tokens"] = answer.cached_tokens;
    for (size_t kind = 0; kind < answer.store_skips.size(); ++kind) {
      const std::string_view why = kStoreSkipNames[static_cast<size_t>(answer.store_skips[kind])];
      if (!why.empty()) json["not_loaded"][std::string(kStoreKindNames[kind])] = why;
    }
    json["draft_tokens"] = answer.draft_tokens;
    json["accepted_draft_tokens"] = answer.accepted_draft_tokens;
    json["finish_reason"] = std::string(NameOf(answer.finish));
    json["seed"] = seed;
    json["timings"] = {{"load_ms", load_s_ * 1e3},
                       {"prompt_ms", answer.prompt_s * 1e3},
                       {"decode_ms", answer.decode_s * 1e3},
                       {"prompt_tok_s", answer.prompt_tok_s()},
                       {"decode_tok_s", answer.decode_tok_s()}};
    PrintOut("{}\n", DumpJson(json));
  }

  ModelFlags flags_;
  SpeculationFlag speculate_;
  StoreFlags stores_;
  std::string read_ahead_ = "on";  // For a chat.
  SamplingFlags sampling_;
  ThinkingFlags thinking_;
  std::optional<std::string> words_;
  std::optional<std::string> prompt_;
  std::vector<std::string> prompt_files_;
  std::string files_;  // The text of those, with which prompt_ begins.
  std::optional<std::string> prompt_tokens_;
  std::vector<std::string> image_paths_;
  std::vector<ImageFile> images_;
  std::string system_;
  std::string template_path_;
  std::optional<uint32_t> max_tokens_;
  bool raw_ = false;
  bool ignore_eos_ = false;
  bool json_ = false;
  double load_s_ = 0.0;
};

}  // namespace

std::unique_ptr<Command> MakeRunCommand() { return std::make_unique<RunCommand>(); }

}  // namespace kvasir
