// NodeCommands: carries out the commands of a storage node's client that has logged in.
//
// store/node/node_protocol.h lists the commands. They and their replies are in RESP, the protocol
// of Redis. This class only computes the replies; NodeSession reads from and writes to the
// connection.
// Thread: the node's.
#ifndef KVASIR_STORE_NODE_NODE_COMMANDS_H_
#define KVASIR_STORE_NODE_NODE_COMMANDS_H_

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "store/node/node_blocks.h"
#include "store/redis/resp.h"

namespace kvasir {

inline constexpr const char* kRespOk = "+OK\r\n";
inline constexpr const char* kRespNil = "$-1\r\n";
inline constexpr const char* kRespDiskFails = "-ERR its disk fails; see its log\r\n";

// Makes a word from a client safe to quote in an error reply. It shortens the word, and replaces
// unprintable characters, since a line end would begin another reply.
std::string ShownWord(std::string_view word);
// These two return an encoded error reply. The second is only for the commands that Redis has too.
std::string UnknownCommand(std::string_view name);
std::string WrongArgumentCount(std::string_view name);

// The reply to one command. One of `text`, `finding`, `block` and `deferred` is set. For the last
// three, the disk may still be working.
struct NodeReply {
  std::string text = {};                                         // Encoded, and ready to send.
  std::shared_ptr<const NodeBlocks::Finding> finding = nullptr;  // Which blocks are held.
  std::shared_ptr<const NodeBlocks::Transfer> block = nullptr;
  TimeUs send_by = kNever;  // After this time, nil is sent in place of `block`.
  // The memory that the reply holds. NodeSession adds that of `text` and `block` when it queues the
  // reply.
  size_t bytes = 0;
  // Returns the real reply once that is ready. The client's later commands must wait until then.
  NodeBlocks::Polled<NodeReply> deferred = nullptr;

  // Until when `finding` or `block` waits for the disk; 0 if it can be sent now. It does not cover
  // `deferred`.
  TimeUs wait_to() const;
};

class NodeCommands {
 public:
  using Words = std::vector<std::string>;
  // A large last argument that is still arriving.
  struct Value {
    std::span<std::byte> place;  // Receives its bytes. Empty: they are thrown away.
    // Carries the command out once all bytes have arrived. It also owns the memory of `place`.
    std::function<NodeReply(TimeUs now)> finish;
  };

  explicit NodeCommands(NodeBlocks& blocks) : blocks_(blocks) {}

  // `words` is the whole command, and `name` is its first word in upper case. `now` is on the
  // steady clock.
  NodeReply Answer(std::string_view name, const Words& words, TimeUs now);
  // Used in place of Answer if `command.value_bytes` is not 0. The caller receives the argument
  // into the result's `place`, and then calls its `finish`.
  Value BeginValue(std::string_view name, const RespCommand& command);
  // Returns an OK that is deferred until NodeBlocks::AwaitWrite ends, which it also does if the
  // disk is too slow.
  NodeReply ConfirmPut(TimeUs now);

 private:
  // The first three handle the commands of inference servers, of other nodes, and of people with
  // redis-cli. All six give nullopt for a command that is not theirs, or whose arguments are wrong.
  std::optional<NodeReply> AnswerServer(std::string_view name, const Words& words);
  std::optional<NodeReply> AnswerNode(std::string_view name, const Words& words);
  std::optional<NodeReply> AnswerPerson(std::string_view name, const Words& words);
  std::optional<NodeReply> Find(const Words& words);
  std::optional<NodeReply> Get(const Words& words);
  std::optional<NodeReply> Drop(const Words& words);

  Value BeginBlock(std::string_view name, const RespCommand& command);
  NodeReply SearchOwnerless(uint64_t number);
  NodeReply AnswerFromHeader(std::string_view name, const NodeKey& key);
  NodeReply AnswerForKeys(std::string_view name, const Words& words);

  NodeBlocks& blocks_;
  // The unfinished searches of KV.OWNERLESS, by the number that the client has given each.
  std::map<uint64_t, std::shared_ptr<const OwnerlessSearch>> searches_;
  TimeUs now_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_COMMANDS_H_
