// StageLink: one end of the connection between a server and a stage, which is a process that
// computes some of the server's layers.
//
// Packets leave in the order in which they were queued, on a thread of the link, each with a
// checksum. An idle link sends a heartbeat (Alive), so a peer that computes a long step is not
// taken for dead. The link ends if Receive or Send waits for kStageSilence (cluster/stage_stream.h)
// without hearing from the peer.
// Thread: one thread calls Receive; any may call the other methods.
#ifndef KVASIR_STAGES_LINK_H_
#define KVASIR_STAGES_LINK_H_

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <thread>

#include "base/mutex.h"
#include "base/status.h"
#include "cluster/stage_stream.h"
#include "stages/messages.h"

namespace kvasir {

class StageLink {
 public:
  // `stream` must outlive the link. Only tests shorten `heartbeat`; the timeout shrinks with it.
  explicit StageLink(StageStream& stream,
                     std::chrono::milliseconds heartbeat = std::chrono::seconds(1));
  ~StageLink();

  // Queues a packet. Waits while the queue is full. Does nothing once the link has ended.
  void Send(stages::Packet packet);
  // Reserves a message's place in the queue, so that later commands cannot overtake a step whose
  // activations are still being computed. Later packets stay queued until SupplyPayload has given
  // the message its payload. Never waits.
  void QueueWithoutPayload(const stages::Message& message);
  // Gives the oldest such message its payload, or does nothing if there is none. Never waits.
  void SupplyPayload(std::string payload);

  // Waits for the next packet other than Alive. An error says why the link has ended.
  StatusOr<stages::Packet> Receive();
  // Ends the link, and drops what is queued.
  void Close();

  uint64_t sent_bytes() const { return sent_bytes_.load(); }
  uint64_t received_bytes() const { return received_bytes_.load(); }

 private:
  struct Queued {
    StageFrame frame;
    bool lacks_payload = false;
  };

  std::optional<StageFrame> NextFrame();  // nullopt once the link has ended.
  void WriteFrames();
  void WatchForSilence();

  StageStream& stream_;
  const std::chrono::milliseconds heartbeat_;
  Mutex mutex_;
  CondVar queue_changed_;
  CondVar closed_;
  std::deque<Queued> queue_ KV_GUARDED_BY(mutex_);
  size_t queued_bytes_ KV_GUARDED_BY(mutex_) = 0;
  bool is_closed_ KV_GUARDED_BY(mutex_) = false;
  std::atomic<int> waiting_count_{0};     // Calls of Receive and Send that wait for the peer.
  std::atomic<int64_t> silent_beats_{0};  // Heartbeat intervals of waiting since the last frame.
  std::atomic<uint64_t> sent_bytes_{0};
  std::atomic<uint64_t> received_bytes_{0};
  std::thread writer_;
  std::thread watcher_;
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_LINK_H_
