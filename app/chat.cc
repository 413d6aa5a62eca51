// kvasir chat: a conversation in the terminal.
//
// The KV cache outlives the turns, so each turn computes only what it adds; the line after an
// answer says how much was reused. While the user reads and types, the next turn is read ahead.
#include "chat.h"

#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "answer.h"
#include "answer_display.h"
#include "base/counted.h"
#include "base/json.h"
#include "base/json_shape.h"
#include "chat_prompt.h"
#include "cli/command.h"
#include "cli/line_reader.h"
#include "cli/model_options.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/save_file.h"
#include "io/terminal.h"
#include "io/text_file.h"
#include "server/model/model_path.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr const char* kHelp =
    "/reset         forget the conversation; so does /clear\n"
    "/system TEXT   set the system message and start over; without TEXT, remove it\n"
    "/set NAME X    change a sampling option or max-tokens, such as /set temperature 0.2\n"
    "/set think     let the model reason; /set nothink asks it not to\n"
    "/save FILE     write the conversation as a JSON array of messages\n"
    "/load FILE     continue the conversation of such a file\n"
    "/help          this list\n"
    "/quit          leave; so do /bye and Ctrl-D\n"
    "A message that begins with / is written //. End a line with \\ to continue on the next.\n"
    "Text between \"\"\" and \"\"\" is one message, whatever its lines begin with.\n"
    "Ctrl-C stops an answer, or clears the line.\n";

std::string HistoryPath() {
  const std::string state = UserFolder("XDG_STATE_HOME", ".local/state");
  return state.empty() ? state : state + "/kvasir/" + kept_files::kChatHistory;
}

// A line about the conversation, not part of it: on standard error, dimmed on a terminal.
void Note(const std::string& text) { PrintError("{}\n", Dimmed(text)); }

std::string DayText(const std::tm& time) {
  return fmt::format("{:04}-{:02}-{:02}", time.tm_year + 1900, time.tm_mon + 1, time.tm_mday);
}

class Conversation {
 public:
  Conversation(Answerer& answerer, bool reads_ahead)
      : model_(answerer.model()), answerer_(answerer), reads_ahead_(reads_ahead) {}

  // REQUIRES: it is called before Ask.
  void Configure(ChatPrompt prompt, SequenceOptions options) {
    prompt_ = std::make_unique<ChatPrompt>(std::move(prompt));
    options_ = std::move(options);
  }

  void SetSystem(const std::string& text) {
    system_ = text;
    Reset();
  }

  void Reset() {
    messages_.clear();
    day_.reset();
    if (!system_.empty()) messages_.push_back({"system", system_});
  }

  const TextModel& text() const { return answerer_.text(); }

