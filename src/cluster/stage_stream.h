// StageStream: the ordered gRPC stream between a server and one of its stages, with its login.
//
// It only carries frames; stages/link.h gives them a meaning. A stream that has ended is never
// opened again.
// Thread: one thread may read while another one writes. Cancel may be called by any.
#ifndef KVASIR_CLUSTER_STAGE_STREAM_H_
#define KVASIR_CLUSTER_STAGE_STREAM_H_

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "base/status.h"
#include "cluster/control.h"

namespace kvasir {

inline constexpr uint16_t kStagePort = 7480;
inline constexpr size_t kMaxStageFrameBytes = size_t{1} << 30;
// Either side gives the other one up after such a silence.
inline constexpr std::chrono::seconds kStageSilence{30};

struct StageFrame {
  std::string head;
  std::string payload;
  uint64_t checksum = 0;
};

class StageStream {
 public:
  virtual ~StageStream() = default;

  // Both may wait, and return false once the stream has ended.
  virtual bool Read(StageFrame* frame) = 0;
  virtual bool Write(StageFrame frame) = 0;
  // Ends the stream, and wakes the calls that wait.
  virtual void Cancel() = 0;
};

// Connects to the stage at HOST:PORT. kUnavailable: it does not listen yet, or has another server.
// kInvalidArgument: the login or the `version` of the protocol is wrong.
StatusOr<std::unique_ptr<StageStream>> DialStage(const std::string& address,
                                                 const ControlLogin& login, uint32_t version);

// The port of a stage. It admits one server at a time.
class StageListener {
 public:
  // Is called on a thread of gRPC. The stream ends when it returns.
  using Serve = std::function<void(StageStream& stream, const std::string& peer)>;

  // Listens on HOST:PORT.
  static StatusOr<std::unique_ptr<StageListener>> Listen(const std::string& address,
                                                         const ControlLogin& login,
                                                         uint32_t version, Serve serve);
  ~StageListener();  // Ends the stream, and waits for `serve`.

  // False if it has a server. Otherwise it admits none any more, so it can be replaced.
  bool Retire();

 private:
  struct Service;
  explicit StageListener(std::unique_ptr<Service> service);

  const std::unique_ptr<Service> service_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_STAGE_STREAM_H_
