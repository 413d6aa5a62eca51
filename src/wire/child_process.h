// ChildProcess: this program, started again as the server of one model. A server with several models
// (the parent) has one such child for each loaded model.
//
// The child reads its configuration from a file, so that no API key stands on its command line. It has a
// socket to its parent, on which it sends these messages:
//
//   needs BYTES   it needs this memory for weights and KV, and waits for LetLoad
//   ready BYTES   it answers requests, and has taken this much memory
//   ended JSON    a request has ended, with these counts (door/savings.h)
//   prompt JSON   a named prompt has this status (door/named_prompts.h)
//   error TEXT    it exits, for this reason
//   missed JSON   it was started to erase KV, and has not reached this store
//
// The child lists its pins, the prefixes that clients protect from eviction, in a file that the parent
// passes on to the model's next process. The child exits when the thread that has started it ends.
// Thread: one at a time; only the destructor waits.
#ifndef KVASIR_WIRE_CHILD_PROCESS_H_
#define KVASIR_WIRE_CHILD_PROCESS_H_

#include <sys/types.h>

#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "io/descriptor.h"

namespace kvasir {

// The environment variable that has the path of the child's configuration.
inline constexpr const char* kParentVariable = "KVASIR_PARENT";
// The file descriptors that the child inherits.
inline constexpr int kParentSocket = 3;
inline constexpr int kPinsFile = 4;

// Creates a file in memory with this content. Returns its descriptor, or -1 on failure. The number is
// higher than those that a child inherits, so it cannot collide with them.
int FileInMemory(const std::string& text);

struct ChildEnding {
  bool is_success = false;
  std::string text;  // Such as "by signal 9".
};

class ChildProcess {
 public:
  // `name` only labels the process, as in `ps`. `instructions` is the content of its configuration.
  // `pins_file` must be an open descriptor; the child gets a copy as kPinsFile, and the caller
  // keeps its own.
  static StatusOr<std::unique_ptr<ChildProcess>> Start(std::string name,
                                                       const std::string& instructions,
                                                       int pins_file);
  ChildProcess(pid_t id, int socket) : id_(id), socket_(socket) {}
  ~ChildProcess();  // Kills it if it still runs.
  ChildProcess(const ChildProcess&) = delete;
  ChildProcess& operator=(const ChildProcess&) = delete;

  // Returns the child's next message, cut to 4096 bytes. Returns nullopt if none is waiting, also
  // if the child has exited.
  std::optional<std::string> NextMessage() const;
  // Answers "needs": the child may now load its model.
  void LetLoad() const;
  void Signal(int number) const;
  // Returns how the child has exited, or nullopt while it runs. Keep the first result: later calls
  // report success, however the child has ended.
  std::optional<ChildEnding> Ending();

 private:
  pid_t id_;  // 0: it has ended.
  const Descriptor socket_;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_CHILD_PROCESS_H_
