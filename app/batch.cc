// kvasir batch: the options and the progress of a file of requests. The job is in src/batch.
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <filesystem>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <utility>

#include "base/counted.h"
#include "base/standard_streams.h"
#include "batch/batch_job.h"
#include "cli/command.h"
#include "io/file_limit.h"
#include "io/log.h"
#include "io/signals.h"
#include "io/terminal.h"
#include "launch/endpoint.h"

namespace kvasir {
namespace {

// One line that a terminal redraws each second. Elsewhere it is repeated every 30 seconds.
class BatchDisplay {
 public:
  void Update(const BatchProgress& now) {
    while (failure_count_ < now.failures.size()) Note(now.failures[failure_count_++]);
    const std::pair outage(now.outage_count, now.outage);
    if (!now.outage.empty() && outage != std::exchange(outage_, outage))
      Note("waiting for the server: " + now.outage);
    if (NowSeconds() < shown_at_ + (is_terminal_ ? 1 : 30)) return;
    shown_at_ = NowSeconds();
    std::string line = Describe(now);
    if (now.ended_count > 0) {
      const auto left = static_cast<double>(now.row_count - now.earlier_count - now.ended_count);
      const double each_s = (shown_at_ - began_at_) / static_cast<double>(now.ended_count);
      line += fmt::format(", {} left", ShowSeconds(left * each_s));
    }
    // Wrapping is off meanwhile, since a wrapped line cannot be redrawn.
    WriteError(is_terminal_ ? fmt::format("\r\033[K\033[?7l{}\033[?7h", line) : line + "\n");
  }

  void End(const BatchProgress& now) {
    Update(now);
    PrintError("{}{}, in {}\n", eraser(), Describe(now), ShowSeconds(NowSeconds() - began_at_));
  }

 private:
  static std::string Describe(const BatchProgress& now) {
    std::string text = fmt::format("{} of {} done, {} failed", now.earlier_count + now.ended_count,
                                   Counted(now.row_count, "row"), now.failed_count);
    if (now.retry_count > 0) text += ", " + Counted(now.retry_count, "retry", "retries");
    if (now.prompt_tokens > 0)
      text += fmt::format(", {} % of prompt tokens cached",
                          100 * now.cached_tokens / now.prompt_tokens);
    return text;
  }
  void Note(const std::string& line) const {
    WriteError(eraser());
    LogLine(line);
  }
  const char* eraser() const { return is_terminal_ ? "\r\033[K" : ""; }

