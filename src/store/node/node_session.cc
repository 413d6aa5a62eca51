#include "store/node/node_session.h"

#include <algorithm>
#include <cctype>
#include <charconv>
#include <cstring>
#include <utility>

#include "store/node/node_listing.h"
#include "store/node/node_protocol.h"

namespace kvasir {
namespace {

constexpr RespReader::CommandLimits kGuestLimits = {4096, 0};
constexpr RespReader::CommandLimits kClientLimits = {size_t{1} << 20, kMaxNodeBlockBytes};
constexpr int kMaxRefusals = 8;
constexpr TimeUs kStuck = 10'000'000;
// The replies that one client may leave unread. It never holds more than an eighth of the memory.
constexpr size_t kMaxQueuedReplies = 1024;
constexpr size_t kMaxQueuedBytes = size_t{16} << 20;
constexpr size_t kMaxLinkBytes = size_t{1} << 20;  // Beyond it, late blocks can still be left out.
constexpr size_t kRecordReplyBytes = size_t{256} << 10;  // Assumed before the size is known.
// Reads in one call of Work, so that one busy client does not hold up the others.
constexpr int kSessionReadsAtOnce = 32;

constexpr const char* kRespOk = "+OK\r\n";
constexpr const char* kRespNil = "$-1\r\n";
constexpr const char* kWrongKey =
    "-WRONGKEY this is a storage node of Kvasir, and its keys are ROOT:NAME\r\n";

std::string UpperCaseWord(std::string word) {
  for (char& c : word) c = static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
  return word;
}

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

// The name comes from the client, and a line end in it would begin another reply.
std::string UnknownCommand(std::string_view name) {
  std::string shown(name.substr(0, 32));
  std::replace_if(
      shown.begin(), shown.end(), [](unsigned char c) { return std::isgraph(c) == 0; }, '?');
  return fmt::format("-ERR unknown command '{}', or wrong arguments for it\r\n", shown);
}

}  // namespace

TimeUs NodeSession::Reply::wait_to() const {
  if (record != nullptr) return record->ready.load() ? 0 : kNever;
  if (finding != nullptr) return finding->wait_to;
  return block == nullptr ? 0 : std::min(block->wait_to, send_by);
}

NodeSession::NodeSession(int socket, const NodeDoor& door, NodeBlocks& blocks, NodeRecords& records,
                         TimeUs now)
    : door_(door),
      blocks_(blocks),
      records_(records),
      link_(socket),
      now_(now),
      give_up_at_(now + kStuck) {
  if (const std::optional<TlsContext> tls = door.tls.get()) link_.UseTls(tls->Accept(socket));
}

NodeSession::~NodeSession() { StopCounting(); }

void NodeSession::StopCounting() {
  if (!std::exchange(counted_, false)) return;
  --blocks_.totals().connections;
  --blocks_.totals().transports[std::string(link_.transport())];
}

bool NodeSession::has_old_password() const {
  return logged_in_ && !IsAcceptedPassword(password_, door_.passwords.get());
}

bool NodeSession::awaits_disk() const {
  return !replies_.empty() && link_.unsent_bytes() < kMaxLinkBytes;
}

bool NodeSession::is_backed_up() const {
  return quitting_ || replies_.size() >= kMaxQueuedReplies ||
         reply_bytes_ >= std::min<size_t>(kMaxQueuedBytes, blocks_.table().limit_bytes() / 8);
}

TimeUs NodeSession::AddEvents(std::vector<pollfd>* events) {
  if (!link_.AddEvents(!is_backed_up(), events) || more_to_do_) return 0;
  return awaits_disk() ? std::min(give_up_at_, replies_.front().wait_to()) : give_up_at_;
}

bool NodeSession::Work(TimeUs now) {
  now_ = now;
  Status status = Serve();
  if (logged_in_) {
    const bool moving = link_.unsent_bytes() > 0 || link_.reader().in_reply();
    give_up_at_ = moving ? std::min(give_up_at_, now + kStuck) : kNever;
  }
  if (status.ok() && now >= give_up_at_) {
    status = InvalidArgument("{}", logged_in_ ? "the transfer does not move" : "no login in time");
  }
  if (status.ok()) return !quitting_ || !replies_.empty() || link_.unsent_bytes() > 0;
  if (status.code() == StatusCode::kInternal) return false;  // The client has left.
  ++blocks_.totals().closed_connections;
  if (status.code() != StatusCode::kDataLoss) {
    Queue({fmt::format("-ERR {}\r\n", MessageOf(status))});
    (void)Send();
  }
  return false;
}

Status NodeSession::Serve() {
  more_to_do_ = false;
  for (int i = 0; i < kSessionReadsAtOnce; ++i) {
    KV_ASSIGN_OR_RETURN(const bool needs_bytes, TakeCommands());
    KV_RETURN_IF_ERROR(Send());
    if (is_backed_up()) return OkStatus();
    if (!needs_bytes) continue;
    KV_ASSIGN_OR_RETURN(const size_t bytes, link_.Receive());
    if (bytes == 0) return OkStatus();
    if (logged_in_) give_up_at_ = kNever;
  }
  more_to_do_ = true;
  return OkStatus();
}

// True if it has stopped because the reader needs more bytes.
StatusOr<bool> NodeSession::TakeCommands() {
  RespReader& reader = link_.reader();
  while (!is_backed_up()) {
    if (after_value_ != nullptr) {
      KV_ASSIGN_OR_RETURN(const std::optional<RespReply> value, reader.Next(value_place_));
      if (!value.has_value()) return true;
      Queue(std::exchange(after_value_, nullptr)());
      continue;
    }
    KV_ASSIGN_OR_RETURN(const std::optional<RespCommand> command,
                        reader.NextCommand(logged_in_ ? kClientLimits : kGuestLimits));
    if (!command.has_value()) return true;
    KV_RETURN_IF_ERROR(TakeCommand(*command));
  }
  return false;
}

Status NodeSession::TakeCommand(const RespCommand& command) {
  const Words& words = command.words;
  const std::string name = UpperCaseWord(words[0]);
  const bool is_auth = name == "AUTH" && command.value_bytes == 0;
  if (!logged_in_ || is_auth) {
    KV_RETURN_IF_ERROR(LogIn(name, words));
    if (!logged_in_ || is_auth) return OkStatus();
  }
  if (command.value_bytes > 0) {
    BeginValue(name, command);
  } else if (name == "KV.RDMA" && words.size() == 2 && counted_) {
    StartRdma(words[1]);
  } else {
    std::optional<Reply> reply = AnswerServer(name, words);
    if (!reply.has_value()) reply = AnswerNode(name, words);
    if (!reply.has_value()) reply = AnswerPerson(name, words);
    Queue(reply.has_value() ? *std::move(reply) : Reply{UnknownCommand(name)});
  }
  return OkStatus();
}

// A node without a password takes any, so that servers can get theirs first.
Status NodeSession::LogIn(std::string_view name, const Words& words) {
  const bool is_auth = name == "AUTH";
  const bool has_password = words.size() == 2 || (words.size() == 3 && words[1] == "default");
  NodeNumbers& totals = blocks_.totals();
  const std::string given = is_auth && has_password ? words.back() : "";
  if (!IsAcceptedPassword(given, door_.passwords.get())) {
    totals.refused_logins += is_auth ? 1 : 0;
    Queue({is_auth ? "-WRONGPASS the password is wrong\r\n" : "-NOAUTH a password is needed\r\n"});
    return ++refusals_ < kMaxRefusals ? OkStatus() : InvalidArgument("too many attempts");
  }
  password_ = given;
  if (!logged_in_) {
    if (totals.connections >= door_.max_connections) {
      return ResourceExhausted("too many connections; see the node's --max-connections");
    }
    logged_in_ = counted_ = true;
    give_up_at_ = kNever;
    ++totals.connections;
    ++totals.transports[std::string(link_.transport())];
  }
  if (is_auth) Queue({kRespOk});
  return OkStatus();
}

// nullopt: it is none of these commands, or its arguments are wrong.
std::optional<NodeSession::Reply> NodeSession::AnswerServer(std::string_view name,
                                                            const Words& words) {
  if (words.size() < 2) return std::nullopt;
  if (name == "KV.HELLO") {
    return Reply{words[1] == kNodeProtocolVersion
                     ? kRespOk
                     : "-VERSION the node is of another release of Kvasir\r\n"};
  }
  if (NodeRecords::Knows(name) && words.size() == 2) {
    return Reply{.record = records_.Begin(std::string(name), words[1]), .bytes = kRecordReplyBytes};
  }
  if (name == "KV.FIND") return Find(words);
  if (name == "KV.GET" && words.size() == 4) {
    const std::optional<NodeKey> key = NodeKey::Parse(words[1]);
    const size_t bytes = WordAsNumber(words[2]).value_or(0);
    const std::optional<uint32_t> ms = WordAsNumber(words[3]);
    if (!key.has_value() || bytes == 0 || bytes > kMaxNodeBlockBytes || !ms.has_value()) {
      return std::nullopt;
    }
    return Reply{.block = blocks_.Get(*key, bytes, now_), .send_by = now_ + TimeUs{*ms} * 1000};
  }
  if (name == "KV.DROP") {
    const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
    if (!root.has_value()) return std::nullopt;
    const auto age_us = words.size() > 2 ? ParseRecordTime(words[2]) : std::nullopt;
    return Reply{blocks_.Clear(*root, age_us) ? kRespOk : "-ERR its disk fails; see its log\r\n"};
  }
  if (name == "KV.OWN" && words.size() == 3) {
    const auto owner = BlockHashFromHex(words[1]), root = BlockHashFromHex(words[2]);
    if (!owner.has_value() || !root.has_value()) return std::nullopt;
    blocks_.Own(*owner, *root);
    return Reply{kRespOk};
  }
  if (name != "KV.MISSED" || !WordAsNumber(words[1]).has_value()) return std::nullopt;
  blocks_.totals().missed_copies += WordAsNumber(words[1]).value_or(0);
  return Reply{kRespOk};
}

NodeSession::Reply NodeSession::Find(const Words& words) {
  const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
  std::optional<std::vector<BlockHash>> names = NamesIn(words);
  if (!root.has_value() || !names.has_value()) return {UnknownCommand("KV.FIND")};
  const size_t bytes = names->size() * sizeof(BlockHash);
  return {.finding = blocks_.Find(*root, *std::move(names), now_), .bytes = bytes};
}

std::optional<NodeSession::Reply> NodeSession::AnswerNode(std::string_view name,
                                                          const Words& words) {
  if (name == "KV.BURY" && words.size() == 2) {
    const std::optional<Tombstone> tombstone = Tombstone::Parse(words[1]);
    if (!tombstone.has_value()) return std::nullopt;
    blocks_.Bury(*tombstone);
    return Reply{kRespOk};
  }
  if (name == "KV.CLEARED" && words.size() == 3) {
    const std::optional<BlockHash> root = BlockHashFromHex(words[1]);
    const std::optional<TimeUs> age_us = ParseRecordTime(words[2]);
    if (!root.has_value() || !age_us.has_value()) return std::nullopt;
    blocks_.RepeatClear(*root, *age_us);
    return Reply{kRespOk};
  }
  if (name == "KV.TOMBSTONES" && words.size() == 3) {
    StopCounting();
    const std::string start = std::to_string(blocks_.started_at());
    uint64_t cursor = words[1] == start ? WordAsNumber<uint64_t>(words[2]).value_or(0) : 0;
    Words texts = blocks_.tombstones().After(&cursor);
    texts.insert(texts.begin(), {start, std::to_string(cursor)});
    return Reply{EncodeRespCommand(texts)};
  }
  if (name != "KV.STOCK" || words.size() < 2) return std::nullopt;
  const std::optional<uint64_t> epoch = WordAsNumber<uint64_t>(words[1]);
  const std::optional<std::vector<BlockHash>> names = NamesIn(words);
  if (!epoch.has_value() || !names.has_value()) return std::nullopt;
  const std::optional<NodeBlocks::Stock> stock = blocks_.StockOf(*epoch, *names, now_);
  if (!stock.has_value()) return Reply{"-TRYAGAIN it follows another map, or its disk is busy\r\n"};
  return Reply{fmt::format("*4\r\n+{}\r\n:{}\r\n:{}\r\n:{:d}\r\n", stock->held, stock->free_bytes,
                           stock->victim_age_us, stock->serves)};
}

std::optional<NodeSession::Reply> NodeSession::AnswerPerson(std::string_view name,
                                                            const Words& words) {
  const size_t count = words.size();
  if (name == "PING" && count == 1) return Reply{"+PONG\r\n"};
  if ((name == "PING" || name == "ECHO") && count == 2) return Reply{EncodeRespString(words[1])};
  if (name == "QUIT" || name == "CLIENT" || (name == "SELECT" && words.back() == "0")) {
    quitting_ = name == "QUIT";
    return Reply{kRespOk};
  }
  if (name == "INFO") return Reply{EncodeRespString(NodeSummary(blocks_))};
  if (name == "DBSIZE") return Reply{fmt::format(":{}\r\n", NodeBlockCount(blocks_))};
  if (name == "SET") return Reply{"-ERR a node keeps only sealed blocks of KV\r\n"};
  if (count < 2) return std::nullopt;
  if (name == "SCAN") return Reply{ScanNode(blocks_.table(), words)};
  const bool takes_many = name == "EXISTS" || name == "TOUCH" || name == "UNLINK" || name == "DEL";
  const bool takes_one = name == "GET" || name == "STRLEN" || name == "TYPE";
  if (takes_many || (takes_one && count == 2)) return AnswerForKeys(name, words);
  return std::nullopt;
}

NodeSession::Reply NodeSession::AnswerForKeys(std::string_view name, const Words& words) {
  size_t held = 0;
  for (size_t i = 1; i < words.size(); ++i) {
    const std::optional<NodeKey> key = NodeKey::Parse(words[i]);
    if (!key.has_value()) return {kWrongKey};
    const size_t bytes = blocks_.SizeOf(*key).value_or(0);
    if (name == "GET") return {.block = blocks_.Get(*key, bytes, now_)};
    if (name == "STRLEN") return {fmt::format(":{}\r\n", bytes)};
    if (name == "TYPE") return {bytes > 0 ? "+string\r\n" : "+none\r\n"};
    if (name == "TOUCH") blocks_.Find(key->root, {key->name}, now_);
    if (name == "UNLINK" || name == "DEL") blocks_.Delete(*key);
    held += bytes > 0 ? 1 : 0;
  }
  return {fmt::format(":{}\r\n", held)};
}

// A block is received straight into the node's memory. Unknown values are thrown away.
void NodeSession::BeginValue(std::string_view name, const RespCommand& command) {
  const Words& words = command.words;
  const bool is_own = name == "KV.SET" && words.size() == 4;
  const bool is_set = is_own || (name == "SET" && words.size() == 2);
  const std::optional<NodeKey> key = is_set ? NodeKey::Parse(words[1]) : std::nullopt;
  value_place_ = {};
  if (key.has_value()) {
    const auto transfer = blocks_.BeginSet(*key, command.value_bytes);
    if (transfer->buffer.has_value()) {
      value_place_ = transfer->buffer->bytes().first(command.value_bytes);
    }
    const TimeUs age = is_own ? TimeUs{WordAsNumber(words[2]).value_or(0)} * 1000 : 0;
    after_value_ = [this, transfer, age, origin = OriginOf(is_own ? words[3] : "")] {
      const NodeBlocks::Stored stored = blocks_.EndSet(*transfer, now_ - age, origin);
      if (stored == NodeBlocks::Stored::kDamaged) {
        return Reply{"-ERR the value is not the sealed block of that name\r\n"};
      }
      return Reply{stored == NodeBlocks::Stored::kYes ? kRespOk : kRespNil};
    };
  } else if (name == "REC.MERGE" && words.size() == 1) {
    const auto value = std::make_shared<std::string>(command.value_bytes, '\0');
    value_place_ = std::as_writable_bytes(std::span(*value));
    after_value_ = [this, value, bytes = value->size()] {
      return Reply{.record = records_.Begin("REC.MERGE", std::move(*value)), .bytes = bytes};
    };
  } else {
    // With PING and a value, a client tries the path of its blocks.
    const std::string other = name == "PING" ? "+PONG\r\n" : UnknownCommand(name);
    after_value_ = [text = is_set ? kWrongKey : other] { return Reply{text}; };
  }
  link_.reader().PlaceValue(value_place_);
}

void NodeSession::StartRdma(const std::string& address) {
  if (door_.rdma == nullptr) return Queue({"-ERR the node was started without --rdma\r\n"});
  // Blocks that are queued would take a path that the client does not know yet.
  if (link_.transport() == "rdma" || !replies_.empty()) {
    return Queue({"-ERR KV.RDMA must come once, and after the other replies\r\n"});
  }
  StatusOr<std::unique_ptr<RdmaStream>> stream =
      RdmaStream::Create(door_.rdma, kMaxUnansweredBytes + kMaxNodeBlockBytes);
  const Status status = stream.ok() ? (*stream)->Connect(address) : stream.status();
  if (!status.ok()) return Queue({fmt::format("-ERR {}\r\n", MessageOf(status))});
  Queue({EncodeRespString((*stream)->address())});
  --blocks_.totals().transports[std::string(link_.transport())];
  link_.UseRdma(*std::move(stream));
  ++blocks_.totals().transports[std::string(link_.transport())];
}

void NodeSession::Queue(Reply reply) {
  reply.bytes += reply.text.size() + (reply.block == nullptr ? 0 : reply.block->bytes);
  reply_bytes_ += reply.bytes;
  replies_.push_back(std::move(reply));
}

Status NodeSession::Send() {
  const auto can_put = [this] { return awaits_disk() && now_ >= replies_.front().wait_to(); };
  NodeNumbers& totals = blocks_.totals();
  do {
    for (; can_put(); replies_.pop_front()) {
      const Reply& reply = replies_.front();
      reply_bytes_ -= reply.bytes;
      if (reply.finding != nullptr) {
        link_.Put("+" + reply.finding->held + "\r\n");
      } else if (reply.block == nullptr) {
        link_.Put(reply.record == nullptr ? reply.text : reply.record->resp);
      } else if (reply.block->buffer.has_value() && now_ < reply.send_by) {
        link_.PutValue(reply.block->buffer->bytes().first(reply.block->bytes), reply.block);
        ++totals.sent_blocks;
        totals.sent_bytes += reply.block->bytes;
      } else {
        link_.Put(kRespNil);
        ++totals.missing_blocks;
      }
    }
    KV_ASSIGN_OR_RETURN(const size_t sent, link_.Flush());
    if (sent > 0 && logged_in_) give_up_at_ = kNever;
  } while (can_put());
  return OkStatus();
}

}  // namespace kvasir
