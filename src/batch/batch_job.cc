#include "batch/batch_job.h"

#include <algorithm>
#include <chrono>
#include <functional>
#include <nlohmann/json.hpp>

#include "base/clock.h"
#include "base/start_thread.h"
#include "io/log.h"
#include "wire/reply_reader.h"

namespace kvasir {
namespace {

constexpr size_t kMaxShownFailures = 10;
// A server of a fleet computes one document, and has the next one waiting.
constexpr size_t kOpenGroupsPerServer = 2;

Status GaveUp(std::string_view reason) {
  return Internal("gave up after {} minutes: {}", RowPatience::kMaxOutageUs / 60'000'000, reason);
}

// Repeats `ask` while it is kUnavailable, for as long as a job waits for its server.
Status AwaitServer(const std::function<Status()>& ask) {
  RowPatience patience;
  for (bool is_first = true;; is_first = false) {
    const Status status = ask();
    if (status.code() != StatusCode::kUnavailable) return status;
    if (is_first) LogLine(fmt::format("waiting for the server: {}", MessageOf(status)));
    if (patience.After(Setback::kNoServer, SteadyClock().Now()) == RowPatience::Step::kEndJob)
      return GaveUp(MessageOf(status));
    std::this_thread::sleep_for(std::chrono::microseconds(patience.NextPauseUs(/*asked_s=*/0)));
  }
}

// Even a finished job must not pass for that of another model. No list is current behind a router or
// for a sleeping model, so the model itself is asked for its tags.
Status CheckEarlier(RowSender& sender, const Json& list, std::string_view name,
                    AnsweringModel& earlier) {
  AnsweringModel served = AnsweringModel::In(list, name);
  for (const auto& [lora, tag] : earlier.adapters) {
    if (!sender.server_count().has_value()) break;
    KV_ASSIGN_OR_RETURN(const RowAttempt probe,
                        sender.Probe(name.empty() ? earlier.name : name, lora));
    if (probe.result.tags.empty() && probe.setback.has_value() && !served.name.empty())
      return MakeStatus(StatusCode::kUnavailable, probe.result.error_message);
    if (!probe.result.tags.empty()) served.SetTags(probe.result.tags, lora);
  }
  KV_RETURN_IF_ERROR(earlier.CheckIs(served));
  // With equal tags it may have been renamed. Later lists are compared with the new name.
  if (!served.answers.empty() && !served.name.empty()) earlier.name = served.name;
  return OkStatus();
}

}  // namespace

BatchJob::BatchJob(const RequestFile& requests, ResultFile& results)
    : requests_(requests),
      results_(results),
      former_models_(results.former_models()),
      models_(results.models()) {
  std::vector<size_t> order;
  for (size_t index = 0; index < requests.rows().size(); ++index) {
    if (!results.HasSucceeded(index)) order.push_back(index);
  }
  requests.SortByPrefix(&order);
  for (const size_t index : order) queue_.Add(index, requests.rows()[index].prefix_key);
  progress_.row_count = requests.rows().size();
  progress_.earlier_count = progress_.row_count - order.size();
}

Status BatchJob::Prepare(const BatchServer& server) {
  RowSender sender(server);
  return AwaitServer([&]() -> Status {
    KV_ASSIGN_OR_RETURN(const Json list, sender.ListModels());
    // Only a router with several servers can have fewer for the job's model.
    if (sender.server_count() > 1U)
      KV_RETURN_IF_ERROR(sender.ListModels(requests_.rows().front().model).status());
    server_count_ = static_cast<uint32_t>(
        std::clamp<uint64_t>(sender.server_count().value_or(1), 1, kMaxWorkers / kRowsPerServer));
    // One Kvasir computes a document once anyway, and more open ones would only compete for its memory.
    const bool is_kvasir = sender.server_count().has_value() || list.contains("kvasir");
    max_open_groups_ = !is_kvasir           ? SIZE_MAX
                       : server_count_ == 1 ? 1
                                            : kOpenGroupsPerServer * server_count_;
    // If the first rows had to check their model, later ones would overtake them, and idle servers
    // would all begin the same document. After a failure, each row repeats the check.
    if (server_count_ > 1) CheckModel(sender, requests_.rows().front().model).IgnoreError();
    MutexLock lock(mutex_);
    for (auto& [name, model] : models_) KV_RETURN_IF_ERROR(CheckEarlier(sender, list, name, model));
    for (auto& [name, model] : former_models_)
      KV_RETURN_IF_ERROR(CheckEarlier(sender, list, name, model));
    return OkStatus();
  });
}

Status BatchJob::Start(const BatchServer& server, std::optional<uint32_t> parallel) {
  const uint32_t worker_count = parallel.value_or(kRowsPerServer * server_count_);
  const BatchProgress before = progress();
  while (workers_.size() <
         std::min<size_t>(worker_count, before.row_count - before.earlier_count)) {
    RowSender& sender = senders_.emplace_back(server);
    if (!TryStartThread([this, &sender] { Work(sender); }, workers_))
      return ResourceExhausted("the system refuses {} threads; lower --parallel", worker_count);
  }
  return OkStatus();
}

BatchProgress BatchJob::progress() const {
  MutexLock lock(mutex_);
  BatchProgress progress = progress_;
  progress.is_over = !ending_.ok() || progress.ended_count == queue_.size();
  return progress;
}

Status BatchJob::Stop() {
  {
    MutexLock lock(mutex_);
    ending_.Update(MakeStatus(StatusCode::kCancelled, "stopped"));
    stopped_.NotifyAll();
    window_changed_.NotifyAll();
  }
  for (RowSender& sender : senders_) sender.Cancel();
  for (std::thread& worker : workers_) worker.join();
  workers_.clear();
  MutexLock lock(mutex_);
  return progress_.ended_count == queue_.size() ? OkStatus() : ending_;
}

void BatchJob::Work(RowSender& sender) {
  for (Status status;;) {
    size_t index = 0;
    {
      MutexLock lock(mutex_);
      ending_.Update(status);
      const std::optional<size_t> next = queue_.Take(max_open_groups_);
      if (!ending_.ok() || !next.has_value()) return;
      index = *next;
    }
    status = RunRow(sender, index);
  }
}

Status BatchJob::RunRow(RowSender& sender, size_t index) {
  for (RowPatience patience;;) {
    KV_RETURN_IF_ERROR(EnterWindow());
    KV_ASSIGN_OR_RETURN(const RowAttempt attempt, Try(sender, requests_.rows()[index]));
    MutexLock lock(mutex_);
    window_.Leave(attempt.setback == Setback::kBusy, SteadyClock().Now());
    window_changed_.NotifyAll();
    if (!attempt.setback.has_value()) return Record(index, attempt.result);
    KV_RETURN_IF_ERROR(ending_);
    const Setback setback = *attempt.setback;
    const std::string& reason = attempt.result.error_message;
    if (setback != Setback::kBusy) checked_.clear();
    if (setback != Setback::kBusy && setback != Setback::kCut) {
      if (stalled_rows_.empty()) ++progress_.outage_count;
      stalled_rows_.insert(index);
      progress_.outage = reason;
    }
    const RowPatience::Step step = patience.After(setback, SteadyClock().Now());
    if (step == RowPatience::Step::kFailRow) return Record(index, attempt.result);
    if (step == RowPatience::Step::kEndJob) return GaveUp(reason);
    if (setback != Setback::kNoServer) ++progress_.retry_count;
    const auto retry_at = std::chrono::steady_clock::now() +
                          std::chrono::microseconds(patience.NextPauseUs(attempt.retry_after_s));
    while (ending_.ok() && stopped_.WaitUntil(mutex_, retry_at)) {
    }
    KV_RETURN_IF_ERROR(ending_);
    checked_.clear();  // A restart can fit into the pause.
  }
}

Status BatchJob::EnterWindow() {
  MutexLock lock(mutex_);
  const uint64_t ticket = window_.TakeTicket();
  while (ending_.ok() && !window_.TryEnter(ticket, SteadyClock().Now()))
    window_changed_.Wait(mutex_);
  window_changed_.NotifyAll();
  return ending_;
}

StatusOr<RowAttempt> BatchJob::Try(RowSender& sender, const BatchRow& row) {
  const Status checked = CheckModel(sender, row.model);
  if (checked.code() == StatusCode::kPermissionDenied) return checked;
  // Another model counts as an outage, because a router lists only those of its working servers.
  if (!checked.ok())
    return RowAttempt{{.error_message = std::string(MessageOf(checked))}, Setback::kNoServer};
  KV_ASSIGN_OR_RETURN(const std::string body, requests_.BodyOf(row));
  KV_ASSIGN_OR_RETURN(RowAttempt attempt, sender.Send(row.path, body));
  if (attempt.result.ok()) KV_RETURN_IF_ERROR(CheckReply(sender, row, attempt.result));
  return attempt;
}

// A model can change without an outage: behind a router, or while it sleeps.
Status BatchJob::CheckReply(RowSender& sender, const BatchRow& row, const RowResult& result) {
  AnsweringModel answering = AnsweringModel::OfReply(result.body, row.model);
  answering.SetTags(result.tags, row.lora);
  answering.SetDocument(result.document);
  if (answering.weights.empty()) {
    // The row may have loaded its model. A server that has gone since then costs no result.
    Status listed = CheckModel(sender, row.model);
    if (listed.code() == StatusCode::kInvalidArgument) return listed;
  }
  MutexLock lock(mutex_);
  AnsweringModel& known = models_[row.model];
  for (const auto& [name, former] : former_models_) {
    if (former.name == known.name) KV_RETURN_IF_ERROR(former.CheckIs(answering));
  }
  KV_RETURN_IF_ERROR(known.CheckIs(answering));
  known.Learn(answering);
  return OkStatus();
}

Status BatchJob::CheckModel(RowSender& sender, std::string_view name) {
  {
    MutexLock lock(mutex_);
    if (checked_.contains(name)) return OkStatus();
  }
  KV_ASSIGN_OR_RETURN(const Json list, sender.ListModels());
  const AnsweringModel served = AnsweringModel::In(list, name);
  // A list without weights has only names. If replies have tags, those decide instead.
  const auto check = [&sender](const AnsweringModel& own, const AnsweringModel& listed) {
    const bool has_tags = sender.server_count().has_value() && !own.answers.empty();
    return has_tags && listed.weights.empty() ? OkStatus() : own.CheckIs(listed);
  };
  MutexLock lock(mutex_);
  for (const auto& [former_name, former] : former_models_)
    KV_RETURN_IF_ERROR(check(former, AnsweringModel::In(list, former_name)));
  AnsweringModel& known = models_[name];
  KV_RETURN_IF_ERROR(check(known, served));
  known.Learn(served);
  if (served.is_loaded) checked_.insert(name);
  return OkStatus();
}

Status BatchJob::Record(size_t index, const RowResult& result) {
  const BatchRow& row = requests_.rows()[index];
  KV_RETURN_IF_ERROR(results_.Add(index, result, models_[row.model]));
  queue_.NoteEnded(index);
  ++progress_.ended_count;
  progress_.outage.clear();
  stalled_rows_.erase(index);
  const RouteUsage usage = ReadRouteUsage(result.body);
  progress_.prompt_tokens += usage.prompt_tokens;
  progress_.cached_tokens += usage.cached_tokens.value_or(0);
  if (!result.ok() && ++progress_.failed_count <= kMaxShownFailures) {
    progress_.failures.push_back(fmt::format("line {} ({:.100}) has failed: {}", row.line,
                                             row.custom_id, result.error_message));
  }
  return OkStatus();
}

}  // namespace kvasir
