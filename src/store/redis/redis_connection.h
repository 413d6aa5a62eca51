// RedisConnection: one connection to a Redis server or a storage node, which is opened again whenever
// it is lost. The host's name is looked up each time.
//
// Commands are sent without waiting for the replies before them, and replies come in the same order.
// Nothing here blocks: the owner waits with poll as AddEvents says, and then calls Work.
//
// A working connection may be closed at any time: it was idle, or its server has become a replica.
// Then a new one is opened at once, and the unanswered commands are sent once more. So commands must
// be safe to repeat. If that fails too, they end with an error.
// A command's deadline depends on its size and on that of its reply, so a trickle ends too.
// Thread: one, which must have SIGPIPE blocked.
#ifndef KVASIR_STORE_REDIS_REDIS_CONNECTION_H_
#define KVASIR_STORE_REDIS_REDIS_CONNECTION_H_

#include <poll.h>
#include <sys/socket.h>

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "base/status.h"
#include "io/socket_address.h"
#include "io/url.h"
#include "store/redis/resp.h"
#include "store/redis/resp_link.h"
#include "store/remote_store.h"

namespace kvasir {

inline constexpr uint16_t kRedisPort = 6379;

// Reads node://[:PASSWORD@]HOST[:PORT], redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] and, for a cluster,
// redis-cluster://[[USER]:PASSWORD@]HOST[:PORT][,HOST[:PORT]...]; with rediss for TLS.
// Messages never contain the password.
StatusOr<Url> ParseStoreUrl(std::string_view text);
inline bool IsRedisCluster(const Url& url) { return url.scheme.ends_with("-cluster"); }
inline bool IsStorageNode(const Url& url) { return url.scheme == "node"; }

// The server that an error "MOVED SLOT HOST:PORT" or "ASK SLOT HOST:PORT" names, and the master in
// an element of CLUSTER SLOTS. A missing host, or "?", stands for `from_host`, which has replied.
std::optional<ServerAddress> RedirectionOf(std::string_view error, const std::string& from_host);
std::optional<ServerAddress> MasterOfSlots(const RespReply& range, const std::string& from_host);

struct RedisCommand {
  std::string text;  // From EncodeRespCommand.
  // The next argument, if `text` lacks it. It is sent without a copy.
  std::span<const std::byte> value;
  std::string after_value;  // The remaining arguments, encoded.
  std::shared_ptr<const void> value_owner;
  // Where the value in the reply belongs. The owner empties the span when it gives the memory away.
  std::shared_ptr<const std::span<std::byte>> place;
  // Takes the reply; an error without text if there is none. What it captures lives as long as the
  // command.
  std::function<void(const RespReply& reply)> done;
  // For a write: called whenever the connection is lost after it was sent, so that it may still arrive.
  std::function<void()> on_lost;
  TimeUs send_by = kNever;  // If it is not urgent and was not sent by then, it ends with an error.
  int redirections = 0;
  bool repeated = false;
};

class RedisConnection {
 public:
  struct Ended {
    RedisCommand command;
    RespReply reply;
    std::string host;  // The server that has replied.
  };

  // What becomes of a command that cannot be sent.
  static Ended WithoutReply(RedisCommand command);

  RedisConnection(Url url, ServerAddress address, StoreAccess access);
  ~RedisConnection();

  bool ready() const { return state_ == State::kReady; }
  // Whether no command waits for its reply.
  bool idle() const { return sent_.empty() && urgent_.empty() && later_.empty(); }
  // Why it is not ready; empty if it is, or if it was not tried yet.
  const std::string& problem() const { return problem_; }

  // Whether the problem is a wrong login or URL, which waiting does not cure.
  bool refused() const { return refused_; }
  // Whether it is ready, or is being opened and has not failed.
  bool takes_commands() const { return problem_.empty(); }
  // How often it was lost while a command with `on_lost` awaited its reply.
  uint64_t lost_writes_count() const { return lost_writes_count_; }
  // False if the server refused EXPIRE when the connection was last opened.
  bool may_expire() const { return may_expire_; }
  // How blocks travel, or did last: "tcp", "tls" or "rdma". Empty if it was never ready.
  std::string_view transport() const { return transport_; }
  // Why that is not RDMA, if RDMA was asked for.
  const std::string& rdma_problem() const { return rdma_problem_; }

  // Sends `command` soon: after all urgent ones, and if it is not urgent, after the others too.
  // REQUIRES: takes_commands().
  void Send(RedisCommand command, bool urgent);

  // As RespReader::KeepLargeValues. REQUIRES: first called before Work.
  void KeepLargeValues() { keeps_large_values_ = true; }

  bool pauses() const { return state_ == State::kPause; }
  // If it pauses after a failure, the next Work connects again.
  void EndPause() {
    if (state_ == State::kPause) limit_at_ = 0;
  }
  // Does what can be done without waiting, and adds the commands that have ended.
  void Work(TimeUs now, std::vector<Ended>* ended);
  // Adds what poll must wait for, and returns when Work is due if none of that happens.
  TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events);

 private:
  enum class State : uint8_t { kPause, kLookUp, kConnect, kGreet, kAskRdma, kTryRdma, kReady };

  void StartLookUp(TimeUs now);
  Status Connect(TimeUs now);
  Status Greet(TimeUs now);
  Status CheckGreeting(std::string_view command, const RespReply& reply) const;
  Status TakeGreeting(const RespReply& reply);
  Status Write(TimeUs now);
  Status Read(TimeUs now, std::vector<Ended>* ended);
  Status TakeReplies(TimeUs now, std::vector<Ended>* ended);
  void AwaitNextReply(TimeUs now);
  TimeUs ReplyDeadline() const;
  std::string Explain(const Status& reason) const;
  void Lose(const Status& reason, TimeUs now, std::vector<Ended>* ended);

  const Url url_;
  const ServerAddress address_;
  const StoreAccess access_;

  State state_ = State::kPause;
  TimeUs limit_at_ = 0;          // When kPause is over, or when another state counts as failed.
  TimeUs reply_awaited_at_ = 0;  // Since then, the next reply is due,
  size_t reply_bytes_ = 0;       // and so many bytes have come.
  uint64_t lost_writes_count_ = 0;
  GrowingPause pause_{250'000, 4'000'000};
  TimeUs may_reopen_at_ = 0;  // Before that, a connection that is closed counts as failed.
  std::string problem_;
  bool refused_ = false;
  bool keeps_large_values_ = false;
  size_t password_index_ = 0;  // Those before it were refused in this attempt.
  bool may_expire_ = true;
  std::string_view transport_;
  std::string rdma_problem_;  // While it is not empty, RDMA is not tried.

  std::future<std::vector<SocketAddress>> look_up_;
  std::vector<SocketAddress> candidates_;  // The first is being tried.
  std::optional<RespLink> link_;
  std::unique_ptr<RdmaStream> offered_rdma_;  // During kAskRdma.
  bool more_to_do_ = false;

  std::deque<std::string> greetings_;  // Names of the commands that open the connection.
  std::deque<RedisCommand> sent_;      // Commands that the link has got.
  size_t sent_value_bytes_ = 0;        // Their values.
  std::deque<RedisCommand> urgent_;
  std::deque<RedisCommand> later_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_REDIS_CONNECTION_H_
