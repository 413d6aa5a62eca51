#include "gateway/gateway.h"

namespace kvasir {
namespace {

// Carries calls to the node of this process. Values are not copied: they lie in the node's memory.
class InsidePeer final : public RespPeer {
 public:
  explicit InsidePeer(NodeStorage& node) : RespPeer({}, {}), node_(node) {}

 private:
  void Exchange(std::span<Call> calls) override {
    Call& call = calls.front();  // There is only one node.
    std::optional<NodeReply> reply;
    for (bool is_ready = false; !is_ready;) {
      if (reply.has_value()) std::this_thread::sleep_for(std::chrono::microseconds(kDiskTurn));
      node_.WithBlocks([&](NodeBlocks& blocks) {
        const TimeUs now = SteadyClock().Now();
        if (!reply.has_value()) reply = Begin(call, blocks, now);
        if (reply->deferred != nullptr) reply = reply->deferred(now).value_or(*reply);
        is_ready = reply->deferred == nullptr && now >= reply->wait_to();
        if (reply->block != nullptr && reply->block->buffer.has_value())
          call.place = ExactBuffer(*reply->block->buffer, reply->block->bytes);
      });
    }
    if (reply->text.starts_with('+'))
      call.reply = {RespReply::Type::kText, reply->text.substr(1), 0, {}};
  }

  static NodeReply Begin(const Call& call, NodeBlocks& blocks, TimeUs now) {
    NodeCommands commands(blocks, nullptr);
    if (call.block == nullptr) return commands.Answer(call.words[0], call.words, now);
    const size_t bytes = BlockBuffers::WholePages(call.block->bytes().size());
    blocks.Put(*NodeKey::Parse(call.words[1]), *ExactBuffer(*call.block, bytes), now);
    return commands.ConfirmPut(now);
  }

  NodeStorage& node_;
};

}  // namespace

NodeValues::Options ValuesInside(NodeServer& node) {
  NodeValues::Options options;
  options.nodes.map = [] { return StoreMap{.nodes = {{"node://localhost"}}, .previous = {}}; };
  options.nodes.url_of = std::identity();
  options.nodes.open_peer = [&node](auto&&...) { return std::make_unique<InsidePeer>(node); };
  options.allocate = [&node](size_t bytes) {
    std::optional<BlockBuffer> buffer;
    node.WithBlocks([&](NodeBlocks& blocks) {
      buffer.swap(blocks.BeginSet({}, bytes, /*replaces=*/true)->buffer);
    });
    return buffer;
  };
  const size_t room_bytes = node.numbers().limit_bytes - 2 * BlockBuffers::kPageBytes;
  options.max_value_bytes = std::min(options.max_value_bytes, room_bytes);
  options.is_inside_node = true;
  return options;
}

}  // namespace kvasir
