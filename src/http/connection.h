// HttpConnection: the protocol of one client connection, without its socket.
//
// The deriving class moves the bytes and provides the time: TcpConnection in server.cc uses a
// socket, ConnectionForTest uses memory.
//
// Phases: kReceiving -> kHandling -> kFlushing -> kReceiving ..., or -> kLingering -> kClosed.
//   kReceiving  The connection is idle, or a request is arriving. There is no exchange.
//   kHandling   The request waits for its turn, or an exchange has it. Reading continues so that a
//               disconnection is noticed at once; up to kPipelineBytes of further requests are kept
//               for later.
//   kFlushing   The reply is complete and is being sent.
//   kLingering  The sending side is shut down. Input is dropped until the client closes or
//               lags for kLingerUs: closing a socket with unread input could destroy the end of
//               the reply.
// Invariant: there are no callbacks in kReceiving and kFlushing. After OnTime, deadline() is kNever
//            or in the future.
// Thread:    one strand; Post alone may be called from any thread.
// Source:    RFC 9112, 9.3 (persistence), 9.6 (lingering close).
#ifndef KVASIR_HTTP_CONNECTION_H_
#define KVASIR_HTTP_CONNECTION_H_

#include <atomic>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "http/memory_budget.h"
#include "http/origin.h"
#include "http/parser.h"
#include "http/router.h"
#include "http/server.h"
#include "http/turn_queue.h"

namespace kvasir {

// Shared by all connections of a server. The first four members do not change once it runs.
struct HttpService {
  // kInvalidArgument: a route or a CORS origin is malformed.
  static StatusOr<std::shared_ptr<HttpService>> Create(HttpServer::Options options,
                                                       std::vector<HttpRoute> routes);
  explicit HttpService(HttpServer::Options given)
      : options(std::move(given)), memory(options.memory_bytes) {}

  HttpServer::Options options;
  HttpRouter router;
  OriginPolicy origins;
  uint64_t request_id_seed = 0;

  MemoryBudget memory;
  // Two queues, so that the long prompts of ordinary use never wait for the largest bodies.
  TurnQueue large_bodies{2};
  TurnQueue largest_bodies{1};

  std::atomic<uint64_t> next_request{0};  // For the ids of requests that have none.
  std::atomic<uint64_t> requests{0};      // This and the following: see HttpServerCounters.
  std::atomic<uint64_t> requests_rejected{0};
  std::atomic<uint64_t> request_timeouts{0};
  std::atomic<uint64_t> hang_ups{0};
  std::atomic<uint64_t> too_slow{0};
  std::atomic<uint64_t> memory_refusals{0};
};

class HttpConnection : public std::enable_shared_from_this<HttpConnection> {
 public:
  // Reading pauses after so many bytes that a client sends before it has its reply.
  static constexpr size_t kPipelineBytes = 64 << 10;
  static constexpr TimeUs kLingerUs = 2'000'000;
  // Bodies above these sizes take turns in the two queues of HttpService.
  static constexpr size_t kLargeBodyBytes = 64 << 10;
  static constexpr size_t kLargestBodyBytes = 1 << 20;
  // The budget is charged in whole units, rounded down. So small requests and replies are never
  // refused, and the tokens of a stream take no lock.
  static constexpr size_t kMemoryUnitBytes = 32 << 10;
  // A client lags if it takes longer than kLagUs to send or read kLagBytes.
  static constexpr size_t kLagBytes = 64 << 10;
  static constexpr TimeUs kLagUs = 1'000'000;
  // A client that closes its sending side right after the request still gets a quick reply.
  static constexpr TimeUs kAbandonAfterUs = 50'000;
  static constexpr TimeUs kMaxSpacePauseUs = 15'000'000;  // Between the spaces of KeepAlive.

  HttpConnection(std::shared_ptr<HttpService> service, std::string peer);
  virtual ~HttpConnection() = default;
  HttpConnection(const HttpConnection&) = delete;
  HttpConnection& operator=(const HttpConnection&) = delete;

  // --- events, reported by the deriving class ---

  void OnOpen();
  void OnOpenRefused();  // There are too many connections: answers 503 and closes.
  void OnPlainText();    // In place of a TLS handshake: answers 400 and closes.
  void OnBytes(std::string_view bytes);
  void OnReadEnd();              // The client closed, or reading failed.
  void OnWritten(size_t count);  // `count` bytes of what TakeOutput returned have been sent.
  void OnBroken();               // Writing or TLS has failed, or the handshake has taken too long.
  void OnTime();                 // deadline() may have passed.
  void Drain();
  void Stop();

  // --- what the deriving class has to do; may change with each event and before each Pump ---

  bool wants_read() const;
  // A handler has the request. OnWritten then calls nothing back.
  bool is_handling() const { return phase_ == Phase::kHandling; }
  bool wants_shutdown() const { return phase_ == Phase::kLingering; }  // Stop sending.
  bool closed() const { return phase_ == Phase::kClosed; }
  bool has_output() const { return corks_ == 0 && (!output_.empty() || !large_body_.empty()); }
  std::string TakeOutput();  // REQUIRES: all earlier output has been reported to OnWritten.
  TimeUs deadline() const;

  // --- called by HttpExchange, whose methods of the same names describe them ---

  // They do nothing outside kHandling.

