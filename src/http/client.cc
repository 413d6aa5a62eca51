#include "http/client.h"

#include <curl/curl.h>

#include <algorithm>
#include <cstring>

#include "base/check.h"
#include "io/url.h"

namespace kvasir {

HttpClient::HttpClient(const std::string& host, uint16_t port, Options options)
    : url_(fmt::format("http://{}:{}", Bracketed(host), port)),
      name_(fmt::format("{} port {}", host, port)),
      options_(options) {}

StatusOr<HttpResponse> HttpClient::Stream(const HttpClientRequest& request,
                                          const HttpResponseParser::Sink& on_body) {
  CURL* const curl = curl_.get();
  const auto set = [curl](CURLoption option, auto value) { curl_easy_setopt(curl, option, value); };
  set(CURLOPT_URL, (url_ + request.target).c_str());
  set(CURLOPT_HTTP_VERSION, long{CURL_HTTP_VERSION_1_1});
  set(CURLOPT_NOSIGNAL, 1L);
  set(CURLOPT_CONNECTTIMEOUT_MS, static_cast<long>(options_.connect_timeout.count()));
  if (!options_.uses_proxy) set(CURLOPT_PROXY, "");
  set(CURLOPT_POSTFIELDS, request.body.data());
  set(CURLOPT_POSTFIELDSIZE_LARGE, static_cast<curl_off_t>(request.body.size()));
  if (!request.has_body()) set(CURLOPT_HTTPGET, 1L);
  set(CURLOPT_NOBODY, request.method == "HEAD" ? 1L : 0L);
  set(CURLOPT_CUSTOMREQUEST, request.method.c_str());
  // A name without a value removes a header that libcurl would add.
  curl_slist* headers = curl_slist_append(curl_slist_append(nullptr, "Expect:"), "Content-Type:");
  for (const auto& [name, value] : request.headers) {
    KV_CHECK(value.find_first_of("\r\n") == std::string::npos);
    headers = curl_slist_append(headers, (name + (value.empty() ? ";" : ": " + value)).c_str());
  }
  set(CURLOPT_HTTPHEADER, headers);

  HttpResponse response;
  long status = 0;
  bool has_enough = false;
  auto take = [&](std::string_view bytes) {
    curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
    if (!on_body || status / 100 != 2)
      return response.body.append(bytes).size() <= options_.max_body_bytes;
    has_enough = !on_body(bytes);
    return !has_enough;
  };
  constexpr auto kWrite = [](char* bytes, size_t, size_t count, void* to) -> size_t {
    return (*static_cast<decltype(take)*>(to))({bytes, count}) ? count : 0;
  };
  set(CURLOPT_WRITEFUNCTION, +kWrite);
  set(CURLOPT_WRITEDATA, static_cast<void*>(&take));

  curl_multi_add_handle(multi_.get(), curl);
  const Status ending = Perform();
  // This closes the connection of an unfinished call.
  curl_multi_remove_handle(multi_.get(), curl);
  curl_slist_free_all(headers);
  if (!ending.ok() && !has_enough) return WithPrefix(ending, name_);
  curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
  response.status = static_cast<int>(status);
  for (curl_header* one = nullptr; (one = curl_easy_nextheader(curl, CURLH_HEADER, -1, one));)
    response.headers.Add(one->name, one->value);
  return response;
}

Status HttpClient::Perform() {
  const int64_t idle_ms = options_.idle_timeout.count();
  for (TimeUs active_at = SteadyClock().Now(); !is_cancelled_.exchange(false);) {
    int count = 0;
    curl_multi_perform(multi_.get(), &count);
    if (const CURLMsg* done = curl_multi_info_read(multi_.get(), &count))
      return Explain(done->data.result);
    const int64_t left_ms = idle_ms - (SteadyClock().Now() - active_at) / 1000;
    curl_multi_poll(multi_.get(), nullptr, 0,
                    static_cast<int>(std::clamp<int64_t>(left_ms, 0, 60'000)), &count);
    if (count > 0) active_at = SteadyClock().Now();
    if (count == 0 && left_ms <= 0)
      return MakeStatus(StatusCode::kDeadlineExceeded, "no progress for {} ms", idle_ms);
  }
  return MakeStatus(StatusCode::kCancelled, "cancelled");
}

Status HttpClient::Explain(int result) const {
  const char* const reason = curl_easy_strerror(static_cast<CURLcode>(result));
  long error = 0;
  switch (result) {
    case CURLE_OK:
      return OkStatus();
    case CURLE_COULDNT_CONNECT:
      curl_easy_getinfo(curl_.get(), CURLINFO_OS_ERRNO, &error);
      return MakeStatus(StatusCode::kUnavailable, "cannot connect: {}",
                        error != 0 ? std::strerror(static_cast<int>(error)) : reason);
    case CURLE_PARTIAL_FILE:
      return MakeStatus(StatusCode::kUnavailable, "the connection was closed amid the response");
    case CURLE_PEER_FAILED_VERIFICATION:
      return MakeStatus(StatusCode::kPermissionDenied, reason);
    case CURLE_WRITE_ERROR:
      return InvalidArgument("the response has more than {} bytes", options_.max_body_bytes);
    case CURLE_UNSUPPORTED_PROTOCOL:
    case CURLE_WEIRD_SERVER_REPLY:
      return InvalidArgument("the response is not HTTP");
    default:
      return MakeStatus(StatusCode::kUnavailable, reason);
  }
}

bool HttpClient::has_connected() const {
  long sent_bytes = 0;
  curl_easy_getinfo(curl_.get(), CURLINFO_REQUEST_SIZE, &sent_bytes);
  return sent_bytes > 0;
}

void HttpClient::Cancel() {
  is_cancelled_.store(true);
  curl_multi_wakeup(multi_.get());
}

}  // namespace kvasir
