#include "store/node/node_commands.h"

#include <algorithm>
#include <cctype>
#include <cstring>

#include "base/strings.h"
#include "store/node/drain_notes.h"
#include "store/node/node_listing.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

constexpr TimeUs kAwaitSearchUs = 10'000;  // The client's later commands wait meanwhile.
constexpr size_t kMaxSearchesOfClient = 64;
constexpr const char* kWrongKey =
    "-WRONGKEY this is a storage node of Kvasir, and its keys are ROOT:NAME\r\n";

// Takes a command's arguments in the order in which node_protocol.h lists them.
class NodeArguments {
 public:
  explicit NodeArguments(const NodeCommands::Words& words) : rest_(std::span(words).subspan(1)) {}

  size_t count() const { return rest_.size(); }  // Those that are left.
  // Empty if none is left.
  std::string_view Take() {
    if (rest_.empty()) return {};
    return std::exchange(rest_, rest_.subspan(1)).front();
  }

 private:
  std::span<const std::string> rest_;
};

// Takes all remaining arguments, which are the bytes of names.
std::optional<std::vector<BlockHash>> TakeNames(NodeArguments& arguments) {
  std::string joined;
  while (arguments.count() > 0) joined += arguments.Take();
  const size_t count = joined.size() / sizeof(BlockHash);
  if (joined.size() % sizeof(BlockHash) != 0 || count > kMaxNodeFindNames) return std::nullopt;
  std::vector<BlockHash> names(count);
  for (size_t i = 0; i < count; ++i) {
    std::memcpy(names[i].bytes.data(), &joined[i * sizeof(BlockHash)], sizeof(BlockHash));
  }
  return names;
}

NodeBlocks::Origin OriginOf(std::string_view kind) {
  return {kind.starts_with("REPAIR"), kind == "MOVE",
          ParseNumber<uint64_t>(kind.substr(kind.find(':') + 1)).value_or(0)};
}

NodeCommands::Value DiscardedValue(std::string reply) {
  return {{}, [text = std::move(reply)](TimeUs) { return NodeReply{text}; }};
}

}  // namespace

std::string ShownWord(std::string_view word) {
  std::string shown(word.substr(0, 32));
  std::ranges::replace_if(
      shown, [](unsigned char c) { return std::isgraph(c) == 0; }, '?');
  return shown;
}

// Clients match the words up to the name, which are those of Redis.
std::string UnknownCommand(std::string_view name) {
  return fmt::format("-ERR unknown command '{}', or wrong arguments for it\r\n", ShownWord(name));
}

std::string WrongArgumentCount(std::string_view name) {
  return fmt::format("-ERR wrong number of arguments for '{}' command\r\n", LowerCase(name));
}

TimeUs NodeReply::wait_to() const {
  if (finding != nullptr) return finding->wait_to;
  return block == nullptr ? 0 : std::min(block->wait_to, send_by);
}

NodeReply NodeCommands::Answer(std::string_view name, const Words& words, TimeUs now) {
  now_ = now;
  std::optional<NodeReply> reply = AnswerServer(name, words);
  if (!reply.has_value()) reply = AnswerNode(name, words);
  if (!reply.has_value()) reply = AnswerPerson(name, words);
  return reply.has_value() ? *std::move(reply) : NodeReply{UnknownCommand(name)};
}