  // One turn: the answer is streamed and remembered. On an error the conversation is as before.
  Status Ask(const std::string& text) {
    KV_RETURN_IF_ERROR(ValidateUtf8(text));
    std::vector<ChatMessage> messages = messages_;
    messages.push_back({"user", text});
    if (!day_.has_value()) day_ = ParseIsoTime(DayText(LocalTimeNow())).value();
    prompt_->set_day(*day_);
    size_t dropped_count = 0;
    AnswerParser::Options format;
    KV_ASSIGN_OR_RETURN(Prompt prompt, prompt_->Encode(messages, answerer_.wanted_places(),
                                                       &options_, &format, &dropped_count));
    if (const AdapterChoice adapter = answerer_.adapter();
        adapter.is_activated() && dropped_count > 0) {
      KV_ASSIGN_OR_RETURN(const Prompt whole, prompt_->EncodeWhole(messages));
      if (!adapter.InvocationsIn(whole.tokens).SurviveIn(adapter.InvocationsIn(prompt.tokens))) {
        return InvalidArgument(
            "the context is full, and leaving out old messages would remove the adapter's "
            "invocation; repeat it in this message, or /reset");
      }
    }
    const size_t tokens = prompt.tokens.size();
    const uint32_t context = model_.context_tokens();
    if (tokens >= context) {
      return InvalidArgument(
          "the conversation has {} tokens, but there is room for only {}; shorten the message, or "
          "{}",
          tokens, context, model_.AdviceFor(tokens + 1));
    }
    const PromptPlaces places = prompt.places;
    AnswerDisplay display(std::move(format), options_, AnswerDisplay::Style::kWrapped);
    KV_ASSIGN_OR_RETURN(const Answer answer,
                        answerer_.Generate(std::move(prompt), options_,
                                           [&display](auto piece) { display.Add(piece); }));
    display.Finish();
    std::string note = answer.Summary();
    if (dropped_count > 0)
      note += fmt::format(", {} left out", Counted(dropped_count, "old message"));
    if (answer.finish == FinishReason::kCancelled) note += ", stopped";
    if (answer.finish == FinishReason::kLength) {
      const std::string full = FullContextNote(model_, answer, options_.max_new_tokens);
      note += full.empty() ? ", cut at the length limit" : ", " + full + "; /reset starts over";
    }
    Note("[" + note + "]");
    messages.push_back({"assistant", display.content(), {}, display.reasoning()});
    messages_ = std::move(messages);
    // Without a disk, a cut that does not come would have displaced the conversation's only KV.
    answerer_.WorkMeanwhile(reads_ahead_ ? prompt_->PredictNext(messages_, answer.text, places,
                                                                answerer_.saves_kv(),
                                                                !answerer_.adapter().is_activated())
                                         : std::nullopt);
    return OkStatus();
  }

  Status Save(const std::string& name) const {
    KV_ASSIGN_OR_RETURN(const std::string path, ExpandHome(name));
    Json json = Json::array();
    for (const ChatMessage& message : messages_) {
      json.push_back({{"role", message.role}, {"content", message.content}});
      if (!message.reasoning.empty()) json.back()["reasoning_content"] = message.reasoning;
    }
    // The file stays an array of messages, so the first one has the day.
    if (!json.empty() && day_.has_value() && prompt_->may_print_day())
      json.front()["template_date"] = DayText(*day_);
    return SaveFile(path, DumpJson(json, 1) + '\n');
  }

  // Reads what Save or the page's export has written. On an error the conversation is as before.
  Status Load(const std::string& name) {
    KV_ASSIGN_OR_RETURN(const std::string path, ExpandHome(name));
    KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path == "-" ? "./-" : path));
    const Json file = HasSaneShape(text) ? ReadJson(text) : Json();
    const Json list = file.is_object() ? file.value("messages", Json()) : file;
    if (!list.is_array()) {
      return InvalidArgument("{}: want a JSON array of messages, as /save writes it", name);
    }
    std::vector<ChatMessage> messages;
    for (const Json& message : list) {
      const Json role = message.is_object() ? message.value("role", Json()) : Json();
      const Json content = message.is_object() ? message.value("content", Json()) : Json();
      if ((role != "system" && role != "user" && role != "assistant") || !content.is_string()) {
        return InvalidArgument(
            "{}: message {} needs the role system, user or assistant, and a text as its content",
            name, messages.size() + 1);
      }
      messages.push_back({role.get<std::string>(), content.get<std::string>()});
      if (const Json reasoning = message.value("reasoning_content", Json()); reasoning.is_string())
        messages.back().reasoning = reasoning;
    }
    std::optional<std::tm> day;
    if (const Json& dated = file.is_object() || list.empty() ? file : list.front();
        dated.contains("template_date")) {
      const Json& given = dated["template_date"];
      const StatusOr<std::tm> read =
          ParseIsoTime(given.is_string() ? given.get<std::string>() : "");
      if (!read.ok())
        return InvalidArgument("{}: template_date must be a day such as 2026-01-31", name);
      day = *read;
    }
    day_ = day;
    system_ = !messages.empty() && messages[0].role == "system" ? messages[0].content : "";
    messages_ = std::move(messages);
    return OkStatus();
  }

  LoadedModel& model() { return model_; }
  size_t message_count() const { return messages_.size(); }

 private:
  LoadedModel& model_;
  Answerer& answerer_;
  std::unique_ptr<ChatPrompt> prompt_;
  SequenceOptions options_;
  const bool reads_ahead_;
  std::string system_;
  std::vector<ChatMessage> messages_;
  std::optional<std::tm> day_;  // That of the first question, so that the KV outlasts midnight.
};