  std::optional<HttpError> Hold(size_t bytes);
  bool Abandoned();
  // Returns the status that was sent.
  int Reply(int status, std::string_view content_type, std::string body,
            const HttpHeaders& headers);
  void KeepAlive(TimeUs received_at, HttpHeaders headers);
  void StartStream(int status, std::string_view content_type, const HttpHeaders& headers);
  void Write(std::string_view bytes);
  void Finish();
  void SetOnDisconnect(std::function<void()> callback);
  void SetOnDeadline(TimeUs after, std::function<void()> callback);
  void SetOnFlushed(std::function<void()> callback);
  size_t queued_bytes() const { return output_.size() + large_body_.size() + in_flight_; }
  void Abandon();  // The exchange was destroyed before its reply was complete.
  HttpDisconnect disconnect() const { return disconnect_; }

  // For HttpCork, in any phase.
  void Cork() { ++corks_; }
  void Uncork();

  // Runs `function` on the strand later, or destroys it if the server has stopped. Any thread.
  virtual void Post(std::function<void()> function) = 0;

 protected:
  virtual TimeUs Now() const = 0;
  // Whether the client has closed the connection, even if no read has reported it yet.
  virtual bool ClientHasClosed() = 0;
  // wants_read(), ... deadline() may have changed. Must not call the On... methods.
  virtual void Pump() = 0;

 private:
  enum class Phase : uint8_t { kReceiving, kHandling, kFlushing, kLingering, kClosed };

  void Receive();
  void BodyBegins();
  void Dispatch();
  std::optional<HttpError> Decompress(HttpRequest* request);
  void WaitForTurn(const HttpRoute& route, HttpRequest request, size_t body_bytes);
  void TakeTurn(const HttpRoute& route);
  void EndTurn();
  void Handle(const HttpRoute& route, HttpRequest request);
  void CallHandler(const HttpRoute& route, HttpRequest request);
  std::optional<HttpError> Objection(HttpRouter::Match* match);  // Why parser_'s request fails.
  bool IsPreflight(const HttpRouter::Match& match);
  static HttpHeaders AllowOf(const HttpRouter::Match& match);
  HttpRequest BeginReply();  // Takes the request out of parser_, even if it is incomplete.
  void Preflight(const HttpRequest& request, const HttpRouter::Match& match);
  void ReplyError(const HttpError& error, HttpHeaders headers, bool close);
  void Head(int status, std::string_view content_type, std::optional<uint64_t> length,
            const HttpHeaders& headers);
  // Ends a reply that KeepAlive has begun. Returns the status that it would have had.
  int EndKeptAlive(int status, std::string_view body);
  void Output(std::string_view bytes);
  void OutputPiece(std::string_view bytes);  // Sends the next piece of a stream.
  // Resizes share_ to what the connection holds, and `more_output` bytes. The error if it fails.
  std::optional<HttpError> Charge(size_t more_output = 0);
  HttpError MemoryIsFull() const;
  // Counts what the client has sent or read. True each time that kLagBytes have come together.
  bool ClientMoved(size_t bytes);
  void OnEvicted();
  void Refuse(const HttpError& error);  // Ends a request that has not arrived completely.
  void Complete();
  void AfterFlush();
  void Disconnect(HttpDisconnect reason);
  void DropSlowReader();
  void Close();

  const std::shared_ptr<HttpService> service_;
  const std::string peer_;
  Phase phase_ = Phase::kReceiving;
  bool draining_ = false;
  bool read_ended_ = false;

  std::string input_;  // Received, not yet parsed.
  HttpRequestParser parser_;
  bool in_body_ = false;  // parser_ has reported the end of the headers.

  std::string output_;      // Waits for TakeOutput.
  std::string large_body_;  // Follows output_; it is not appended, to spare the copy.
  size_t in_flight_ = 0;    // Taken, but not yet reported to OnWritten.
  uint32_t corks_ = 0;

  MemoryBudget::Share share_;
  size_t request_bytes_ = 0;  // The request that is being handled.
  size_t handler_bytes_ = 0;  // From Hold.
  size_t taken_bytes_ = 0;    // The buffer that holds the bytes in flight.
  size_t moved_bytes_ = 0;    // Since the client last proved that it does not lag.

  TurnQueue* turns_ = nullptr;          // The queue that the request has joined.
  std::optional<HttpRequest> waiting_;  // Until its turn.
  TimeUs handled_at_ = 0;

  // The current request, once its headers are complete.
  std::string request_id_;
  HttpHeaders cors_fields_;
  std::string method_, path_;
  int version_ = 11;
  bool head_only_ = false;  // HEAD.
  bool keep_alive_ = true;  // false: close after the reply.
  bool streaming_ = false;  // StartStream was called, or KeepAlive has sent the head.
  bool chunked_ = false;
  size_t large_piece_ = 0;  // Size of the largest queued piece above the write limit, or 0.
  std::function<void()> on_disconnect_;
  std::function<void()> on_deadline_;
  std::function<void()> on_flushed_;
  HttpDisconnect disconnect_ = HttpDisconnect::kNone;

  TimeUs phase_deadline_ = kNever;  // For receiving a request, or for lingering.
  TimeUs linger_end_ = kNever;      // Even if the client goes on sending.
  TimeUs write_deadline_ = kNever;  // For the next progress, while queued_bytes() > 0.
  TimeUs comment_at_ = kNever;      // Time of the next keep-alive comment.
  TimeUs space_at_ = 0;             // Time of the next space, once KeepAlive has sent one.
  TimeUs reply_deadline_ = kNever;  // Set by SetOnDeadline.
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_CONNECTION_H_
