// HttpServer: an HTTP/1.1 and 1.0 server that passes complete requests to a table of handlers.
//
// It deals with sockets and the protocol: framing, keep-alive, pipelining, limits, timeouts,
// routing by method and path, and which web pages may ask (origin.h). The only JSON it knows is the
// body of its own errors,
//   {"error": {"message", "type", "param": null, "code"}}
// It has no HTTP/2; a reverse proxy can add that.
//
// Memory:  what connections hold comes out of one budget (memory_budget.h). A handler needs many
//          times the size of a body for a moment, so large bodies take turns: one above 1 MiB and
//          two above 64 KiB are handled at once. That also leaves workers for streams.
// Thread:  each connection has a strand, so its handler, callbacks and posted functions never run
//          at the same time. They run on one of Options.threads workers. A handler may compute
//          there (tokenize, parse), but must not wait, because other connections use the same
//          workers.
// Source:  RFC 9110 (semantics), RFC 9112 (HTTP/1.1), the WHATWG HTML standard, 9.2 (SSE).
#ifndef KVASIR_HTTP_SERVER_H_
#define KVASIR_HTTP_SERVER_H_

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/replaceable.h"
#include "base/status.h"
#include "http/origin.h"
#include "http/parser.h"
#include "io/tls_context.h"

namespace boost::asio {
class io_context;
}

namespace kvasir {

class HttpConnection;

// Why the reply of an exchange can no longer reach its client.
enum class HttpDisconnect : uint8_t {
  kNone,     // The client is still connected, as far as the server knows.
  kHungUp,   // It closed its connection, or its half of it (which looks the same).
  kTooSlow,  // It did not read: see write_limit_bytes, write_timeout and memory_bytes.
  kStopped,  // HttpServer::Stop.
};

// Whether the server sets this field of a reply itself.
bool IsDecidedByServer(std::string_view name);

// HttpExchange: one request and its reply. A handler holds it for as long as it works on the
// request.
//
// There is exactly one reply: Reply, or StartStream, Write*, Finish. A second one aborts the
// process. After the client has disconnected the calls are still allowed and do nothing. If the
// last reference is dropped before a reply, the client gets a 500. If it is dropped in the middle
// of a stream, the connection is closed without the final chunk, so the client can tell that the
// reply is incomplete.
// Thread: Post and the destructor on any thread; everything else on the strand.
class HttpExchange : public std::enable_shared_from_this<HttpExchange> {
 public:
  HttpExchange(HttpRequest request, std::shared_ptr<HttpConnection> connection);
  ~HttpExchange();
  HttpExchange(const HttpExchange&) = delete;
  HttpExchange& operator=(const HttpExchange&) = delete;

  const HttpRequest& request() const { return request_; }

  // Moves the body out, so that it can be parsed without a copy; request().body is empty
  // afterwards.
  std::string TakeBody() { return std::move(request_.body); }
  // For changes that keep the body's length.
  std::span<char> mutable_body() { return request_.body; }
  HttpHeaders& mutable_headers() { return request_.headers; }

  // Charges the server's memory budget with what the handler keeps besides the request, until the
  // reply is complete. `bytes` replaces the amount of an earlier call. If the memory is refused,
  // returns the error for the client: 429 if others have it, 400 if no request may have so much.
  [[nodiscard]] std::optional<HttpError> Hold(size_t bytes);

  // Whether the client has left. Unlike connected(), this also notices it while the handler
  // computes. It costs a system call, so long work asks about once a millisecond.
  bool Abandoned() const;

  // Sends the whole reply, or the error of Hold if the budget has no room for it; status() tells.
  // Control characters in values become spaces. A HEAD request gets no body. REQUIRES: the names in
  // `headers` are tokens, and none of the fields for which IsDecidedByServer is true.
  void Reply(int status, std::string_view content_type, std::string body,
             const HttpHeaders& headers = {});

  // Tells that the work on a JSON reply advances. From Options::reply_keepalive after the request, this
  // sends status 200 with `headers`, and then spaces as long as the calls go on. Reply and StartStream
  // then add only their body, and close the connection without the final chunk if their status is not
  // 200. HTTP/1.0 could not show such a failure, and gets nothing.
  void KeepAlive(const HttpHeaders& headers = {});

  // Starts a reply of unknown length. Its end is marked by chunked coding, or for HTTP/1.0 by
  // closing the connection. If content_type is text/event-stream, comments (": keep-alive") are
  // sent while there is nothing else to send.
  void StartStream(int status, std::string_view content_type, const HttpHeaders& headers = {});

