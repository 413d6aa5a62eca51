#include "store/node/node_session.h"

#include <algorithm>
#include <utility>

#include "base/strings.h"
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
// Reads in one call of Work, so that one busy client does not hold up the others.
constexpr int kSessionReadsAtOnce = 32;

}  // namespace

NodeSession::NodeSession(int socket, const NodeDoor& door, NodeBlocks& blocks, TimeUs now)
    : door_(door),
      blocks_(blocks),
      commands_(blocks),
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
  return quitting_ || deferred_ != nullptr || replies_.size() >= kMaxQueuedReplies ||
         reply_bytes_ >= std::min<size_t>(kMaxQueuedBytes, blocks_.table().limit_bytes() / 8);
}

TimeUs NodeSession::AddEvents(std::vector<pollfd>* events) {
  if (!link_.AddEvents(!is_backed_up(), events) || more_to_do_) return 0;
  if (deferred_ != nullptr) return now_ + kDiskPollUs;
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
  if (deferred_ != nullptr) Queue({.deferred = std::exchange(deferred_, nullptr)});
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
    if (value_.finish != nullptr) {
      KV_ASSIGN_OR_RETURN(const std::optional<RespReply> value, reader.Next(value_.place));
      if (!value.has_value()) return true;
      Queue(std::exchange(value_, {}).finish(now_));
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
  const std::string name = UpperCase(words[0]);
  const bool is_auth = name == "AUTH" && command.value_bytes == 0;
  if (!logged_in_ || is_auth) {
    KV_RETURN_IF_ERROR(LogIn(name, words));
    if (!logged_in_ || is_auth) return OkStatus();
  }
  if (command.value_bytes > 0) {
    value_ = commands_.BeginValue(name, command);
    link_.reader().PlaceValue(value_.place);
  } else if (name == "KV.RDMA" && words.size() == 2 && counted_) {
    StartRdma(words[1]);
  } else {
    if (name.ends_with(".TOMBSTONES")) StopCounting();
    quitting_ = name == "QUIT";
    Queue(commands_.Answer(name, words, now_));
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

void NodeSession::Queue(NodeReply reply) {
  if (reply.deferred != nullptr) {
    if (std::optional<NodeReply> ready = reply.deferred(now_)) return Queue(*std::move(ready));
    deferred_ = std::move(reply.deferred);
    return;
  }
  reply.bytes += reply.text.size() + (reply.block == nullptr ? 0 : reply.block->bytes);
  reply_bytes_ += reply.bytes;
  replies_.push_back(std::move(reply));
}

Status NodeSession::Send() {
  const auto can_put = [this] { return awaits_disk() && now_ >= replies_.front().wait_to(); };
  NodeNumbers& totals = blocks_.totals();
  do {
    for (; can_put(); replies_.pop_front()) {
      const NodeReply& reply = replies_.front();
      reply_bytes_ -= reply.bytes;
      if (reply.finding != nullptr) {
        link_.Put("+" + reply.finding->held + "\r\n");
      } else if (reply.block == nullptr) {
        link_.Put(reply.text);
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
