// StageLink: one end of the connection between a server and a stage.
//
// Packets leave in the order in which they were queued, on a thread of the link, each with a
// checksum. The link sends Alive when it is idle, so a long step is not silence. It ends if Receive
// hears nothing for kStageSilence, or if Send waits as long without a sign of life from the peer.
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
  // `stream` must outlive the link. Only tests choose another `beat`, which scales all times.
  explicit StageLink(StageStream& stream, std::chrono::milliseconds beat = std::chrono::seconds(1));
  ~StageLink();

  // Queues a packet. Waits while the queue is full. Does nothing after the end.
  void Send(stages::Packet packet);
  // Queues a message whose payload comes later. Nothing overtakes it.
  void Hold(const stages::Message& message);
  // Gives the oldest such message its payload. Never waits.
  void Fill(std::string payload);

  // The next packet other than Alive. An error says why the link has ended.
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

  std::optional<StageFrame> NextFrame();  // nullopt after the end.
  void WriteFrames();
  void WatchForSilence();

  StageStream& stream_;
  const std::chrono::milliseconds beat_;
  Mutex mutex_;
  CondVar queue_changed_;
  CondVar closed_;
  std::deque<Queued> queue_ KV_GUARDED_BY(mutex_);
  size_t queued_bytes_ KV_GUARDED_BY(mutex_) = 0;
  bool is_closed_ KV_GUARDED_BY(mutex_) = false;
  std::atomic<int> waiting_count_{0};  // Calls of Receive and Send that wait for the peer.
  std::atomic<int64_t> silent_beats_{0};
  std::atomic<uint64_t> sent_bytes_{0};
  std::atomic<uint64_t> received_bytes_{0};
  std::thread writer_;
  std::thread watcher_;
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_LINK_H_
