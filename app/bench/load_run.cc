#include "bench/load_run.h"

#include <fmt/core.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <utility>

#include "base/check.h"
#include "base/start_thread.h"
#include "bench/ideal_reuse.h"
#include "bench/load_dialogue.h"
#include "cli/output.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

constexpr double kTickS = 0.1;  // Run checks for Ctrl-C and draws this often.

// Without it, a server that is not there would fail thousands of requests a second.
constexpr auto kPauseAfterFailure = std::chrono::milliseconds(50);

std::chrono::steady_clock::time_point SteadyTime(double seconds) {
  return std::chrono::steady_clock::time_point(
      std::chrono::duration_cast<std::chrono::steady_clock::duration>(
          std::chrono::duration<double>(seconds)));
}

}  // namespace

LoadSummary Summarise(const std::vector<LoadResult>& rounds) {
  LoadSummary summary;
  std::vector<double> first_tokens, gaps, latencies;
  for (const LoadResult& round : rounds) {
    summary.wall_s += round.wall_s;
    summary.not_asked += round.not_asked;
    summary.requests += round.records.size();
    for (const LoadRecord& record : round.records) {
      if (!record.ok()) {
        LoadSummary::Error& error = summary.errors[record.error];
        if (error.count++ == 0) error.example = record.message;
        continue;
      }
      ++summary.succeeded;
      summary.with_usage += record.has_usage ? 1 : 0;
      summary.with_cached += record.has_cached ? 1 : 0;
      summary.prompt_tokens += record.prompt_tokens;
      summary.cached_tokens += record.cached_tokens;
      summary.output_tokens += record.output_tokens;
      summary.ideal_tokens += record.ideal.tokens;
      summary.ideal_reused_tokens += record.ideal.reused_tokens;
      summary.retries += record.retries;
      const std::vector<double>& pieces = record.piece_s;
      if (!pieces.empty()) first_tokens.push_back(1e3 * (pieces[0] - record.intended_s));
      for (size_t i = 1; i < pieces.size(); ++i) gaps.push_back(1e3 * (pieces[i] - pieces[i - 1]));
      latencies.push_back(1e3 * (record.end_s - record.intended_s));
    }
  }
  summary.first_token = Distribution(std::move(first_tokens));
  summary.gap = Distribution(std::move(gaps));
  summary.latency = Distribution(std::move(latencies));
  return summary;
}

ReportFields FieldsOf(const LoadRecord& record) {
  const bool has_text = !record.piece_s.empty();
  return {{"start_ms", 1e3 * record.intended_s},
          {"first_token_ms", ValueIf(has_text, has_text ? 1e3 * record.piece_s[0] : 0.0)},
          {"end_ms", 1e3 * record.end_s},
          {"prompt_tokens", ValueIf(record.has_usage, record.prompt_tokens)},
          {"cached_tokens", ValueIf(record.has_cached, record.cached_tokens)},
          {"ideal_tokens", ValueIf(record.ideal.tokens > 0, record.ideal.tokens)},
          {"output_tokens", record.output_tokens},
          {"error", ValueIf(!record.ok(), record.error)}};
}

LoadRun::LoadRun(LoadTarget target, LoadPlan plan, LoadPace pace, std::string label)
    : target_(std::move(target)),
      pace_(pace),
      label_(std::move(label)),
      draws_(IsTerminal(STDERR_FILENO)),
      plan_(std::move(plan)) {
  KV_CHECK_GT(pace_.concurrency, 0u);
}

double LoadRun::Now() const { return NowSeconds() - epoch_s_; }

LoadResult LoadRun::Run() {
  epoch_s_ = NowSeconds();
  MutexLock lock(mutex_);
  SpawnIfNeeded();
  while (working_ > 0) {
    [[maybe_unused]] const bool woken =
        finished_.WaitUntil(mutex_, SteadyTime(epoch_s_ + Now() + kTickS));
    if (Interrupted().load() && !result_.interrupted) {
      result_.interrupted = ending_ = true;
      for (LoadClient* client : clients_) client->Cancel();
      changed_.NotifyAll();
    }
    if (draws_) DrawProgress();
  }
  for (std::thread& thread : threads_) thread.join();
  if (draws_) PrintError("\r\033[K");
  for (const LoadRecord& record : result_.records) {
    result_.wall_s = std::max(result_.wall_s, record.end_s);
  }
  FindIdealReuse(target_, &result_.records);
  return std::move(result_);
}

