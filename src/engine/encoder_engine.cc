#include "engine/encoder_engine.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <set>
#include <utility>

#include "engine/scheduler/scheduler_options.h"

namespace kvasir {

StatusOr<RequestEngine::Submitted> EncoderEngine::Submit(GenerateRequest request,
                                                         std::function<void()> waker) {
  const RequestId id = request.id = RequestId{next_id_++};
  const auto stream = std::make_shared<TokenStream>(std::move(waker));
  static_cast<void>(stream->PushAccepted());
  if (arrivals_.Push(std::make_shared<Request>(Request{std::move(request), stream, clock_.Now()})))
    return Submitted{id, stream, std::nullopt};
  return Refusal(arrivals_.closed());
}

void EncoderEngine::Stop(bool drain) {
  if (!drain) stop_now_.store(true);
  arrivals_.Close();
}

void EncoderEngine::Run() {
  do {
    if (!RunOnce()) arrivals_.WaitUntil(std::chrono::steady_clock::now() + std::chrono::hours(1));
  } while (!requests_.empty() || !arrivals_.finished());
}

bool EncoderEngine::RunOnce() {
  const TimeUs start = clock_.Now();
  UpdateRequests(start);
  StartBatch(searches_, start);
  StartBatch(documents_, start);
  if (searches_.job == nullptr || documents_.job == nullptr) search_credit_ = 0;
  Lane& lane = searches_.job != nullptr && search_credit_ >= 0 ? searches_ : documents_;
  if (lane.job != nullptr) {
    const int64_t work = std::min(lane.tokens, encoder_.batch_tokens());
    search_credit_ += &lane == &searches_ ? -work : work;
    const bool is_complete = lane.job->Advance();
    lane.elapsed_us += clock_.Now() - start;
    if (is_complete) FinishBatch(lane);
  }
  std::erase_if(requests_, [](const auto& request) { return request->stream == nullptr; });
  Publish();
  for (const auto& stream : std::exchange(ended_, {})) stream->Wake();
  return !requests_.empty();
}

void EncoderEngine::UpdateRequests(TimeUs now) {
  // In this order, no cancellation comes before its request.
  std::vector<RequestId> cancelled;
  cancellations_.Drain(&cancelled);
  const size_t known_count = requests_.size();
  arrivals_.Drain(&requests_);
  latest_.scheduler.submitted += requests_.size() - known_count;
  for (size_t i = known_count; i < requests_.size(); ++i) QueueNextText(*requests_[i]);
  for (const auto& request : requests_) {
    if (std::ranges::count(cancelled, request->want.id) > 0) End(*request, RequestEnd::kCancelled);
    if (now >= request->want.deadline) End(*request, RequestEnd::kTimedOut);
    if (stop_now_.load()) End(*request, RequestEnd::kShutDown);
  }
}

// A key's share is divided among its clients. Half of a client's share goes to its oldest request, and
// the others divide the rest. With equal parts, the batches of an indexer would all end together, and
// its time limit would fail them all. With everything for the oldest, no short request could pass it.
void EncoderEngine::QueueNextText(Request& request) {
  std::set<uint64_t> clients;
  uint64_t request_count = 0;
  const Request* oldest = nullptr;  // Only the best priority in this lane can use the half.
  for (const auto& other : requests_) {
    if (!other->waits() || other->want.tenant != request.want.tenant) continue;
    clients.insert(other->want.client);
    if (other->want.client != request.want.client) continue;
    ++request_count;
    if (&LaneOf(*other) != &LaneOf(request)) continue;
    if (oldest == nullptr || other->want.priority < oldest->want.priority) oldest = other.get();
  }
  uint64_t parts = 1;  // The request gets one of so many parts of its client's share.
  if (request_count > 1) parts = &request == oldest ? 2 : 2 * (request_count - 1);
  const uint32_t tokens = request.want.prompt.texts[request.next].token_count;
  request.queued_at = LaneOf(request).virtual_time;
  request.cost = tokens * clients.size() * parts;
}

// Only a client's requests with its best priority compete. Its others join them by ageing, for one text.
std::shared_ptr<EncoderEngine::Request> EncoderEngine::NextInLine(const Lane& lane, TimeUs now,
                                                                  uint64_t* due) {
  constexpr TimeUs kHeadStartUs = 1'000'000;
  std::map<std::pair<uint32_t, uint64_t>, int32_t> best_of_client;
  int32_t best = INT32_MAX;
  for (const auto& request : requests_) {
    if (!request->waits()) continue;
    const GenerateRequest& want = request->want;
    int32_t& own = best_of_client.try_emplace({want.tenant, want.client}, INT32_MAX).first->second;
    own = std::min(own, want.priority);
    best = std::min(best, own);
  }
  std::set<uint32_t> worse_keys;
  for (const auto& [client, own] : best_of_client) {
    if (own > best) worse_keys.insert(client.first);
  }
  std::shared_ptr<Request> first;
  for (const auto& request : requests_) {
    if (!request->waits() || &LaneOf(*request) != &lane) continue;
    const int32_t own = best_of_client.at({request->want.tenant, request->want.client});
    const int64_t age =
        std::max<TimeUs>(0, now - request->waits_since) / SchedulerOptions().ageing_us;
    if (request->want.priority - age > own) continue;
    if (own > best && now < request->arrived_at + kHeadStartUs) continue;
    const uint64_t end =
        request->queued_at + request->cost * (own > best ? 2 * worse_keys.size() : 1);
    if (first != nullptr && end >= *due) continue;
    first = request;
    *due = end;
  }
  return first;
}

// Replaces the lane's batch, unless a request still needs it.
void EncoderEngine::StartBatch(Lane& lane, TimeUs now) {
  const auto is_needed = [](const auto& text) { return text.first->stream != nullptr; };
  if (std::ranges::any_of(lane.texts, is_needed)) return;
  lane = {.job = nullptr, .texts = {}, .virtual_time = lane.virtual_time};
  std::vector<EncoderText> batch;
  uint64_t due = 0;
  while (const std::shared_ptr<Request> request = NextInLine(lane, now, &due)) {
    const Prompt& prompt = request->want.prompt;
    const auto [count, second_segment, unpooled_tokens] = prompt.texts[request->next];
    if (!batch.empty() && lane.tokens + count > encoder_.batch_tokens()) break;
    RequestSummary& summary = request->summary;
    batch.push_back({{&prompt.tokens[summary.prompt_tokens], count},
                     second_segment,
                     request->want.pooling,
                     unpooled_tokens});
    if (request->next == 0) summary.queue_us = std::max<TimeUs>(0, now - request->waits_since);
    summary.prompt_tokens += count;
    request->started_at = std::min(request->started_at, now);
    request->waits_since = now;
    lane.texts.emplace_back(request, request->next);
    ++request->next;
    lane.tokens += count;
    lane.virtual_time = std::max(lane.virtual_time, due);
    if (request->waits()) QueueNextText(*request);
  }
  if (batch.empty()) return;
  latest_.scheduler.prompt_tokens += lane.tokens;
  lane.job = encoder_.Start(batch).value_or(nullptr);
  if (lane.job != nullptr) return;
  for (const auto& [request, index] : lane.texts)
    End(*request, MakeStatus(StatusCode::kUnavailable, "the server has no memory for this batch"));
}

void EncoderEngine::FinishBatch(Lane& lane) {
  for (size_t i = 0; i < lane.texts.size(); ++i) {
    const auto& [request, index] = lane.texts[i];
    const std::span<const float> result = lane.job->result(i);
    if (!std::ranges::all_of(result, [](float number) { return std::isfinite(number); })) {
      End(*request, Internal("the model computed NaN or infinity for the input at index {}; its "
                             "weights may be damaged",
                             index));
    }
    if (request->stream == nullptr) continue;
    TokenEvent event;
    event.choice = index;
    event.vector.assign(result.begin(), result.end());
    static_cast<void>(request->stream->PushEvent(std::move(event)));
    if (index + 1 == request->want.prompt.texts.size()) {
      End(*request, RequestEnd::kFinished);
    } else if (index + 1 == request->next && request->want.want_progress) {
      const auto all = static_cast<uint32_t>(request->want.prompt.tokens.size());
      const uint32_t read = request->summary.prompt_tokens;
      const TimeUs elapsed_us = clock_.Now() - request->started_at;
      const TimeUs left_us = elapsed_us * (all - read) / std::max(read, 1U);
      static_cast<void>(request->stream->PushProgress({all, 0, read, elapsed_us, left_us}));
      request->stream->Wake();
    }
  }
  lane.texts.clear();
  lane.job.reset();
  ++latest_.scheduler.steps;
  latest_.scheduler.step_rows.Add(lane.tokens);
  latest_.scheduler.computed_tokens += lane.tokens;
  latest_.times.model_us += lane.elapsed_us;
  latest_.last_step_rows = lane.tokens;
  latest_.last_step_us = lane.elapsed_us;
}

// Only the first end of a request counts.
void EncoderEngine::End(Request& request, const StatusOr<RequestEnd>& end) {
  if (request.stream == nullptr) return;
  TokenStream& stream = *ended_.emplace_back(std::move(request.stream));
  if (!end.ok()) return static_cast<void>(stream.PushRejected(end.status()));
  latest_.scheduler.finished += *end == RequestEnd::kFinished;
  latest_.scheduler.cancelled += *end == RequestEnd::kCancelled;
  latest_.scheduler.timed_out += *end == RequestEnd::kTimedOut;
  request.summary.end = *end;
  if (request.next > 0) request.summary.prefill_us = clock_.Now() - request.started_at;
  static_cast<void>(stream.PushEnd(request.summary));
}

void EncoderEngine::Publish() {
  SchedulerCounters& counters = latest_.scheduler;
  counters.running = static_cast<uint32_t>(searches_.texts.size() + documents_.texts.size());
  counters.waiting = 0;
  uint64_t tokens = documents_.job != nullptr ? documents_.tokens : 0;
  for (const auto& request : requests_) {
    counters.waiting += request->want.prompt.texts.size() - request->next;
    tokens += request->want.prompt.tokens.size() - request->summary.prompt_tokens;
  }
  const uint64_t token_us = latest_.times.model_us / (counters.computed_tokens + 1);
  counters.pending_us = static_cast<TimeUs>(tokens * token_us);
  latest_.workers = static_cast<uint32_t>(team_.elastic_count());
  latest_.max_workers = static_cast<uint32_t>(team_.worker_count());
  snapshot_.Publish(latest_);
}

}  // namespace kvasir
