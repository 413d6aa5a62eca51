// HttpClient: a blocking connection to one HTTP/1.1 server, kept open between requests.
//
// For the load generator, which uses one client and one thread for each request in flight. A server
// that passes requests on uses http/upstream.h. No TLS, proxies or redirects: downloads use io/fetch.h.
// Thread: one at a time; only Cancel may be called while another call runs. Source: RFC 9112.
#ifndef KVASIR_HTTP_CLIENT_H_
#define KVASIR_HTTP_CLIENT_H_

#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "http/parser.h"
#include "io/socket_address.h"

namespace kvasir {

struct HttpClientRequest {
  std::string method = "GET";
  std::string target = "/";  // Path and query, encoded.
  HttpHeaders headers;       // In addition to Host and Content-Length. REQUIRES: no line ends.
  std::string body;          // Sent if not empty, or if the method is POST, PUT or PATCH.
};

// The request as it is sent to this server.
std::string RequestBytes(const HttpClientRequest& request, std::string_view host, uint16_t port);

class HttpClient {
 public:
  struct Options {
    std::chrono::milliseconds connect_timeout{5'000};
    std::chrono::milliseconds idle_timeout{300'000};  // Without one byte in either direction.
  };

  HttpClient(std::string host, uint16_t port, Options options);
  ~HttpClient();
  HttpClient(const HttpClient&) = delete;
  HttpClient& operator=(const HttpClient&) = delete;

  // Connects unless a connection is open. Send does this too; a separate call keeps the time that
  // it takes out of a measurement. Errors: kUnavailable, naming host, port and reason;
  // kDeadlineExceeded; kCancelled.
  Status Connect();

  // Returns the whole response, whatever its status. Errors as above, and kInvalidArgument if the
  // peer does not speak HTTP. A kept connection that the server has closed is replaced once.
  StatusOr<HttpResponse> Send(const HttpClientRequest& request);

  // As Send, but passes the body of a 2xx response to `on_body` piece by piece as it arrives. If
  // that returns false, the connection is closed and the response is returned as it stands.
  StatusOr<HttpResponse> Stream(const HttpClientRequest& request,
                                const HttpResponseParser::Sink& on_body);

  // Makes the call that runs on another thread, or the next one, fail with kCancelled. Any thread.
  void Cancel();

  void Close();
  bool connected() const { return fd_ >= 0; }

 private:
  Status ConnectTo(const SocketAddress& address);
  bool StillOpen() const;
  StatusOr<size_t> Receive(char* bytes, size_t size);  // 0 at the end.
  Status SendAll(std::string_view bytes);
  Status Wait(short events, std::chrono::milliseconds timeout, std::string_view what);
  StatusOr<HttpResponse> Exchange(const HttpClientRequest& request,
                                  const HttpResponseParser::Sink& on_body, bool* answered);
  Status Trouble(std::string_view what, int error) const;

  const std::string host_;
  const uint16_t port_;
  const Options options_;
  int fd_ = -1;
  const int cancel_fd_;  // An eventfd, readable once cancelled.
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_CLIENT_H_