bool IsChatCommand(const std::string& line) {
  const std::string name = line.substr(0, line.find(' '));
  const auto names = {"/reset", "/clear", "/system", "/set",  "/save", "/load",
                      "/help",  "/?",     "/quit",   "/exit", "/bye"};
  return std::find(names.begin(), names.end(), name) != names.end();
}

constexpr std::string_view kQuotes = R"(""")";

// The first word, and the rest without the blanks before it.
std::pair<std::string, std::string> SplitFirstWord(const std::string& line) {
  const size_t space = std::min(line.find(' '), line.size());
  const size_t begin = std::min(line.find_first_not_of(' ', space), line.size());
  return {line.substr(0, space), line.substr(begin)};
}

// Where a block's opening quotes are: at the start of a message or of a system message. Else npos.
size_t BlockStart(const std::string& line) {
  const size_t at = line.find(kQuotes);
  const std::string before = line.substr(0, at);
  return at == 0 || before == "/system " || before == "/set system " ? at : std::string::npos;
}

// Joins lines into messages: those between triple quotes, those that end in a backslash, and those that
// arrive together.
class MessageReader {
 public:
  explicit MessageReader(LineReader& lines) : lines_(lines) {}

  bool is_block() const { return is_block_; }  // About the last message.

  // nullopt: the input has ended.
  std::optional<std::string> Read() {
    // Here and nowhere later: a Ctrl-C right after Enter is meant for the answer.
    Interrupted().store(false);
    is_block_ = false;
    if (held_.has_value()) return std::exchange(held_, std::nullopt);
    std::string message;
    bool pasting = false;
    while (!ended_) {
      std::string line;
      const LineReader::Event event = lines_.Read(&line);
      ended_ = event == LineReader::Event::kEnd;
      if (event == LineReader::Event::kCleared) {
        message.clear();
        pasting = false;
        continue;
      }
      // A command or Ctrl-D that was typed ahead is no part of a paste.
      if (pasting && IsChatCommand(line)) held_ = line;
      if (pasting && (ended_ || held_.has_value())) return message;
      if (ended_ && message.empty()) break;
      if (message.empty() && BlockStart(line) != std::string::npos) return ReadBlock(line);
      message += pasting && !message.empty() ? "\n" + line : line;
      const bool continued = line.ends_with('\\');
      pasting = !continued && lines_.HasPendingInput() && !IsChatCommand(message);
      if (!continued && !pasting) return message;
      if (continued) message.back() = '\n';
    }
    return std::nullopt;
  }

 private:
  // Ctrl-C drops the block, and the end of the input closes it.
  std::string ReadBlock(const std::string& first) {
    const size_t start = BlockStart(first);
    std::string text = first.substr(start + kQuotes.size());
    // A paste may go on behind the closing quotes. Then they belong to its text, as in a docstring.
    if (!text.ends_with(kQuotes) && text.find(kQuotes) != std::string::npos) return first;
    while (!text.ends_with(kQuotes) && !ended_) {
      std::string line;
      const LineReader::Event event = lines_.Read(&line);
      if (event == LineReader::Event::kCleared) return "";
      ended_ = event == LineReader::Event::kEnd;
      if (!ended_) text += "\n" + line;
    }
    if (text.ends_with(kQuotes)) text.resize(text.size() - kQuotes.size());
    if (text.ends_with('\n')) text.pop_back();
    if (text.starts_with('\n')) text.erase(0, 1);
    is_block_ = start == 0;
    return first.substr(0, start) + text;
  }

  LineReader& lines_;
  bool is_block_ = false;
  std::optional<std::string> held_;  // A command that was read too early.
  bool ended_ = false;
};