void LoadRun::SpawnIfNeeded() {
  if (idle_ > 0 || threads_.size() >= pace_.concurrency) return;
  if (TryStartThread([this] { Work(); }, threads_)) {
    ++working_;
  } else {
    // The threads that exist go on alone, and the latencies show it.
    KV_CHECK(!threads_.empty());
  }
}

void LoadRun::DrawProgress() {
  PrintError("\r{} {} done, {} in flight, {:.0f} tokens/s, {} failed, {:.0f} s\033[K", label_,
             result_.records.size(), asking_,
             static_cast<double>(tokens_) / std::max(Now(), kTickS), failed_, Now());
  std::fflush(stderr);
}

std::optional<Conversation> LoadRun::Take() {
  MutexLock lock(mutex_);
  ++idle_;
  while (awaits_start_ && !ending_) changed_.Wait(mutex_);
  --idle_;
  std::optional<Conversation> next;
  if (!ending_) next = plan_.Next();
  const double start_s = next.has_value() && pace_.open ? next->start_s : Now();
  if (!next.has_value() || (pace_.duration_s > 0.0f && start_s > pace_.duration_s)) {
    ending_ = true;
    changed_.NotifyAll();
    return std::nullopt;
  }
  SpawnIfNeeded();
  awaits_start_ = true;
  while (Now() < start_s && !ending_) {
    [[maybe_unused]] const bool woken = changed_.WaitUntil(mutex_, SteadyTime(epoch_s_ + start_s));
  }
  awaits_start_ = false;
  changed_.NotifyOne();
  return ending_ ? std::nullopt : std::move(next);
}

void LoadRun::Work() {
  LoadClient client(target_);
  {
    MutexLock lock(mutex_);
    clients_.push_back(&client);
  }
  while (std::optional<Conversation> next = Take()) {
    const bool reached = Converse(client, *next);
    if (!reached && !pace_.open) std::this_thread::sleep_for(kPauseAfterFailure);
  }
  MutexLock lock(mutex_);
  clients_.erase(std::find(clients_.begin(), clients_.end(), &client));
  --working_;
  finished_.NotifyAll();
}

LoadRecord LoadRun::AskPatiently(LoadClient& client, const LoadRequest& request, double intended_s,
                                 std::string* answer) const {
  for (uint32_t retries = 0;; ++retries) {
    LoadRecord record = client.Ask(request, epoch_s_, intended_s, answer);
    record.retries = retries;
    const bool away = record.error == "connect" || record.error == "connection lost" ||
                      record.error == "HTTP 503" || record.error == "answer cut short" ||
                      (record.error == "error in the stream" && retries == 0);
    if (!away || Interrupted().load() || record.end_s - intended_s > target_.timeout_s)
      return record;
    std::this_thread::sleep_for(kPauseAfterFailure);
  }
}

bool LoadRun::Converse(LoadClient& client, const Conversation& conversation) {
  double intended_s = pace_.open ? conversation.start_s : Now();
  LoadDialogue dialogue(conversation);
  const bool agent = !conversation.agent.tools.empty();
  std::string answer;
  {
    MutexLock lock(mutex_);
    ++asking_;
  }
  bool reached = true;
  for (size_t i = 0; i < conversation.turns.size(); ++i) {
    const LoadTurn& turn = conversation.turns[i];
    intended_s += turn.pause_s;
    while (Now() < intended_s && turn.pause_s > 0.0f && !Interrupted().load()) {
      std::this_thread::sleep_until(SteadyTime(epoch_s_ + std::min(intended_s, Now() + kTickS)));
    }
    if (turn.pause_s > 0.0f && Interrupted().load()) break;
    const auto request = std::make_shared<const LoadRequest>(dialogue.RequestFor(turn));
    LoadRecord record = agent ? AskPatiently(client, *request, intended_s, &answer)
                              : client.Ask(*request, epoch_s_, intended_s, &answer);
    if (agent && record.ok()) record.request = request;
    dialogue.AddAnswer(turn, answer);
    intended_s = record.end_s;
    const bool ok = record.ok();
    reached = record.error != "connect";
    MutexLock lock(mutex_);
    tokens_ += record.output_tokens;
    const bool cancelled = record.error == LoadClient::kCancelledError;
    if (!ok && !cancelled) {
      ++failed_;
      result_.not_asked += conversation.turns.size() - i - 1;
    }
    if (!cancelled) result_.records.push_back(std::move(record));
    if (!ok || result_.interrupted) break;
  }
  MutexLock lock(mutex_);
  --asking_;
  return reached;
}

}  // namespace kvasir
