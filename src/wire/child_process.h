// ChildProcess: this program, started again as the server of one model.
//
// The child finds its instructions in the file that kParentVariable names, so that no key stands on its command
// line. It has a socket to its parent, on which it sends these messages:
//
//   needs BYTES   the memory for weights and KV; it loads when the parent sends any message back
//   ready BYTES   it answers requests, and has taken this much
//   ended JSON    a request has ended, with these counts (door/savings.h)
//   prompt JSON   a named prompt has this status (door/named_prompts.h)
//   error TEXT    it ends, for this reason
//   missed JSON   it was started to erase KV, and has not reached this store
//
// Its pins lie in a file that the parent keeps from one run to the next. The child ends with the thread
// that has started it. Thread: one at a time; only the destructor waits.
#ifndef KVASIR_WIRE_CHILD_PROCESS_H_
#define KVASIR_WIRE_CHILD_PROCESS_H_

#include <sys/types.h>

#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "io/descriptor.h"

namespace kvasir {

inline constexpr const char* kParentVariable = "KVASIR_PARENT";
inline constexpr int kParentSocket = 3;  // The child's descriptors.
inline constexpr int kPinsFile = 4;

// A new file in memory. Returns its descriptor, which is above those that children get, or -1.
int FileInMemory(const std::string& text);

struct ChildEnding {
  bool is_success = false;
  std::string text;  // Such as "by signal 9".
};

class ChildProcess {
 public:
  // `name` is for the list of processes.
  static StatusOr<std::unique_ptr<ChildProcess>> Start(std::string name,
                                                       const std::string& instructions,
                                                       int pins_file);
  ChildProcess(pid_t id, int socket) : id_(id), socket_(socket) {}
  ~ChildProcess();  // Kills it if it still runs.
  ChildProcess(const ChildProcess&) = delete;
  ChildProcess& operator=(const ChildProcess&) = delete;

  std::optional<std::string> NextMessage() const;
  void LetLoad() const;
  void Signal(int number) const;
  // How it has ended; nullopt while it runs.
  std::optional<ChildEnding> Ending();

 private:
  pid_t id_;  // 0: it has ended.
  const Descriptor socket_;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_CHILD_PROCESS_H_