  // Queues bytes and never blocks. Server-sent events must be whole, because comments may be sent
  // between two calls. If more than write_limit_bytes are queued, the client is disconnected as too
  // slow; a single piece above the limit is allowed and does not count towards it. REQUIRES: called
  // between StartStream and Finish.
  void Write(std::string bytes);

  // Ends the stream. REQUIRES: StartStream.
  void Finish();

  // Runs `function` on the strand later, in the order of the calls, even if the client has
  // disconnected. After HttpServer::Stop the function is destroyed without running. Any thread.
  // Keeps the connection alive, but not the exchange: capture what the function needs.
  void Post(std::function<void()> function);

  // Calls `callback` once if the client disconnects before the reply is complete, also if that has
  // already happened; never from inside a call of this class. It replaces an earlier callback and
  // is destroyed when the reply is complete. If it holds the exchange, a dropped exchange is not
  // noticed and sends no 500. (A client that has sent more than 64 KiB of further requests is not
  // read from, so its disconnection is noticed only at the next write.)
  void OnDisconnect(std::function<void()> callback);
  // Calls `callback` once if the reply is not complete `after` from now. Independent of
  // OnDisconnect.
  void OnDeadline(std::chrono::milliseconds after, std::function<void()> callback);

  // Bytes that wait for the client to read them, with framing.
  size_t queued_bytes() const;
  // Calls `callback` once when all queued bytes have been sent, and never if the client disconnects
  // before that. For a writer that produces faster than its client reads.
  void OnFlushed(std::function<void()> callback);

  // Fields that are added to any reply. They replace the sender's fields of the same names.
  HttpHeaders& reply_headers() { return reply_headers_; }
  // Calls `callback` once: after Reply or Finish, or else in the destructor, on that one's thread.
  void OnEnd(std::function<void(const HttpExchange&)> callback) { on_end_ = std::move(callback); }
  // Whether Reply or Finish was called while the client was connected.
  bool complete() const { return complete_; }

  HttpDisconnect disconnect() const;
  bool connected() const { return disconnect() == HttpDisconnect::kNone; }
  int status() const { return status_; }  // The reply's status code; 0 before the reply.

 private:
  friend class HttpCork;

  enum class State : uint8_t { kWaiting, kStreaming, kDone };

  HttpHeaders WithReplyHeaders(const HttpHeaders& headers) const;
  void End();

  HttpRequest request_;
  const std::shared_ptr<HttpConnection> connection_;
  State state_ = State::kWaiting;
  int status_ = 0;
  bool complete_ = false;
  HttpHeaders reply_headers_;
  std::function<void(const HttpExchange&)> on_end_;
};

// HttpCork: while it lives, the client gets no further bytes of the reply. So a handler can count a
// reply, with the status that it really has, before the client can ask for that count.
// Thread: on the strand, within one function.
class HttpCork {
 public:
  explicit HttpCork(const HttpExchange& exchange);
  ~HttpCork();
  HttpCork(const HttpCork&) = delete;
  HttpCork& operator=(const HttpCork&) = delete;

