// HttpRequestParser and HttpResponseParser turn bytes that arrive in pieces of any size into one
// message, an HttpRequest or an HttpResponse.
//
// They know syntax, framing and limits, but no sockets. Memory grows with the bytes that have
// arrived, never with a length that a peer announces. A request whose end would be ambiguous
// (Content-Length and Transfer-Encoding together, two different lengths, a coding other than
// chunked) is refused and ends the connection: the bytes after it could be a smuggled second
// request. Messages hold outside data whose form has been checked (RFC 9110, 9112), but not its
// meaning.
// Source: RFC 9112; RFC 9110, 10.1.1 (Expect).
#ifndef KVASIR_HTTP_PARSER_H_
#define KVASIR_HTTP_PARSER_H_

#include <cstddef>
#include <functional>
#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/strings.h"

namespace kvasir {

// True if `text` is a token (RFC 9110, 5.6.2): a method or a field name.
bool IsHttpToken(std::string_view text);

// True if `text` can be a request id: 1 to 128 visible ASCII characters.
bool IsSaneRequestId(std::string_view text);

// "Not Found" for 404.
std::string_view HttpReason(int status);

// Header fields in the order in which they arrived. Names are compared without regard to case.
class HttpHeaders {
 public:
  HttpHeaders() = default;
  HttpHeaders(std::initializer_list<std::pair<std::string, std::string>> fields)
      : fields_(fields) {}

  void Add(std::string name, std::string value) {
    fields_.emplace_back(std::move(name), std::move(value));
  }

  void Remove(std::string_view name);  // All fields with this name.

  // The value of the first field called `name`, or nullptr. O(fields), like Count.
  const std::string* Find(std::string_view name) const;
  size_t Count(std::string_view name) const;

  auto begin() const { return fields_.begin(); }
  auto end() const { return fields_.end(); }

 private:
  std::vector<std::pair<std::string, std::string>> fields_;
};

struct HttpRequest {
  std::string method;          // As sent: "GET", "POST". HEAD stays "HEAD" in a GET route.
  std::string path;            // Percent-decoded, without the query; begins with '/'.
  std::string path_parameter;  // The decoded text that the route's {id} matched, or empty.
  std::string query;           // The text after '?' as sent (not decoded), or empty.
  std::string target;          // Path and query as sent.
  int version = 11;            // 10 or 11.
  HttpHeaders headers;
  std::string body;        // Without chunked coding. At most Options.max_body_bytes.
  std::string peer;        // "127.0.0.1:54321", "[::1]:54321".
  std::string request_id;  // The client's X-Request-Id, or a new one. See IsSaneRequestId.
  TimeUs received_us = 0;  // SteadyClock, when the last byte had arrived.
};

// The bearer key in the header Authorization, or else X-Api-Key; empty if the request shows none.
std::string_view ShownKey(const HttpRequest& request);
// Whether X-Api-Key has another key than the shown one. If the shown key is unknown, removing
// Authorization makes that one count.
bool HasSecondKey(const HttpRequest& request);

// An answer that the server gives without calling a handler.
struct HttpError {
  int status = 500;
  std::string code;     // A word for programs: "unknown_url".
  std::string message;  // A sentence for people.
};

// The first 200 bytes of `text`, for a message.
std::string Excerpt(std::string_view text);

class HttpRequestParser {
 public:
  struct Limits {
    size_t header_bytes = 32 << 10;  // Request line and fields; also a chunk's line or the trailer.
    size_t body_bytes = 16 << 20;
  };
  enum class State : uint8_t {
    kEmpty,    // No byte of a request has arrived (empty lines before it do not count).
    kHeaders,  // Some have.
    kBody,     // The headers are complete, the body is not.
    kDone,
    kFailed,  // See error(); the connection cannot go on.
  };

  explicit HttpRequestParser(const Limits& limits);
  ~HttpRequestParser();

  // Reads a prefix of `bytes` and returns its length. The caller passes the rest again once more
  // bytes have arrived; it is at most header_bytes + 1 long while the state is below kDone. Stops
  // once between headers and body, and at the end of the request. REQUIRES: not kDone, not kFailed.
  size_t Feed(std::string_view bytes);

  State state() const;

  // In kFailed, the reason. In kBody and kDone, an error such as a malformed target, no Host or an
  // unknown method: the end of the request is known, so the connection can still be used.
  const std::optional<HttpError>& error() const;

  // From kBody on: the client waits for "100 Continue" before it sends the body.
  bool expects_continue() const;

  // From kBody on: the client allows another request on this connection.
  bool keep_alive() const;

  // The request so far. Method, version and headers are complete from kBody on, the body in kDone;
  // in kFailed any of them may be missing. peer, request_id, path_parameter and received_us are
  // not set.
  HttpRequest& request();

  // The memory that request() takes.
  size_t held_bytes() const;

  // Starts anew with the next request.
  void Reset();

 private:
  class Message;
  const Limits limits_;
  std::unique_ptr<Message> message_;
};

struct HttpResponse {
  int status = 0;
  int version = 11;
  HttpHeaders headers;
  std::string body;  // Empty if a sink has taken it.
};

class HttpResponseParser {
 public:
  // If `sink` is given, it gets the body of a 2xx response piece by piece as it arrives, and ends
  // the parsing (done()) by returning false. Other bodies may then have 16 MiB.
  using Sink = std::function<bool(std::string_view)>;

  HttpResponseParser(bool to_head_request, Sink sink);
  ~HttpResponseParser();

  // As HttpRequestParser::Feed. Skips interim responses (1xx). kInvalidArgument: this is not HTTP.
  StatusOr<size_t> Feed(std::string_view bytes);

  // The peer has closed the connection. OK if that is a valid end of the message.
  Status FeedEnd();

  bool head_done() const;  // Status and headers are complete.
  bool done() const;
  bool keep_alive() const;  // Once done(): the connection can be used for another request.
  HttpResponse& response();

 private:
  class Message;
  void Restart();
  const bool to_head_request_;
  const Sink sink_;
  std::unique_ptr<Message> message_;
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_PARSER_H_
