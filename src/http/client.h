// HttpClient: a blocking connection to one HTTP/1.1 server, kept open between requests.
//
// It follows no redirects: downloads use io/fetch.h. A server that passes requests on must not block,
// and uses http/upstream.h. Thread: one at a time; only Cancel may be called while another call runs.
#ifndef KVASIR_HTTP_CLIENT_H_
#define KVASIR_HTTP_CLIENT_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "http/parser.h"
#include "io/curl_handle.h"

namespace kvasir {

struct HttpClientRequest {
  std::string method = "GET";
  std::string target = "/";  // Path and query, encoded.
  HttpHeaders headers;       // In addition to Host and Content-Length. REQUIRES: no line ends.
  std::string body;

  bool has_body() const {
    return !body.empty() || method == "POST" || method == "PUT" || method == "PATCH";
  }
};

class HttpClient {
 public:
  struct Options {
    std::chrono::milliseconds connect_timeout{5'000};
    std::chrono::milliseconds idle_timeout{300'000};  // Without one byte in either direction.
    size_t max_body_bytes = size_t{16} << 20;         // For a response that is not streamed.
    bool uses_proxy = false;                          // The one that the environment names.
  };

  // `url` is of HTTP or HTTPS. The targets of requests are appended to it.
  HttpClient(const std::string& url, Options options) : url_(url), name_(url), options_(options) {}
  HttpClient(const std::string& host, uint16_t port, Options options);

  // Returns the whole response, whatever its status. A kept connection that the server has closed is
  // replaced. Errors begin with the server: kUnavailable, kDeadlineExceeded, kCancelled,
  // kPermissionDenied for its certificate, and kInvalidArgument if it does not speak HTTP.
  StatusOr<HttpResponse> Send(const HttpClientRequest& request) { return Stream(request, nullptr); }

  // As Send, but passes the body of a 2xx response to `on_body` piece by piece as it arrives. If
  // that returns false, the connection is closed and the response is returned as it stands.
  StatusOr<HttpResponse> Stream(const HttpClientRequest& request,
                                const HttpResponseParser::Sink& on_body);

  // Makes the call that runs on another thread, or the next one, fail with kCancelled. Any thread.
  void Cancel();

  // Whether the last call had a connection.
  bool has_connected() const;

 private:
  Status Perform();
  Status Explain(int result) const;

  const std::string url_;
  const std::string name_;
  const Options options_;
  const CurlHandle multi_ = NewCurlMulti();  // It keeps the connection, and Cancel can wake it.
  const CurlHandle curl_ = NewCurl();
  std::atomic<bool> is_cancelled_{false};
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_CLIENT_H_