 private:
  const std::shared_ptr<HttpConnection> connection_;
};

using HttpHandler = std::function<void(std::shared_ptr<HttpExchange>)>;

// `path` is exact, or ends in "/{id}", which matches the rest of the path if it is not empty,
// slashes included (names of models have them), and stores it in request.path_parameter. Exact
// routes are preferred. A GET route also answers HEAD.
struct HttpRoute {
  std::string method;
  std::string path;
  HttpHandler handler;
};

// A request that the server answered itself: unknown route or origin, malformed, too large, too
// slow, or dropped by its handler (500). Fields that could not be read are empty.
struct HttpRejection {
  std::string peer;
  std::string request_id;
  std::string method;
  std::string path;
  int status = 0;
  std::string message;
};

// Counts since Create, except connections_open and memory_bytes.
struct HttpServerCounters {
  uint64_t connections_accepted = 0;
  uint64_t connections_refused = 0;  // Above max_connections: answered 503.
  uint64_t connections_open = 0;     // Now.
  uint64_t requests = 0;             // Handed to a handler.
  uint64_t requests_rejected = 0;    // Answered by the server itself: 4xx, 5xx.
  uint64_t request_timeouts = 0;     // Those that were answered with 408.
  uint64_t hang_ups = 0;             // While a request was pending.
  uint64_t too_slow = 0;             // Dropped for not reading.
  uint64_t memory_bytes = 0;         // The part of Options::memory_bytes that is in use now.
  uint64_t memory_refusals = 0;      // Requests that were ended for lack of that memory.
  std::optional<int64_t> certificate_expires_at;  // In Unix time; only with HTTPS.
};

class HttpServer {
 public:
  struct Options {
    std::string host = "127.0.0.1";  // A name or an address; "::" for all.
    uint16_t port = 0;               // 0: any free one, see port().
    int threads = 8;  // More than cores, so that a long computation delays no stream.
    // A connection above this limit is answered with 503 and closed. While 64 connections wait for
    // that, no more are accepted.
    size_t max_connections = 1024;
    size_t max_header_bytes = 32 << 10;  // Request line and fields together: 414, 431.
    size_t max_body_bytes = 16 << 20;    // 413.
    size_t memory_bytes = 256 << 20;     // For the requests and replies of all connections: 429.
    // For all headers, and for the whole body, from their first byte: 408.
    std::chrono::milliseconds header_timeout{10'000};
    std::chrono::milliseconds body_timeout{60'000};
    std::chrono::milliseconds idle_timeout{75'000};                 // Between requests.
    std::chrono::milliseconds write_timeout{60'000};                // Without one byte of progress.
    std::chrono::milliseconds keep_alive_comment_interval{10'000};  // 0: none.
    std::chrono::milliseconds reply_keepalive{240'000};  // For HttpExchange::KeepAlive; 0: off.
    size_t write_limit_bytes = 1 << 20;  // Bytes of a stream that a connection may queue.
    // With a certificate, it speaks only HTTPS. A new value applies to new connections.
    Replaceable<std::optional<TlsContext>> tls;
    // The authorities that an HttpUpstream of this server trusts; nullopt: the system's.
    Replaceable<std::optional<TlsContext>> upstream_tls;
    // The pages besides its own that may use the server, as OriginPolicy::Create takes them.
    std::optional<std::string> cors_origin;
    // Whether the handlers ask for a key. If not, the server distrusts foreign names (http/origin.h).
    bool has_keys = false;
    // Whether a request's key is right. If not, its handler gets it at once and without its body, and
    // is to refuse it. It also chooses between two keys (HasSecondKey). May be empty. On the strand.
    std::function<bool(const HttpRequest&)> has_right_key;
    // May change a request's path before it is routed, also repeatedly. May be empty. On the strand.
    std::function<void(std::string* path)> rewrite_path;
    // Fields to add to every reply, also to the server's own. May be empty. On the strand.
    std::function<HttpHeaders()> common_headers;
    // The body of the server's own error at this path; nullopt for the usual one. May be empty.
    std::function<std::optional<std::string>(std::string_view path, const HttpError&)> error_body;
    // Called for each request that reaches no handler, for a log. May be empty. On the strand.
    std::function<void(const HttpRejection&)> on_rejection;
  };

  // Binds and listens; connections wait in the kernel's queue until Start. kUnavailable names
  // address, port and reason. kInvalidArgument: a malformed or duplicate route, a malformed CORS
  // origin, no threads, or limits that are too small for any request.
  static StatusOr<std::unique_ptr<HttpServer>> Create(Options options,
                                                      std::vector<HttpRoute> routes);
  ~HttpServer();  // Stops, and destroys the handlers on this thread.

  uint16_t port() const;
  std::string address() const;  // "127.0.0.1:8080", "[::1]:8080".
  std::string scheme() const { return options().tls.get().has_value() ? "https" : "http"; }
  std::string url() const { return scheme() + "://" + address(); }
  const Options& options() const;

  // Starts the workers, begins to accept connections, and returns. REQUIRES: called at most once.
  void Start();

  // Stops accepting and closes idle connections. The others are closed after their current reply,
  // which says "Connection: close". Any thread, also from a handler.
  void BeginDrain();

  // Waits until no connection is open; false if `timeout` passes first. REQUIRES: not on a worker.
  [[nodiscard]] bool WaitDrained(std::chrono::milliseconds timeout);

  // Closes every connection (OnDisconnect callbacks run) and joins the workers. May be called
  // again. Exchanges may outlive the server; their calls then do nothing. REQUIRES: not on a
  // worker.
  void Stop();

  // Raises Options::memory_bytes. Any thread.
  void GrowMemoryTo(size_t bytes);

  HttpServerCounters counters() const;

  // The event loop of the workers, for http/upstream.h.
  boost::asio::io_context& loop();

 private:
  class Core;
  explicit HttpServer(std::shared_ptr<Core> core);

  const std::shared_ptr<Core> core_;
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_SERVER_H_
