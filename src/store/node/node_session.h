// NodeSession: one connection of a storage node. It reads the commands of store/node/node_protocol.h, and
// sends their replies in the same order.
//
// Invariant: before the login, no command is carried out, and a command has at most 4 KiB. After it,
//            the session reads no further while the client leaves too many replies unread.
// Thread:    the node's.
#ifndef KVASIR_STORE_NODE_NODE_SESSION_H_
#define KVASIR_STORE_NODE_NODE_SESSION_H_

#include <poll.h>

#include <cstddef>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/replaceable.h"
#include "base/status.h"
#include "io/tls_context.h"
#include "store/node/node_commands.h"
#include "store/redis/rdma.h"
#include "store/redis/resp_link.h"

namespace kvasir {

// The disk's answers wake no thread. So while the node waits for one, it polls at this interval.
inline constexpr TimeUs kDiskPollUs = 200;

// A node's settings for the connections of its clients.
struct NodeDoor {
  Replaceable<std::vector<std::string>> passwords;  // None: every client is let in.
  Replaceable<std::optional<TlsContext>> tls;       // A new one applies to new connections.
  std::shared_ptr<Rdma> rdma;                       // nullptr: the node offers no RDMA.
  // Further logins are refused while NodeNumbers::connections has this value.
  size_t max_connections = 1024;
};

class NodeSession {
 public:
  // Takes over the socket. The other objects must outlive the session.
  NodeSession(int socket, const NodeDoor& door, NodeBlocks& blocks, TimeUs now);
  ~NodeSession();
  NodeSession(const NodeSession&) = delete;
  NodeSession& operator=(const NodeSession&) = delete;

  // Does what can be done without waiting. False: the session is over.
  bool Work(TimeUs now);
  // Adds what poll must wait for, and returns when Work is due if none of that happens: 0 for at
  // once, and kNever if only an event makes it due. All times are on the steady clock.
  TimeUs AddEvents(std::vector<pollfd>* events);

  bool logged_in() const { return logged_in_; }
  // Whether the client has logged in with a password that the node no longer has.
  bool has_old_password() const;
  // Whether a reply is queued for which the connection has room, so that only the disk can hold it
  // up.
  bool awaits_disk() const;

 private:
  using Words = std::vector<std::string>;

  Status Serve();
  StatusOr<bool> TakeCommands();
  Status TakeCommand(const RespCommand& command);
  Status LogIn(std::string_view name, const Words& words);
  void StartRdma(const std::string& address);
  void Queue(NodeReply reply);
  void StopCounting();
  Status Send();
  bool is_backed_up() const;  // Whether no further command may be read for now.

  const NodeDoor& door_;
  NodeBlocks& blocks_;
  NodeCommands commands_;
  std::deque<NodeReply> replies_;
  size_t reply_bytes_ = 0;
  NodeCommands::Value value_;               // The large argument that is arriving, if any.
  NodeBlocks::Polled<NodeReply> deferred_;  // A reply for which later commands must wait, if any.
  RespLink link_;

  TimeUs now_;
  TimeUs give_up_at_;  // The session ends then, unless the client logs in or its transfer moves on.
  bool logged_in_ = false;
  bool counted_ = false;  // It counts in NodeNumbers::connections, unlike those of other nodes.
  std::string password_;  // That of the login.
  int refusals_ = 0;      // Commands that were refused for a wrong or missing password.
  bool quitting_ = false;
  bool more_to_do_ = false;  // Work has stopped early, so that other sessions get their turn.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_SESSION_H_