std::optional<NodeReply> NodeCommands::AnswerServer(std::string_view name, const Words& words) {
  NodeArguments arguments(words);
  if (arguments.count() == 0) return std::nullopt;
  if (name == "KV.FIND") return Find(words);
  if (name == "KV.GET") return Get(words);
  if (name == "KV.DROP") return Drop(words);
  if (name == "KV.HAS" && arguments.count() == 1) return AnswerForKeys(name, words);
  if (name == kOnlyKvCommand) return NodeReply{fmt::format(":{}\r\n", kOnlyKvReply)};
  if (name == "KV.HELLO") {
    return NodeReply{arguments.Take() == kNodeProtocolVersion
                         ? kRespOk
                         : "-VERSION the node is of another release of Kvasir\r\n"};
  }
  if (name == "KV.OWN" && arguments.count() == 2) {
    const std::optional<BlockHash> owner = BlockHashFromHex(arguments.Take());
    const std::optional<BlockHash> root = BlockHashFromHex(arguments.Take());
    if (!owner.has_value() || !root.has_value()) return std::nullopt;
    blocks_.Own(*owner, *root);
    return NodeReply{kRespOk};
  }
  if (name == "KV.OWNERLESS")
    return SearchOwnerless(ParseNumber<uint64_t>(arguments.Take()).value_or(0));
  if (name != "KV.MISSED") return std::nullopt;
  const std::optional<uint32_t> missed_count = ParseNumber<uint32_t>(arguments.Take());
  if (!missed_count.has_value()) return std::nullopt;
  blocks_.totals().missed_copies += *missed_count;
  return NodeReply{kRespOk};
}

std::optional<NodeReply> NodeCommands::Find(const Words& words) {
  NodeArguments arguments(words);
  const std::optional<BlockHash> root = BlockHashFromHex(arguments.Take());
  std::optional<std::vector<BlockHash>> names = TakeNames(arguments);
  if (!root.has_value() || !names.has_value()) return std::nullopt;
  const size_t bytes = names->size() * sizeof(BlockHash);
  return NodeReply{.finding = blocks_.Find(*root, *std::move(names), now_), .bytes = bytes};
}

std::optional<NodeReply> NodeCommands::Get(const Words& words) {
  NodeArguments arguments(words);
  const std::optional<NodeKey> key = NodeKey::Parse(arguments.Take());
  const size_t bytes = ParseNumber<uint32_t>(arguments.Take()).value_or(0);
  const std::optional<uint32_t> wait_ms = ParseNumber<uint32_t>(arguments.Take());
  const std::string_view stamp = arguments.Take();  // Only a gateway sends one.
  if (!key.has_value() || bytes == 0 || bytes > kMaxNodeBlockBytes || !wait_ms.has_value() ||
      arguments.count() > 0) {
    return std::nullopt;
  }
  // The file of a later value may have another size, and would then be deleted as damaged.
  const bool is_replaced = !stamp.empty() && ParseRecordTime(stamp) <= blocks_.ErasedAt(*key);
  if (is_replaced && blocks_.table().SizeOf(key->name) != bytes) return NodeReply{kRespNil};
  return NodeReply{.block = blocks_.Get(*key, bytes, now_),
                   .send_by = now_ + TimeUs{*wait_ms} * 1000};
}

std::optional<NodeReply> NodeCommands::Drop(const Words& words) {
  NodeArguments arguments(words);
  const std::optional<BlockHash> root = BlockHashFromHex(arguments.Take());
  const std::optional<TimeUs> age_us = ParseRecordTime(arguments.Take());
  const bool may_slice = arguments.Take() == "SLICE";
  if (!root.has_value() || !age_us.has_value()) return std::nullopt;
  if (may_slice && blocks_.ClearSlice(*root, *age_us)) return NodeReply{kRespNil};
  return NodeReply{blocks_.Clear(*root, *age_us) ? kRespOk : kRespDiskFails};
}

NodeReply NodeCommands::SearchOwnerless(uint64_t number) {
  if (!searches_.contains(number)) {
    // Servers count upwards, and abandon searches silently. If one asks again, its search restarts.
    if (searches_.size() == kMaxSearchesOfClient) searches_.erase(searches_.begin());
    searches_[number] = SearchOwnerlessKv(blocks_);
  }
  const TimeUs until = now_ + kAwaitSearchUs;
  return {.deferred = [this, number, until](TimeUs now) -> std::optional<NodeReply> {
    const OwnerlessSearch::Result result = searches_.at(number)->result.load();
    if (result == OwnerlessSearch::Result::kRunning)
      return now < until ? std::nullopt : std::optional(NodeReply{kRespNil});
    searches_.erase(number);
    return NodeReply{result == OwnerlessSearch::Result::kSome ? ":1\r\n" : ":0\r\n"};
  }};
}

