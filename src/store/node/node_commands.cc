#include "store/node/node_commands.h"

#include <algorithm>
#include <cctype>
#include <charconv>
#include <cstring>

#include "base/strings.h"
#include "store/node/node_listing.h"

namespace kvasir {
namespace {

constexpr size_t kRecordReplyBytes = size_t{256} << 10;  // Assumed before the size is known.
constexpr TimeUs kAwaitSearchUs = 10'000;  // The client's later commands wait meanwhile.
constexpr size_t kMaxSearchesOfClient = 64;
constexpr const char* kWrongKey =
    "-WRONGKEY this is a storage node of Kvasir, and its keys are ROOT:NAME\r\n";

template <typename Number = uint32_t>
std::optional<Number> WordAsNumber(std::string_view word) {
  Number number = 0;
  const auto [stop, error] = std::from_chars(word.data(), word.data() + word.size(), number);
  if (error != std::errc() || stop != word.data() + word.size()) return std::nullopt;
  return number;
}

// The names in a command's words from the third on.
std::optional<std::vector<BlockHash>> NamesIn(const std::vector<std::string>& words) {
  std::string joined;
  for (size_t i = 2; i < words.size(); ++i) joined += words[i];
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
          WordAsNumber<uint64_t>(kind.substr(kind.find(':') + 1)).value_or(0)};
}

}  // namespace

std::string ShownWord(std::string_view word) {
  std::string shown(word.substr(0, 32));
  std::ranges::replace_if(
      shown, [](unsigned char c) { return std::isgraph(c) == 0; }, '?');
  return shown;
}

// Other releases match the words up to the name, which are those of Redis.
std::string UnknownCommand(std::string_view name) {
  return fmt::format("-ERR unknown command '{}', or wrong arguments for it\r\n", ShownWord(name));
}

std::string WrongArgumentCount(std::string_view name) {
  return fmt::format("-ERR wrong number of arguments for '{}' command\r\n", LowerCase(name));
}

