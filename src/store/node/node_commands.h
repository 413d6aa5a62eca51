// NodeCommands: carries out the commands of store/node/node_protocol.h for a client that has logged in.
// It knows no connection. Thread: the node's.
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

// A client's word for an error message: short, and without a line end, which would begin a reply.
std::string ShownWord(std::string_view word);
std::string UnknownCommand(std::string_view name);      // The encoded error.
std::string WrongArgumentCount(std::string_view name);  // The same, only for commands of Redis.

// A text, or an answer for which the disk may still be working.
struct NodeReply {
  std::string text = {};
  std::shared_ptr<const NodeBlocks::Finding> finding = nullptr;
  std::shared_ptr<const NodeBlocks::Transfer> block = nullptr;
  TimeUs send_by = kNever;                           // A later block is of no use.
  size_t bytes = 0;                                  // The memory that it holds.
  NodeBlocks::Polled<NodeReply> deferred = nullptr;  // Gives the reply. Later commands must wait.

  TimeUs wait_to() const;
};

class NodeCommands {
 public:
  using Words = std::vector<std::string>;
  // A large last argument that is still arriving.
  struct Value {
    std::span<std::byte> place;                   // Empty: it is thrown away.
    std::function<NodeReply(TimeUs now)> finish;  // It also owns the memory of `place`.
  };

  explicit NodeCommands(NodeBlocks& blocks) : blocks_(blocks) {}

  // `name` is the first word in upper case.
  NodeReply Answer(std::string_view name, const Words& words, TimeUs now);
  Value BeginValue(std::string_view name, const RespCommand& command);
  NodeReply ConfirmPut(TimeUs now);

 private:
  // These give nullopt for a command that is not theirs, or whose arguments are wrong.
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
  std::map<uint64_t, std::shared_ptr<const OwnerlessSearch>> searches_;  // Unanswered, by number.
  TimeUs now_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_COMMANDS_H_