std::optional<NodeReply> NodeCommands::AnswerNode(std::string_view name, const Words& words) {
  NodeArguments arguments(words);
  if (name == "KV.BURY" && arguments.count() == 1) {
    const std::optional<Tombstone> tombstone = Tombstone::Parse(arguments.Take());
    if (!tombstone.has_value()) return std::nullopt;
    return NodeReply{blocks_.Bury(*tombstone) ? kRespOk : kRespDiskFails};
  }
  if (name == "KV.CLEARED" && arguments.count() == 2) {
    const std::optional<BlockHash> root = BlockHashFromHex(arguments.Take());
    const std::optional<TimeUs> age_us = ParseRecordTime(arguments.Take());
    if (!root.has_value() || !age_us.has_value()) return std::nullopt;
    blocks_.RepeatClear(*root, *age_us);
    return NodeReply{kRespOk};
  }
  if (name == "KV.TOMBSTONES" && arguments.count() == 2) {
    const std::string start = std::to_string(blocks_.started_at());
    const bool is_same_start = arguments.Take() == start;
    uint64_t cursor = is_same_start ? ParseNumber<uint64_t>(arguments.Take()).value_or(0) : 0;
    Words texts = blocks_.tombstones().After(&cursor);
    texts.insert(texts.begin(), {start, std::to_string(cursor)});
    return NodeReply{EncodeRespCommand(texts)};
  }
  if (name == kEpochsCommand) {
    const NodeStanding& standing = blocks_.standing();
    return NodeReply{EncodeRespCommand(
        {"0", std::to_string(standing.epoch), std::to_string(standing.last_current_epoch)})};
  }
  if (name == kDrainNoteCommand) {
    const std::optional<Tombstone> note = TombstoneOfDrainNote(arguments.Take());
    if (!note.has_value()) return std::nullopt;
    return NodeReply{blocks_.Bury(*note) ? ":0\r\n" : kRespDiskFails};
  }
  if (name != "KV.STOCK") return std::nullopt;
  const std::optional<uint64_t> epoch = ParseNumber<uint64_t>(arguments.Take());
  const std::optional<std::vector<BlockHash>> names = TakeNames(arguments);
  if (!epoch.has_value() || !names.has_value()) return std::nullopt;
  const std::optional<NodeBlocks::Stock> stock = blocks_.StockOf(*epoch, *names, now_);
  if (!stock.has_value())
    return NodeReply{"-TRYAGAIN it follows another map, or its disk is busy\r\n"};
  return NodeReply{fmt::format("*4\r\n+{}\r\n:{}\r\n:{}\r\n:{:d}\r\n", stock->held,
                               stock->free_bytes, stock->victim_age_us, stock->serves)};
}

std::optional<NodeReply> NodeCommands::AnswerPerson(std::string_view name, const Words& words) {
  const size_t count = words.size();
  if (name == "PING" && count == 1) return NodeReply{"+PONG\r\n"};
  if ((name == "PING" || name == "ECHO") && count == 2)
    return NodeReply{EncodeRespString(words.back())};
  if (name == "QUIT" || name == "CLIENT" || (name == "SELECT" && words.back() == "0")) {
    return NodeReply{kRespOk};
  }
  if (name == "INFO") return NodeReply{EncodeRespString(NodeSummary(blocks_))};
  if (name == "DBSIZE") return NodeReply{fmt::format(":{}\r\n", NodeBlockCount(blocks_))};
  if (name == "SET") return NodeReply{"-ERR a node keeps only sealed blocks; see --redis-port\r\n"};
  if (name == "SCAN" && count >= 2) return NodeReply{ScanNode(blocks_.table(), words)};
  const bool takes_many = name == "EXISTS" || name == "TOUCH" || name == "UNLINK" || name == "DEL";
  const bool takes_one = name == "GET" || name == "STRLEN" || name == "TYPE";
  if ((takes_many && count >= 2) || (takes_one && count == 2)) return AnswerForKeys(name, words);
  if (takes_many || takes_one || name == "SCAN" || name == "PING" || name == "ECHO")
    return NodeReply{WrongArgumentCount(name)};
  return std::nullopt;
}