  const bool is_terminal_ = IsTerminal(STDERR_FILENO);
  const double began_at_ = NowSeconds();
  double shown_at_ = began_at_;
  size_t failure_count_ = 0;
  std::pair<uint64_t, std::string> outage_;  // The number and reason that were announced last.
};

std::string LineOfDroppedProgress(uint64_t count) {
  return fmt::format("kvasir: dropped {} of this output, which was not read in time\n",
                     Counted(count, "line"));
}

// Returns when the job has stopped. A power failure can lose the results of the last second.
Status WatchBatch(BatchJob& job, const ResultFile& results) {
  constexpr int kTurnsPerSecond = 20;
  constexpr std::chrono::milliseconds kTurn{1000 / kTurnsPerSecond};
  BatchDisplay display;
  Status status;
  for (uint64_t turn = 1; status.ok() && !job.progress().is_over && !SignalWithin(kTurn); ++turn) {
    display.Update(job.progress());
    if (turn % kTurnsPerSecond == 0) status = results.Sync();
  }
  status.Update(job.Stop());
  status.Update(results.Sync());
  display.End(job.progress());
  return status;
}

// Covers the results of earlier runs too.
void ReportFlaws(const RequestFile& requests, const ResultFile& results) {
  struct Kind {
    bool AnswerFlaws::*flaw;
    const char* what;
    const char* advice;
  };
  constexpr Kind kKinds[] = {
      {&AnswerFlaws::is_cut, "reached the token limit",
       "raise max_tokens (Responses: max_output_tokens) there, or shorten a prompt that fills the "
       "context"},
      {&AnswerFlaws::is_empty, "got an empty answer",
       R"(if reasoning took the tokens, set "reasoning_effort": "none" there; otherwise change the prompt or "stop")"},
      {&AnswerFlaws::lacks_input, "had an image, a file or other input omitted",
       "kvasir.omitted in each result names it; send files as text, and images as data URLs to a "
       "vision model"}};
  for (const Kind& kind : kKinds) {
    uint64_t count = 0, first_line = 0;
    for (size_t row = 0; row < requests.rows().size(); ++row) {
      if (results.FlawsOf(row).*kind.flaw && count++ == 0) first_line = requests.rows()[row].line;
    }
    if (count == 0) continue;
    PrintError("warning: {} {}, first in line {}: {}. Changed rows run again\n",
               Counted(count, "row"), kind.what, first_line, kind.advice);
  }
}

class BatchCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"batch"}; }
  std::string description() const override {
    return "Send a file of requests to a running server; repeat the command to resume";
  }

  void Register(Options& options) override {
    options
        .Add("-i,--input-file", &input_,
             fmt::format(
                 "Requests in OpenAI's batch format; - is standard input. Each line is like {}",
                 kExampleRow)
                 .c_str())
        .Type("FILE")
        .Required()
        .CommandLineOnly();
    options.Add("-o,--output-file", &output_, "File for the results; its finished rows are skipped")
        .Type("FILE")
        .Required()
        .CommandLineOnly();
    options
        .Add("--url", &url_,
             "Address of the server or router (default: port 8080 of 127.0.0.1, or else 11434)")
        .Type("URL");
    options.Add("--api-key", &key_, "API key of the server").Type("KEY");
    // In a shared configuration file, it would pass for llama-server's option of this name.
    options
        .Add("--parallel", &parallel_,
             fmt::format("Rows in flight (default: {} for each server)", BatchJob::kRowsPerServer)
                 .c_str())
        .Type("N")
        .Range(1, BatchJob::kMaxWorkers)
        .CommandLineOnly();
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const std::filesystem::path output, OutputPath());
    KV_ASSIGN_OR_RETURN(const auto requests, RequestFile::Read(input_, output.parent_path()));
    KV_ASSIGN_OR_RETURN(const Endpoint server, FindServer());
    KV_ASSIGN_OR_RETURN(const auto results, ResultFile::Open(output, *requests));
    BatchJob job(*requests, *results);
    const BatchServer target = {server.url, server.key, server.loopback_host.empty()};
    // While the job waits for its server, it has nothing to save.
    for (const int number : {SIGINT, SIGTERM})
      (void)std::signal(number, [](int) { ::_exit(kExitInterrupted); });
    KV_RETURN_IF_ERROR(job.Prepare(target));
    RaiseFileLimit();
    BlockSignals();
    // The thread that prints also takes the signals and flushes the results.
    QueueStandardStreams(LineOfDroppedProgress);
    KV_RETURN_IF_ERROR(job.Start(target, parallel_));
    if (const uint64_t count = job.progress().earlier_count; count > 0)
      PrintError("skipping {}\n", Counted(count, "finished row"));
    if (const size_t count = results->surplus_count(); count > 0)
      PrintError("keeping {} that the input no longer asks for\n", Counted(count, "result"));
    if (const size_t count = results->replaced_count(); count > 0) {
      PrintError("rows have changed: {} will move to {} when the job ends\n",
                 Counted(count, "earlier result"), results->replaced_path());
    }
    Status status = WatchBatch(job, *results);
    ReportFlaws(*requests, *results);
    if (status.ok()) status = results->Finish();
    if (!status.ok()) {
      return MakeStatus(status.code(), "{}. Finished rows are saved; repeat the command to resume",
                        MessageOf(status));
    }
    if (const uint64_t count = job.progress().failed_count; count > 0) {
      return Internal("{} failed; {} has the errors, and the same command retries only those rows",
                      Counted(count, "row"), output_);
    }
    return kExitOk;
  }

 private:
  // Without links, since the file is replaced at the end.
  StatusOr<std::filesystem::path> OutputPath() const {
    namespace fs = std::filesystem;
    std::error_code error;
    if (fs::equivalent(input_ == "-" ? "/dev/stdin" : input_, output_, error))
      return InvalidArgument("{} is the input; choose another -o", output_);
    const bool is_taken = fs::exists(fs::symlink_status(output_, error));
    if (output_.empty() || output_ == "-" || (is_taken && !fs::is_regular_file(output_, error)))
      return InvalidArgument(
          "-o must be a regular file, so that the job can resume; '{}' is not one", output_);
    fs::path whole = fs::weakly_canonical(fs::absolute(output_, error), error);
    if (error) return InvalidArgument("{}: {}", output_, error.message());
    return whole;
  }

  StatusOr<Endpoint> FindServer() const {
    KV_ASSIGN_OR_RETURN(Endpoint server, ParseEndpoint(url_.value_or(kUsualServerUrl), key_));
    const Status status = AskEndpoint(server, "/v1/models", "").status();
    if (status.ok() || status.code() == StatusCode::kUnavailable) return server;
    if (url_.has_value()) return status;
    // Ollama itself lacks this route, and so gets no rows.
    KV_ASSIGN_OR_RETURN(server, ParseEndpoint(kOllamaUrl, key_));
    if (!AskEndpoint(server, "/v1/requests", "").ok()) return status;
    return server;
  }

  std::string input_;
  std::string output_;
  std::optional<std::string> url_;
  std::string key_;
  std::optional<uint32_t> parallel_;
};

}  // namespace

std::unique_ptr<Command> MakeBatchCommand() { return std::make_unique<BatchCommand>(); }

}  // namespace kvasir
