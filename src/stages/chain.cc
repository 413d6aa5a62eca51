#include "stages/chain.h"

#include <algorithm>
#include <chrono>
#include <cstring>

#include "base/check.h"
#include "base/control_characters.h"
#include "base/prometheus_text.h"
#include "io/log.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxStepUs = uint64_t{1} << 36;  // Larger times could overflow their sums.

Status UnaskedAnswer() { return Internal("it has sent an answer that fits no command"); }

StatusOr<std::unique_ptr<StageStream>> AwaitStage(const std::string& address,
                                                  const ControlLogin& login) {
  constexpr std::chrono::milliseconds kPause{250};
  constexpr std::chrono::seconds kLogPause{30};
  // A stage needs a moment to notice that its password or certificate has changed.
  constexpr std::chrono::seconds kRefusalPause{2};
  auto next_log = std::chrono::steady_clock::now();
  bool was_refused = false;
  while (true) {
    StatusOr<std::unique_ptr<StageStream>> stream = DialStage(address, login, stages::kVersion);
    if (stream.ok()) return stream;
    if (!absl::IsUnavailable(stream.status())) {
      if (std::exchange(was_refused, true)) return WithPrefix(stream.status(), "stage " + address);
      std::this_thread::sleep_for(kRefusalPause);
      continue;
    }
    if (const auto now = std::chrono::steady_clock::now(); now >= next_log) {
      LogLine(fmt::format("waiting for stage {}: {}", address, MessageOf(stream.status())));
      next_log = now + kLogPause;
    }
    std::this_thread::sleep_for(kPause);
  }
}

}  // namespace

StatusOr<std::unique_ptr<StageChain>> StageChain::Connect(std::span<const std::string> addresses,
                                                          const ControlLogin& login) {
  auto chain = std::make_unique<StageChain>(addresses.size());
  for (const std::string& address : addresses) {
    KV_ASSIGN_OR_RETURN(std::unique_ptr<StageStream> stream, AwaitStage(address, login));
    chain->Add(address, std::move(stream));
  }
  return chain;
}

// The stage gets its signs of life from now on, while the server may wait for the next one.
void StageChain::Add(std::string address, std::unique_ptr<StageStream> stream) {
  MutexLock lock(mutex_);
  KV_CHECK_LT(stages_.size(), stages_.capacity());  // The relays refer to their places.
  auto link = std::make_unique<StageLink>(*stream);
  StageLink& own = *link;
  const size_t index = stages_.size();
  stages_.push_back({std::move(address), std::move(stream), std::move(link)});
  if (!failure_.ok()) own.Close();
  stages_.back().relay = std::thread([this, index, &own] { Relay(index, own); });
}

StageChain::~StageChain() {
  for (Stage& stage : stages_) stage.link->Close();
  for (Stage& stage : stages_) stage.relay.join();
}

Status StageChain::failure() const {
  MutexLock lock(mutex_);
  return failure_;
}

StatusOr<stages::Message> StageChain::Exchange(size_t stage, stages::Message question) {
  Send(stage, {std::move(question)});
  MutexLock lock(mutex_);
  std::optional<stages::Message>& answer = stages_[stage].answer;
  while (failure_.ok() && !answer.has_value()) changed_.Wait(mutex_);
  KV_RETURN_IF_ERROR(failure_);
  return *std::exchange(answer, std::nullopt);
}

void StageChain::Assign(std::span<const LayerRange> ranges) {
  for (size_t stage = 0; stage < size(); ++stage) Send(stage, {stages::Load{ranges[stage + 1]}});
  MutexLock lock(mutex_);
  ranges_.assign(ranges.begin(), ranges.end());
}

std::vector<LayerRange> StageChain::ranges() const {
  MutexLock lock(mutex_);
  return ranges_;
}

void StageChain::StartStep(const stages::Step& step, std::string rows, size_t result_bytes,
                           TimeUs server_us) {
  // The step takes its place in every queue now, so that no later command overtakes it.
  for (size_t stage = 1; stage < size(); ++stage) stages_[stage].link->QueueWithoutPayload(step);
  {
    MutexLock lock(mutex_);
    steps_.push_back({rows.size(), result_bytes, server_us});
    server_busy_us_ += server_us;
  }
  Send(0, {step, std::move(rows)});
}

size_t StageChain::steps_in_flight() const {
  MutexLock lock(mutex_);
  return steps_.size();
}

void StageChain::AwaitSteps(size_t max_count) {
  MutexLock lock(mutex_);
  while (failure_.ok() && steps_.size() > max_count) changed_.Wait(mutex_);
}

StageChain::StepState StageChain::TakeResult() {
  MutexLock lock(mutex_);
  return std::exchange(ended_step_, {});
}

double StageChain::stages_to_server_time_ratio() const {
  MutexLock lock(mutex_);
  // The ranges were chosen to take equally long.
  if (recent_server_us_ == 0) return static_cast<double>(size());
  return recent_stages_us_ / recent_server_us_;
}