class ChatCommand : public Command {
 public:
  ChatCommand() = default;
  explicit ChatCommand(ChatFlags flags)
      : flags_(std::move(flags.model)),
        speculate_(std::move(flags.speculate)),
        stores_(std::move(flags.stores)),
        read_ahead_(std::move(flags.read_ahead)),
        sampling_(std::move(flags.sampling)),
        thinking_(std::move(flags.thinking)),
        system_(std::move(flags.system)),
        template_path_(std::move(flags.template_path)),
        max_tokens_(flags.max_tokens) {}

  std::vector<std::string> path() const override { return {"chat"}; }
  std::string description() const override { return "Chat with a model in the terminal"; }
  std::vector<std::string> usual_options() const override {
    return {"--system", "--max-tokens", "--temp", "--ctx", "--threads", "--device", "--fast"};
  }

  void Register(Options& options) override {
    AddModelOptions(options, flags_);
    options.Add("--system", &system_, "System message").Type("TEXT");
    options.Add("--chat-template", &template_path_, "Use this Jinja template, not the model's")
        .Type("FILE");
    AddMaxTokens(options);
    AddSpeculationOptions(options, speculate_);
    AddReadAhead(options, &read_ahead_);
    AddDiskOptions(options, stores_);
    AddThinkingOptions(options, thinking_);
    AddSamplingOptions(options, sampling_);
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(WithPrefix(ValidateUtf8(system_), "--system"));
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<Answerer> answerer,
                        Answerer::Open(flags_, speculate_, stores_));
    LoadedModel& model = answerer->model();
    Conversation conversation(*answerer, read_ahead_ == "on");
    defaults_ = answerer->text().sampling();
    KV_RETURN_IF_ERROR(
        ApplyPreset(flags_.preset, answerer->text(), defaults_, sampling_, max_tokens_));
    KV_RETURN_IF_ERROR(Configure(conversation));
    conversation.SetSystem(system_.empty() ? flags_.preset.system : system_);
    CatchInterrupts(SecondInterrupt::kIsIgnored);
    LineReader reader("> ", HistoryPath());
    if (reader.is_terminal()) {
      Note(fmt::format("{}, {} of context. /help lists the commands.",
                       model.config().name.empty() ? flags_.shown() : model.config().name,
                       Counted(model.context_tokens(), "token")));
    }
    MessageReader messages(reader);
    while (const std::optional<std::string> line = messages.Read()) {
      if (line->empty()) continue;
      // Pasted code may begin with a slash.
      const bool pasted =
          messages.is_block() ||
          (reader.is_terminal() && line->find('\n') != std::string::npos && !IsChatCommand(*line));
      const bool escaped = !pasted && line->starts_with("//");  // A message with a slash in front.
      if (line->front() == '/' && !escaped && !pasted) {
        if (!Obey(*line, conversation)) break;
        continue;
      }
      const Status status = conversation.Ask(escaped ? line->substr(1) : *line);
      if (!status.ok()) Note(fmt::format("kvasir: {}", MessageOf(status)));
      failed_ = failed_ || (!status.ok() && !reader.is_terminal());
    }
    KV_RETURN_IF_ERROR(reader.status());
    // A script must learn that a turn failed; a person has seen it.
    return failed_ ? kExitFailure : kExitOk;
  }

 private:
  void AddMaxTokens(Options& options) {
    options
        .Add("-n,--max-tokens", &max_tokens_,
             "Generate at most N tokens (default: until the context is full)")
        .Type("N")
        .Range(1u, kMaxContext);
  }

  Status Configure(Conversation& conversation) const {
    LoadedModel& model = conversation.model();
    SequenceOptions options;
    KV_ASSIGN_OR_RETURN(options.sampling,
                        sampling_.ToSamplingOptions(defaults_, model.config().vocab_size));
    if (max_tokens_.has_value()) options.max_new_tokens = *max_tokens_;
    options.stops = sampling_.stops;
    StatusOr<ChatPrompt> prompt = ChatPrompt::Create(conversation.text(), flags_.preset,
                                                     template_path_, thinking_.Defaults());
    if (!prompt.ok()) return WithPrefix(prompt.status(), flags_.shown());
    prompt->TruncateTo(model.context_tokens(), max_tokens_);
    conversation.Configure(*std::move(prompt), std::move(options));
    return OkStatus();
  }

  // Takes the names of the options, and Ollama's spelling of them. An error changes nothing.
  Status Set(const std::string& setting, Conversation& conversation) {
    auto [name, value] = SplitFirstWord(setting);
    if (name == "parameter") return Set(value, conversation);
    std::ranges::replace(name, '_', '-');
    if (name == "num-predict") name = "max-tokens";
    const auto before = std::tuple(sampling_, thinking_, max_tokens_);
    Status status;
    if (name == "think" || name == "nothink") {
      const bool thinks = name == "think" && value != "false";
      thinking_.template_variables.push_back(DumpJson({{"enable_thinking", thinks}}));
    } else if (value.empty()) {
      return InvalidArgument("write a name and a value, such as /set temperature 0.2");
    } else {
      const auto add = [this](Options& options) {
        AddMaxTokens(options);
        AddSamplingOptions(options, sampling_);
      };
      status = SetOption(add, name, value);
    }
    if (status.ok()) status = Configure(conversation);
    if (!status.ok()) std::tie(sampling_, thinking_, max_tokens_) = before;
    return status;
  }

  // A line that begins with '/'. False: leave.
  bool Obey(const std::string& line, Conversation& conversation) {
    const auto [name, argument] = SplitFirstWord(line);
    if (name == "/quit" || name == "/exit" || name == "/bye") return false;
    if (name == "/help" || name == "/?") {
      Note(std::string(kHelp, std::strlen(kHelp) - 1));
    } else if (name == "/reset" || name == "/clear") {
      conversation.Reset();
      Note("[conversation forgotten]");
    } else if (name == "/system") {
      const Status valid = ValidateUtf8(argument);
      if (valid.ok()) conversation.SetSystem(argument);
      Note(valid.ok() ? fmt::format("[system message {}, conversation forgotten]",
                                    argument.empty() ? "removed" : "set")
                      : fmt::format("kvasir: {}", MessageOf(valid)));
    } else if (name == "/set") {
      const auto [setting, text] = SplitFirstWord(argument);
      if (setting == "system") return Obey("/system " + text, conversation);
      const Status done = Set(argument, conversation);
      Note(done.ok() ? fmt::format("[set {}]", argument)
                     : fmt::format("kvasir: /set: {}", MessageOf(done)));
    } else if (name == "/save" || name == "/load") {
      if (argument.empty()) {
        Note(fmt::format("kvasir: {} needs a file name", name));
        return true;
      }
      const bool saves = name == "/save";
      const Status done = saves ? conversation.Save(argument) : conversation.Load(argument);
      Note(done.ok() ? fmt::format("[{} {} {}]", Counted(conversation.message_count(), "message"),
                                   saves ? "saved to" : "loaded from", argument)
                     : fmt::format("kvasir: {}", MessageOf(done)));
    } else {
      Note(fmt::format("kvasir: {} is no command; /help lists them", name));
    }
    return true;
  }

  ModelFlags flags_;
  SpeculationFlag speculate_;
  StoreFlags stores_;
  std::string read_ahead_ = "on";
  SamplingOptions defaults_;
  SamplingFlags sampling_;
  ThinkingFlags thinking_;
  std::string system_;
  std::string template_path_;
  std::optional<uint32_t> max_tokens_;
  bool failed_ = false;
};

}  // namespace

StatusOr<int> RunChat(ChatFlags flags) { return ChatCommand(std::move(flags)).Run(); }

std::unique_ptr<Command> MakeChatCommand() { return std::make_unique<ChatCommand>(); }

}  // namespace kvasir