NodeReply NodeCommands::AnswerForKeys(std::string_view name, const Words& words) {
  size_t held = 0;
  bool has_failed = false;
  for (size_t i = 1; i < words.size(); ++i) {
    const std::optional<NodeKey> key = NodeKey::Parse(words[i]);
    if (!key.has_value()) return {kWrongKey};
    if (name == "GET" || name == "STRLEN" || name == "KV.HAS") return AnswerFromHeader(name, *key);
    const bool is_held = blocks_.Contains(*key);
    if (name == "TYPE") return {is_held ? "+string\r\n" : "+none\r\n"};
    if (name == "TOUCH" || name == "EXISTS") blocks_.Use(*key, now_);
    if (name == "UNLINK" || name == "DEL") has_failed |= !blocks_.Delete(*key);
    held += is_held ? 1 : 0;
  }
  return {has_failed ? kRespDiskFails : fmt::format(":{}\r\n", held)};
}

NodeReply NodeCommands::AnswerFromHeader(std::string_view name, const NodeKey& key) {
  return {.deferred = [&blocks = blocks_, key, verb = std::string(name),
                       poll = blocks_.HeaderOf(key, now_)](TimeUs now) -> std::optional<NodeReply> {
    const std::optional<NodeBlocks::Header> header = poll(now);
    if (!header.has_value()) return std::nullopt;
    if (verb == "STRLEN") return NodeReply{fmt::format(":{}\r\n", header->bytes)};
    if (header->bytes > 0) blocks.Use(key, now);
    if (verb == "GET") return NodeReply{.block = blocks.Get(key, header->bytes, now)};
    return NodeReply{fmt::format("+{} {} {} {}\r\n", header->bytes, header->label.written_at,
                                 blocks.ErasedAt(key), blocks.table().limit_bytes())};
  }};
}

NodeReply NodeCommands::ConfirmPut(TimeUs now) {
  return {.deferred = [poll = blocks_.AwaitWrite(now)](TimeUs later) {
    return poll(later).has_value() ? std::optional(NodeReply{kRespOk}) : std::nullopt;
  }};
}

// Unknown values are thrown away.
NodeCommands::Value NodeCommands::BeginValue(std::string_view name, const RespCommand& command) {
  const size_t count = NodeArguments(command.words).count();
  if ((name == "KV.SET" && count == 3) || ((name == "KV.PUT" || name == "SET") && count == 1))
    return BeginBlock(name, command);
  // With PING and a value, a client tries the path of its blocks.
  return DiscardedValue(name == "PING" ? "+PONG\r\n" : UnknownCommand(name));
}

// The block is received straight into the node's memory.
NodeCommands::Value NodeCommands::BeginBlock(std::string_view name, const RespCommand& command) {
  NodeArguments arguments(command.words);
  const std::optional<NodeKey> key = NodeKey::Parse(arguments.Take());
  // Only KV.SET has these two.
  const TimeUs age_us = TimeUs{ParseNumber<uint32_t>(arguments.Take()).value_or(0)} * 1000;
  const NodeBlocks::Origin origin = OriginOf(arguments.Take());
  if (!key.has_value()) return DiscardedValue(kWrongKey);
  const auto transfer = blocks_.BeginSet(*key, command.value_bytes, /*replaces=*/name != "KV.SET");
  Value arriving;
  if (transfer->buffer.has_value())
    arriving.place = transfer->buffer->bytes().first(command.value_bytes);
  arriving.finish = [this, transfer, age_us, origin, is_put = name == "KV.PUT"](TimeUs now) {
    const NodeBlocks::Stored stored = blocks_.EndSet(*transfer, now - age_us, origin);
    if (stored == NodeBlocks::Stored::kDamaged)
      return NodeReply{"-ERR the value is not the sealed block of that name\r\n"};
    if (stored == NodeBlocks::Stored::kDiskFails) return NodeReply{kRespDiskFails};
    if (stored == NodeBlocks::Stored::kNo) return NodeReply{kRespNil};
    return is_put ? ConfirmPut(now) : NodeReply{kRespOk};
  };
  return arriving;
}

}  // namespace kvasir