void StageChain::StartRead(size_t stage, stages::Read read, std::span<std::byte> to,
                           uint64_t number) {
  {
    MutexLock lock(mutex_);
    stages_[stage].reads.push_back({to, number});
  }
  Send(stage, {read});
}

std::optional<uint64_t> StageChain::OldestRead() const {
  MutexLock lock(mutex_);
  std::optional<uint64_t> oldest;
  for (const Stage& stage : stages_) {
    if (stage.reads.empty()) continue;
    oldest = std::min(oldest.value_or(UINT64_MAX), stage.reads.front().number);
  }
  return oldest;
}

void StageChain::Relay(size_t stage, StageLink& link) {
  while (true) {
    StatusOr<stages::Packet> packet = link.Receive();
    MutexLock lock(mutex_);
    if (!failure_.ok()) return;  // The buffers of the reads may be gone.
    const Status status = packet.ok() ? HandlePacket(stage, *std::move(packet)) : packet.status();
    changed_.NotifyAll();
    if (status.ok()) continue;
    failure_ = WithPrefix(status, NameOf(stage));
    has_failed_ = true;
    for (Stage& each : stages_) each.link->Close();
    return;
  }
}

Status StageChain::HandlePacket(size_t stage, stages::Packet packet) {
  Stage& own = stages_[stage];
  if (const auto* refusal = std::get_if<stages::Refusal>(&packet.message)) {
    return Internal("{}", WithEscapedControls(refusal->reason));
  }
  if (const auto* result = std::get_if<stages::StepResult>(&packet.message)) {
    StepState* const step = StepAt(stage);
    const bool fits =
        step != nullptr && result->computed_us <= kMaxStepUs &&
        packet.payload.size() == (IsLast(stage) ? step->result_bytes : step->row_bytes);
    if (!fits) return UnaskedAnswer();
    EndStep(stage, *step, static_cast<TimeUs>(result->computed_us), std::move(packet.payload));
  } else if (std::holds_alternative<stages::ReadResult>(packet.message)) {
    if (own.reads.empty() || own.reads.front().to.size() != packet.payload.size())
      return UnaskedAnswer();
    std::memcpy(own.reads.front().to.data(), packet.payload.data(), packet.payload.size());
    own.reads.pop_front();
  } else {
    if (own.answer.has_value()) return UnaskedAnswer();
    own.answer = std::move(packet.message);
  }
  return OkStatus();
}

// Steps pass the stages in order, and leave `steps_` when the last stage has ended them. So the steps
// that a stage has ended, and the last one has not, are the first ones there.
StageChain::StepState* StageChain::StepAt(size_t stage) {
  const auto passed_count = [this](size_t each) -> size_t {
    return stages_[each].ended_step_count - stages_.back().ended_step_count;
  };
  const size_t given_count = stage == 0 ? steps_.size() : passed_count(stage - 1);
  return passed_count(stage) < given_count ? &steps_[passed_count(stage)] : nullptr;
}

void StageChain::EndStep(size_t stage, StepState& step, TimeUs computed_us, std::string rows) {
  constexpr double kKept = 0.75;
  ++stages_[stage].ended_step_count;
  stages_[stage].busy_us += computed_us;
  step.stages_us += computed_us;
  if (!IsLast(stage)) return stages_[stage + 1].link->SupplyPayload(std::move(rows));
  recent_server_us_ = kKept * recent_server_us_ + static_cast<double>(step.server_us);
  recent_stages_us_ = kKept * recent_stages_us_ + static_cast<double>(step.stages_us);
  step.result = std::move(rows);
  if (!step.result.empty()) ended_step_ = std::move(step);
  steps_.pop_front();
}

void StageChain::AppendMetrics(PrometheusText* text) const {
  MutexLock lock(mutex_);
  const auto labels = [this](size_t process) -> MetricLabels {
    return {{"stage", process == 0 ? "server" : stages_[process - 1].address}};
  };
  text->Begin("kvasir_stage_layers", MetricType::kGauge,
              "Layers that each process computes, in the order of the model.");
  for (size_t i = 0; i < ranges_.size(); ++i) text->Sample(ranges_[i].size(), labels(i));
  text->Begin("kvasir_stage_busy_seconds_total", MetricType::kCounter,
              "Time that each process has computed its layers.");
  for (size_t i = 0; i <= size(); ++i) {
    const TimeUs busy_us = i == 0 ? server_busy_us_ : stages_[i - 1].busy_us;
    text->Sample(static_cast<double>(busy_us) / 1e6, labels(i));
  }
  text->Begin("kvasir_stage_sent_bytes_total", MetricType::kCounter,
              "Bytes of rows, KV and commands that the server has sent to each stage.");
  for (size_t i = 0; i < size(); ++i) text->Sample(stages_[i].link->sent_bytes(), labels(i + 1));
  text->Begin("kvasir_stage_received_bytes_total", MetricType::kCounter,
              "Bytes of rows and KV that the server has received from each stage.");
  for (size_t i = 0; i < size(); ++i) {
    text->Sample(stages_[i].link->received_bytes(), labels(i + 1));
  }
}

}  // namespace kvasir
