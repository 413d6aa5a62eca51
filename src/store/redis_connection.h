// RedisConnection: one connection to one Redis server, which is opened again whenever it is lost.
//
// Commands are sent without waiting for the replies before them, and replies come in the same order.
// Nothing here blocks: the owner waits with poll for events(), at most until wake_at(), and then
// calls Work. A command whose connection is lost ends with an error; it is never sent twice.
// Thread: one, which must have SIGPIPE blocked.
#ifndef KVASIR_STORE_REDIS_CONNECTION_H_
#define KVASIR_STORE_REDIS_CONNECTION_H_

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
#include "io/descriptor.h"
#include "io/socket_address.h"
#include "io/url.h"
#include "store/resp.h"

struct ssl_st;  // OpenSSL's SSL.

namespace kvasir {

inline constexpr uint16_t kRedisPort = 6379;

// Reads redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] and, for a cluster,
// redis-cluster://[[USER]:PASSWORD@]HOST[:PORT][,HOST[:PORT]...]; with rediss for TLS.
// Messages never contain the password.
StatusOr<Url> ParseRedisUrl(std::string_view text);
inline bool IsRedisCluster(const Url& url) { return url.scheme.ends_with("-cluster"); }

struct RedisCommand {
  std::string text;  // From EncodeRespCommand.
  // The last argument, if `text` has only its length. It is sent without a copy.
  std::span<const std::byte> value;
  // Where the value in the reply belongs. The owner empties the span when it gives the memory away.
  std::shared_ptr<const std::span<std::byte>> place;
  // Takes the reply; an error without text if there is none. What it captures lives as long as the
  // command.
  std::function<void(const RespReply& reply)> done;
  TimeUs send_by = kNever;  // If it is not urgent and was not sent by then, it ends with an error.
  int redirections = 0;
};

class RedisConnection {
 public:
  struct Ended {
    RedisCommand command;
    RespReply reply;
  };

  // What becomes of a command that cannot be sent.
  static Ended WithoutReply(RedisCommand command);

  RedisConnection(const Url& url, const ServerAddress& address);
  ~RedisConnection();

  bool ready() const { return state_ == State::kReady; }
  // Whether no command waits for its reply.
  bool idle() const { return sent_.empty() && urgent_.empty() && later_.empty(); }
  // Why it is not ready; empty if it is, or if it was not tried yet.
  const std::string& problem() const { return problem_; }

  // Sends `command` soon: after all urgent ones, and if it is not urgent, after the others too.
  // REQUIRES: ready().
  void Send(RedisCommand command, bool urgent);

  // Does all that can be done without waiting, and adds the commands that have ended.
  void Work(TimeUs now, std::vector<Ended>* ended);
  pollfd events() const;
  TimeUs wake_at(TimeUs now) const;

 private:
  enum class State : uint8_t { kPause, kLookUp, kConnect, kGreet, kReady };
  struct FreeTls {
    void operator()(ssl_st* tls) const;
  };

  void StartLookUp(TimeUs now);
  Status Connect(TimeUs now);
  void Greet(TimeUs now);
  Status StartTls();
  Status Write(TimeUs now);
  bool FillOutput(TimeUs now);
  StatusOr<size_t> WriteSome(std::span<const iovec> pieces);
  Status Read(TimeUs now, std::vector<Ended>* ended);
  Status TakeReplies(std::vector<Ended>* ended);
  StatusOr<size_t> ReadSome(const std::array<iovec, 2>& space);
  StatusOr<size_t> TlsResult(int result);
  void Lose(const Status& reason, TimeUs now, std::vector<Ended>* ended);

  const Url url_;
  const ServerAddress address_;

  State state_ = State::kPause;
  TimeUs limit_at_ = 0;  // When kPause is over, or when another state counts as failed.
  GrowingPause pause_{500'000, 30'000'000};
  std::string problem_;

  std::future<std::vector<SocketAddress>> look_up_;
  std::vector<SocketAddress> candidates_;  // The first is being tried.
  std::optional<Descriptor> socket_;
  std::unique_ptr<ssl_st, FreeTls> tls_;
  short events_ = 0;           // What poll shall wait for.
  bool more_to_read_ = false;  // Work returned before it had read everything.

  // What is being sent: the text, then the value and "\r\n" if there is a value.
  std::string out_text_;
  std::span<const std::byte> out_value_;
  size_t out_sent_ = 0;

  int greetings_ = 0;              // Replies that come before those to commands.
  std::deque<RedisCommand> sent_;  // Commands that were sent at least in part.
  std::deque<RedisCommand> urgent_;
  std::deque<RedisCommand> later_;
  RespReader reader_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_CONNECTION_H_
