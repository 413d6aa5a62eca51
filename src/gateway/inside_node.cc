#include "gateway/gateway.h"

namespace kvasir {
namespace {

// Carries calls to the node of this process. Replies are not copied: they lie in the node's memory.
class InsidePeer final : public RespPeer {
 public:
  explicit InsidePeer(NodeStorage& node) : RespPeer({}, {}), node_(node) {}

 private:
  void Exchange(std::span<Call> calls) override {
    Call& call = calls.front();                                // There is only one node.
    if (call.block != nullptr && !CopyIntoNode(call)) return;  // The reply is nil.
    std::optional<NodeReply> reply;
    for (bool is_ready = false; !is_ready;) {
      if (reply.has_value()) std::this_thread::sleep_for(std::chrono::microseconds(kDiskPollUs));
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
    if (reply->text.starts_with('-'))
      call.reply = {RespReply::Type::kError, reply->text.substr(1), 0, {}};
  }

  // A value gets the node's memory only once it has arrived, because that evicts other values.
  bool CopyIntoNode(Call& call) {
    const std::span<const std::byte> block = call.block->bytes();
    std::optional<BlockBuffer> pages;
    node_.WithBlocks([&](NodeBlocks& blocks) {
      pages.swap(blocks.BeginSet({}, block.size(), /*replaces=*/true)->buffer);
    });
    if (!pages.has_value()) return false;
    std::memcpy(pages->bytes().data(), block.data(), block.size());
    call.block = ExactBuffer(*pages, block.size());
    return true;
  }

  static NodeReply Begin(const Call& call, NodeBlocks& blocks, TimeUs now) {
    NodeCommands commands(blocks);
    if (call.block == nullptr) return commands.Answer(call.words[0], call.words, now);
    const size_t bytes = BlockBuffers::WholePages(call.block->bytes().size());
    if (!blocks.Put(*NodeKey::Parse(call.words[1]), *ExactBuffer(*call.block, bytes), now))
      return {kRespDiskFails};
    return commands.ConfirmPut(now);
  }

  NodeStorage& node_;
};

}  // namespace

Gateway::Options GatewayInside(NodeServer& node) {
  constexpr size_t kQueuedWordBytes = size_t{4} << 20;  // Beside a transaction's largest value.
  const size_t memory_bytes = node.numbers().limit_bytes;
  Gateway::Options options;
  NodeValues::Options& values = options.values;
  values.nodes.map = [] { return StoreMap{.nodes = {{"node://localhost"}}, .previous = {}}; };
  values.nodes.url_of = std::identity();
  values.nodes.open_peer = [&node](auto&&...) { return std::make_unique<InsidePeer>(node); };
  values.max_value_bytes =
      std::min(values.max_value_bytes, memory_bytes - 2 * BlockBuffers::kPageBytes);
  values.is_inside_node = true;
  options.transit_bytes = std::min(options.transit_bytes, memory_bytes + kQueuedWordBytes);
  options.node_refusal_count = [&node] {
    uint64_t count = 0;
    node.WithBlocks([&count](NodeBlocks& blocks) { count = blocks.table().refusal_count(); });
    return count;
  };
  return options;
}

}  // namespace kvasir