TimeUs NodeReply::wait_to() const {
  if (record != nullptr) return record->ready.load() ? 0 : kNever;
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

// nullopt: it is none of these commands, or its arguments are wrong.
std::optional<NodeReply> NodeCommands::AnswerServer(std::string_view name, const Words& words) {
  if (words.size() < 2) return std::nullopt;
  if (name == "KV.HELLO") {
    return NodeReply{words[1] == kNodeProtocolVersion
                         ? kRespOk
                         : "-VERSION the node is of another release of Kvasir\r\n"};
  }
  if (RecordService::Knows(name) && words.size() == 2) {
    return NodeReply{.record = begin_record_(std::string(name), words[1]),
                     .bytes = kRecordReplyBytes};
  }
  if (name == "KV.FIND") return Find(words);
  if (name == "KV.HAS" && words.size() == 2) return AnswerForKeys(name, words);
  if (name == "KV.GET" && (words.size() == 4 || words.size() == 5)) {
    const std::optional<NodeKey> key = NodeKey::Parse(words[1]);
    const size_t bytes = WordAsNumber(words[2]).value_or(0);
    const std::optional<uint32_t> ms = WordAsNumber(words[3]);
    if (!key.has_value() || bytes == 0 || bytes > kMaxNodeBlockBytes || !ms.has_value()) {
      return std::nullopt;
    }
    // The file of a later value may have another size, and would then be deleted as damaged.
    const bool is_old = words.size() == 5 && ParseRecordTime(words[4]) <= blocks_.ErasedAt(*key);
    if (is_old && blocks_.table().SizeOf(key->name) != bytes) return NodeReply{kRespNil};
    return NodeReply{.block = blocks_.Get(*key, bytes, now_), .send_by = now_ + TimeUs{*ms} * 1000};
  }
  if (name == "KV.DROP") {
    const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
    if (!root.has_value()) return std::nullopt;
    const auto age_us = words.size() > 2 ? ParseRecordTime(words[2]) : std::nullopt;
    if (words.back() == "SLICE" && blocks_.ClearSlice(*root, age_us.value_or(0)))
      return NodeReply{kRespNil};
    return NodeReply{blocks_.Clear(*root, age_us) ? kRespOk : kRespDiskFails};
  }
  if (name == "KV.OWN" && words.size() == 3) {
    const auto owner = BlockHashFromHex(words[1]), root = BlockHashFromHex(words[2]);
    if (!owner.has_value() || !root.has_value()) return std::nullopt;
    blocks_.Own(*owner, *root);
    return NodeReply{kRespOk};
  }
  if (name == "KV.OWNERLESS") return SearchOwnerless(WordAsNumber<uint64_t>(words[1]).value_or(0));
  if (name != "KV.MISSED" || !WordAsNumber(words[1]).has_value()) return std::nullopt;
  blocks_.totals().missed_copies += WordAsNumber(words[1]).value_or(0);
  return NodeReply{kRespOk};
}

NodeReply NodeCommands::Find(const Words& words) {
  const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
  std::optional<std::vector<BlockHash>> names = NamesIn(words);
  if (!root.has_value() || !names.has_value()) return {UnknownCommand("KV.FIND")};
  const size_t bytes = names->size() * sizeof(BlockHash);
  return {.finding = blocks_.Find(*root, *std::move(names), now_), .bytes = bytes};
}

NodeReply NodeCommands::SearchOwnerless(uint64_t number) {
  if (!searches_.contains(number)) {
    // Servers count upwards, and abandon searches silently. If one asks again, its search restarts.
    if (searches_.size() == kMaxSearchesOfClient) searches_.erase(searches_.begin());
    searches_[number] = SearchOwnerlessKv(blocks_);
  }
  const TimeUs until = number == 0 ? kNever : now_ + kAwaitSearchUs;
  return {.deferred = [this, number, until](TimeUs now) -> std::optional<NodeReply> {
    const OwnerlessSearch::Result result = searches_.at(number)->result.load();
    if (result == OwnerlessSearch::Result::kRunning)
      return now < until ? std::nullopt : std::optional(NodeReply{kRespNil});
    searches_.erase(number);
    return NodeReply{result == OwnerlessSearch::Result::kSome ? ":1\r\n" : ":0\r\n"};
  }};
}

std::optional<NodeReply> NodeCommands::AnswerNode(std::string_view name, const Words& words) {
  if (name == "KV.BURY" && words.size() == 2) {
    const std::optional<Tombstone> tombstone = Tombstone::Parse(words[1]);
    if (!tombstone.has_value()) return std::nullopt;
    return NodeReply{blocks_.Bury(*tombstone) ? kRespOk : kRespDiskFails};
  }
  if (name == "KV.CLEARED" && words.size() == 3) {
    const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
    const std::optional<TimeUs> age_us = ParseRecordTime(words[2]);
    if (!root.has_value() || !age_us.has_value()) return std::nullopt;
    blocks_.RepeatClear(*root, *age_us);
    return NodeReply{kRespOk};
  }
  if (name == "KV.TOMBSTONES" && words.size() == 3) {
    const std::string start = std::to_string(blocks_.started_at());
    uint64_t cursor = words[1] == start ? WordAsNumber<uint64_t>(words[2]).value_or(0) : 0;
    Words texts = blocks_.tombstones().After(&cursor);
    texts.insert(texts.begin(), {start, std::to_string(cursor)});
    return NodeReply{EncodeRespCommand(texts)};
  }
  if (name != "KV.STOCK" || words.size() < 2) return std::nullopt;
  const std::optional<uint64_t> epoch = WordAsNumber<uint64_t>(words[1]);
  const std::optional<std::vector<BlockHash>> names = NamesIn(words);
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
    return NodeReply{EncodeRespString(words[1])};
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

// A block is received straight into the node's memory. Unknown values are thrown away.
NodeCommands::Value NodeCommands::BeginValue(std::string_view name, const RespCommand& command) {
  const Words& words = command.words;
  const bool is_own = name == "KV.SET" && words.size() == 4, is_put = name == "KV.PUT";
  const bool is_set = is_own || ((is_put || name == "SET") && words.size() == 2);
  const std::optional<NodeKey> key = is_set ? NodeKey::Parse(words[1]) : std::nullopt;
  Value arriving;
  if (key.has_value()) {
    const auto transfer = blocks_.BeginSet(*key, command.value_bytes, /*replaces=*/!is_own);
    if (transfer->buffer.has_value()) {
      arriving.place = transfer->buffer->bytes().first(command.value_bytes);
    }
    const TimeUs age = is_own ? TimeUs{WordAsNumber(words[2]).value_or(0)} * 1000 : 0;
    arriving.finish = [=, this, origin = OriginOf(is_own ? words[3] : "")](TimeUs now) {
      const NodeBlocks::Stored stored = blocks_.EndSet(*transfer, now - age, origin);
      if (stored == NodeBlocks::Stored::kDamaged) {
        // Nodes of 0.4.0 to 0.7.0 match "ERR the value", and then delete their damaged copy.
        return NodeReply{"-ERR the value is not the sealed block of that name\r\n"};
      }
      if (stored == NodeBlocks::Stored::kDiskFails) return NodeReply{kRespDiskFails};
      if (stored == NodeBlocks::Stored::kNo) return NodeReply{kRespNil};
      return is_put ? ConfirmPut(now) : NodeReply{kRespOk};
    };
  } else if (RecordService::Knows(name) && words.size() == 1 &&
             command.value_bytes <= kMaxRecordBytes) {
    const auto value = std::make_shared<std::string>(command.value_bytes, '\0');
    arriving.place = std::as_writable_bytes(std::span(*value));
    arriving.finish = [this, value, verb = std::string(name), bytes = value->size()](TimeUs) {
      return NodeReply{.record = begin_record_(verb, std::move(*value)), .bytes = bytes};
    };
  } else {
    // With PING and a value, a client tries the path of its blocks.
    const std::string other = name == "PING" ? "+PONG\r\n" : UnknownCommand(name);
    arriving.finish = [text = is_set ? kWrongKey : other](TimeUs) { return NodeReply{text}; };
  }
  return arriving;
}

}  // namespace kvasir
