#include "stages/link.h"

#include <xxhash.h>

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kMaxQueuedBytes = size_t{16} << 20;
constexpr int64_t kMaxSilentBeats = kStageSilence.count();  // A beat takes a second.

// The checksum of TCP is too weak for bytes that the stores will keep under a valid name.
uint64_t ChecksumOf(const StageFrame& frame) {
  return XXH3_64bits_withSeed(frame.payload.data(), frame.payload.size(),
                              XXH3_64bits(frame.head.data(), frame.head.size()));
}

size_t BytesOf(const StageFrame& frame) { return frame.head.size() + frame.payload.size(); }

}  // namespace

StageLink::StageLink(StageStream& stream, std::chrono::milliseconds heartbeat)
    : stream_(stream),
      heartbeat_(heartbeat),
      writer_([this] { WriteFrames(); }),
      watcher_([this] { WatchForSilence(); }) {}

StageLink::~StageLink() {
  Close();
  writer_.join();
  watcher_.join();
}

void StageLink::Send(stages::Packet packet) {
  StageFrame frame = {stages::Encode(packet.message), std::move(packet.payload)};
  MutexLock lock(mutex_);
  // This wait counts as silence, because a stage does not call Receive meanwhile.
  while (!is_closed_ && queued_bytes_ > kMaxQueuedBytes) {
    ++waiting_count_;
    queue_changed_.Wait(mutex_);
    --waiting_count_;
  }
  if (is_closed_) return;
  queued_bytes_ += BytesOf(frame);
  queue_.push_back({std::move(frame)});
  queue_changed_.NotifyAll();
}

void StageLink::QueueWithoutPayload(const stages::Message& message) {
  StageFrame frame = {stages::Encode(message), ""};
  MutexLock lock(mutex_);
  queued_bytes_ += BytesOf(frame);
  queue_.push_back({std::move(frame), /*lacks_payload=*/true});
}

void StageLink::SupplyPayload(std::string payload) {
  MutexLock lock(mutex_);
  const auto held = std::ranges::find(queue_, true, &Queued::lacks_payload);
  if (held == queue_.end()) return;
  queued_bytes_ += payload.size();
  held->frame.payload = std::move(payload);
  held->lacks_payload = false;
  queue_changed_.NotifyAll();
}

StatusOr<stages::Packet> StageLink::Receive() {
  while (true) {
    StageFrame frame;
    ++waiting_count_;
    const bool is_open = stream_.Read(&frame);
    --waiting_count_;
    if (silent_beats_.exchange(0) > kMaxSilentBeats) {
      return Internal("it was silent for {} seconds", kStageSilence.count());
    }
    if (!is_open) return Internal("the connection has ended");
    received_bytes_ += BytesOf(frame);
    if (frame.checksum != ChecksumOf(frame)) return Internal("a message was damaged on its way");
    std::optional<stages::Message> message = stages::Decode(frame.head);
    if (!message.has_value()) return Internal("it has sent a malformed message");
    if (std::holds_alternative<stages::Alive>(*message)) continue;
    return stages::Packet{*std::move(message), std::move(frame.payload)};
  }
}

void StageLink::Close() {
  {
    MutexLock lock(mutex_);
    if (std::exchange(is_closed_, true)) return;
    queue_changed_.NotifyAll();
    closed_.NotifyAll();
  }
  stream_.Cancel();
}

std::optional<StageFrame> StageLink::NextFrame() {
  const auto deadline = std::chrono::steady_clock::now() + heartbeat_;
  MutexLock lock(mutex_);
  while (!is_closed_ && (queue_.empty() || queue_.front().lacks_payload)) {
    if (queue_changed_.WaitUntil(mutex_, deadline)) continue;
    return StageFrame{stages::Encode(stages::Alive()), ""};
  }
  if (is_closed_) return std::nullopt;
  StageFrame frame = std::move(queue_.front().frame);
  queue_.pop_front();
  queued_bytes_ -= BytesOf(frame);
  queue_changed_.NotifyAll();
  return frame;
}

void StageLink::WriteFrames() {
  while (std::optional<StageFrame> frame = NextFrame()) {
    frame->checksum = ChecksumOf(*frame);
    sent_bytes_ += BytesOf(*frame);
    if (!stream_.Write(*std::move(frame))) break;
  }
  Close();
}

// It counts its own turns and reads no clock, so a pause of this process is not the peer's silence.
void StageLink::WatchForSilence() {
  {
    MutexLock lock(mutex_);
    while (!is_closed_) {
      if (closed_.WaitUntil(mutex_, std::chrono::steady_clock::now() + heartbeat_)) continue;
      if (waiting_count_ > 0 && ++silent_beats_ > kMaxSilentBeats) break;
    }
  }
  Close();
}

}  // namespace kvasir
