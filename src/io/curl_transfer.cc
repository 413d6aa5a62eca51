#include "io/curl_transfer.h"

#include <curl/curl.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <thread>
#include <utility>

#include "base/check.h"
#include "base/counted.h"
#include "io/log.h"

namespace kvasir {
namespace {

using std::chrono::milliseconds;
using std::chrono::steady_clock;

constexpr long kMaxRedirects = 10;
constexpr milliseconds kPoll{100};
// How long to listen for surplus bytes if the server keeps the connection open.
constexpr milliseconds kLinger{200};

}  // namespace

StatusOr<std::string> CurlTransfer::AimAtUrl() {
  if (!LooksLikeUrl(options_.url)) {
    return InvalidArgument("{}: want OWNER/REPO, or a URL: http://, https:// or hf:OWNER/REPO/FILE",
                           options_.url);
  }
  KV_ASSIGN_OR_RETURN(url_, ParseHttpUrl(options_.url));
  std::string origin = url_.text;
  if (options_.url.starts_with("hf:")) {
    KV_RETURN_IF_ERROR(AimAtHub(url_.path));
  } else {
    SetUpCurl();
  }
  return origin;
}

Status CurlTransfer::AimAtHub(const std::string& path) {
  KV_ASSIGN_OR_RETURN(url_, options_.hub.UrlOf(path));
  to_hub_ = true;
  SetUpCurl();
  return OkStatus();
}

void CurlTransfer::SetUpCurl() {
  CURL* const curl = curl_.get();
  const auto set = [curl](CURLoption option, auto value) {
    KV_CHECK_EQ(curl_easy_setopt(curl, option, value), CURLE_OK);
  };
  set(CURLOPT_URL, url_.text.c_str());
  static_assert(sizeof(curl_error_) >= CURL_ERROR_SIZE);
  set(CURLOPT_ERRORBUFFER, curl_error_.data());
  set(CURLOPT_HTTP_VERSION, long{CURL_HTTP_VERSION_1_1});
  set(CURLOPT_FORBID_REUSE, 1L);
#if CURL_AT_LEAST_VERSION(7, 87, 0)
  set(CURLOPT_QUICK_EXIT, 1L);  // Otherwise Ctrl-C would wait for a name server that is silent.
#endif
  set(CURLOPT_FOLLOWLOCATION, 1L);
  set(CURLOPT_MAXREDIRS, kMaxRedirects);
  // An address that begins with https never leads to plain http.
  set(CURLOPT_REDIR_PROTOCOLS_STR, url_.tls ? "https" : "http,https");
  set(CURLOPT_CONNECTTIMEOUT_MS,
      static_cast<long>(std::min(milliseconds(15'000), options_.idle_timeout).count()));
  to_hub_ = to_hub_ || (url_.tls && ("." + url_.server().host).ends_with(".huggingface.co"));
  if (to_hub_ && !options_.hub.token.empty()) {
    // libcurl does not send it on to other hosts.
    set(CURLOPT_HTTPAUTH, CURLAUTH_BEARER);
    set(CURLOPT_XOAUTH2_BEARER, options_.hub.token.c_str());
  }
  // libcurl stops reading where Content-Length says. The end of a file is ours to find, so that a
  // server which sends more than it announced is noticed.
  constexpr auto on_header = [](char* line, size_t size, size_t count, void* handle) {
    if (std::string_view(line, size * count).starts_with("HTTP/")) {
      long code = 0;
      curl_easy_getinfo(handle, CURLINFO_RESPONSE_CODE, &code);
      curl_easy_setopt(handle, CURLOPT_IGNORE_CONTENT_LENGTH, code / 100 == 2 ? 1L : 0L);
    }
    return size * count;
  };
  constexpr auto on_body = [](char* bytes, size_t size, size_t count, void* self) {
    return static_cast<CurlTransfer*>(self)->OnBody({bytes, size * count});
  };
  constexpr auto on_progress = [](void* self, curl_off_t, curl_off_t, curl_off_t, curl_off_t) {
    return static_cast<CurlTransfer*>(self)->OnProgress();
  };
  set(CURLOPT_HEADERDATA, static_cast<void*>(curl));
  set(CURLOPT_HEADERFUNCTION, +on_header);
  set(CURLOPT_WRITEDATA, static_cast<void*>(this));
  set(CURLOPT_WRITEFUNCTION, +on_body);
  set(CURLOPT_XFERINFODATA, static_cast<void*>(this));
  set(CURLOPT_XFERINFOFUNCTION, +on_progress);
  set(CURLOPT_NOPROGRESS, 0L);
}

Status CurlTransfer::AskUntilDone() {
  if (to_hub_ && options_.hub.offline) {
    return NotFound("{}: is not on this machine, and HF_HUB_OFFLINE forbids downloads",
                    url_.WithoutQuery());
  }
  FetchPatience patience(options_.retries);
  while (true) {
    retry_after_ = std::chrono::seconds(0);
    const Status status = Attempt();
    if (status.code() != StatusCode::kUnavailable &&
        status.code() != StatusCode::kDeadlineExceeded) {
      return status;
    }
    const std::optional<milliseconds> pause = patience.PauseAfter(NoteFailure(), retry_after_);
    if (!pause) return GiveUp(status, patience.failure_count());
    const std::string note = fmt::format("{}; trying again in {:.1f} s", MessageOf(status),
                                         std::chrono::duration<double>(*pause).count());
    if (options_.logs_waits && retry_after_.count() > 0) {
      LogLine(note);
    } else {
      Report(note);
    }
    KV_RETURN_IF_ERROR(Sleep(*pause));
  }
}

FetchPatience::Failure CurlTransfer::NoteFailure() {
  using enum FetchPatience::Failure;
  return options_.has_begun->load() ? kOutage : kWithoutProgress;
}

Status CurlTransfer::GiveUp(const Status& failure, int failure_count) const {
  std::string message(MessageOf(failure));
  if (retry_after_.count() > 0)
    message += fmt::format("; the server asks to wait for {} s", retry_after_.count());
  if (retry_after_ > FetchPatience::kMaxAskedPause) return ResourceExhausted("{}", message);
  if (failure_count == 0) return MakeStatus(failure.code(), message);
  return MakeStatus(failure.code(), "{}; given up after {} without progress", message,
                    Counted(static_cast<uint64_t>(failure_count), "attempt"));
}

Status CurlTransfer::Sleep(milliseconds time) const {
  for (; time.count() > 0; time -= kPoll) {
    if (!Report()) return Stopped();
    std::this_thread::sleep_for(std::min(time, kPoll));
  }
  return OkStatus();
}

StatusOr<bool> CurlTransfer::Ask(const std::string& range, const std::string& if_range) {
  const std::unique_ptr<curl_slist, void (*)(curl_slist*)> headers(
      curl_slist_append(nullptr, "Connection: close"), curl_slist_free_all);
  if (!if_range.empty()) curl_slist_append(headers.get(), ("If-Range: " + if_range).c_str());
  curl_easy_setopt(curl_.get(), CURLOPT_HTTPHEADER, headers.get());
  curl_easy_setopt(curl_.get(), CURLOPT_RANGE, range.empty() ? nullptr : range.c_str());
  const StatusOr<bool> result = Perform();
  if (http_status() != 401 || !to_hub_ || options_.hub.token.empty()) return result;
  // The hub refuses a token that has expired even for files that need none.
  curl_easy_setopt(curl_.get(), CURLOPT_XOAUTH2_BEARER, nullptr);
  const StatusOr<bool> without = Perform();
  return http_status() == 401 ? result : without;
}

StatusOr<bool> CurlTransfer::Perform() {
  status_ = OkStatus();
  head_seen_ = false;
  last_byte_ = steady_clock::now();
  curl_error_[0] = '\0';
  curl_code_ = curl_easy_perform(curl_.get());
  if (curl_code_ == CURLE_OK) OnBody({});  // The headers of an answer without a body count as well.
  if (!status_.ok()) return status_;
  return curl_code_ == CURLE_OK || (head_seen_ && has_enough());
}

size_t CurlTransfer::OnBody(std::string_view bytes) {
  last_byte_ = steady_clock::now();
  if (!std::exchange(head_seen_, true)) status_ = CheckHead();
  if (status_.ok() && !has_enough()) status_ = Take(bytes);
  return status_.ok() && !has_enough() ? bytes.size() : CURL_WRITEFUNC_ERROR;
}

// Called at least once a second. Nonzero ends the request.
int CurlTransfer::OnProgress() {
  const steady_clock::duration silence = steady_clock::now() - last_byte_;
  if (!Report()) {
    status_ = Stopped();
  } else if (has_announced_bytes()) {
    return silence > kLinger ? 1 : 0;
  } else if (silence > options_.idle_timeout) {
    status_ = MakeStatus(StatusCode::kDeadlineExceeded, "{}: no progress for {} ms", Here(),
                         options_.idle_timeout.count());
  }
  return status_.ok() ? 0 : 1;
}

Status CurlTransfer::Refusal() {
  const long code = http_status();
  const std::string what = fmt::format("{}: HTTP {}", Here(), code);
  if (code == 408 || code == 429 || code >= 500) {
    curl_off_t seconds = 0;
    curl_easy_getinfo(curl_.get(), CURLINFO_RETRY_AFTER, &seconds);
    std::string advice;
    if (code == 429 && to_hub_) {
      seconds = std::max<curl_off_t>(seconds, SecondsOfRateLimit(Header("RateLimit")));
      advice = options_.hub.token.empty() ? "; the hub's rate limit is higher with HF_TOKEN"
                                          : "; the hub's rate limit is reached";
    }
    retry_after_ = std::chrono::seconds(seconds);
    return MakeStatus(StatusCode::kUnavailable, what + advice);
  }
  if (to_hub_) {
    const Status status =
        options_.hub.Refusal(code, Header("X-Error-Code"), Header("X-Error-Message"));
    if (!status.ok()) return WithPrefix(status, what);
  }
  if (code == 401 || code == 403) {
    return MakeStatus(StatusCode::kPermissionDenied,
                      "{}: access denied; restricted models on Hugging Face need HF_TOKEN", what);
  }
  if (code == 404 || code == 410) return NotFound("{}: there is no such file", what);
  if (code / 100 == 3) return InvalidArgument("{}: a redirect without a Location", what);
  return InvalidArgument("{}: not an answer to a download", what);
}

// What libcurl's error means, and whether trying again can help.
Status CurlTransfer::CutOff() const {
  const auto code = static_cast<CURLcode>(curl_code_);
  const std::string reason = curl_error_[0] != '\0' ? curl_error_.data() : curl_easy_strerror(code);
  switch (code) {
    case CURLE_OK:
    case CURLE_PARTIAL_FILE:
      return MakeStatus(StatusCode::kUnavailable, "{}: the connection was closed amid the response",
                        Here());
    case CURLE_COULDNT_CONNECT: {
      long error = 0;
      curl_easy_getinfo(curl_.get(), CURLINFO_OS_ERRNO, &error);
      return MakeStatus(StatusCode::kUnavailable, "{}: {}", reason,
                        std::strerror(static_cast<int>(error)));
    }
    case CURLE_PEER_FAILED_VERIFICATION:
      return MakeStatus(StatusCode::kPermissionDenied, "{}: its certificate is not trusted: {}",
                        Here(), reason);
    case CURLE_SSL_CONNECT_ERROR:
      return MakeStatus(StatusCode::kUnavailable, "{}: no TLS connection: {}", Here(), reason);
    case CURLE_TOO_MANY_REDIRECTS:
      return InvalidArgument("{}: more than {} redirects, perhaps in a loop", url_.WithoutQuery(),
                             kMaxRedirects);
    case CURLE_UNSUPPORTED_PROTOCOL:
      return InvalidArgument("{}: {}", url_.WithoutQuery(),
                             url_.tls ? "redirects from https to http, which is refused"
                                      : "redirects elsewhere, but only http and https are allowed");
    case CURLE_SSL_CACERT_BADFILE:  // SSL_CERT_FILE.
    case CURLE_URL_MALFORMAT:
      return InvalidArgument("{}: {}", url_.WithoutQuery(), reason);
    default:
      return MakeStatus(StatusCode::kUnavailable, "{}: {}", Here(), reason);
  }
}

long CurlTransfer::http_status() const {
  long code = 0;
  curl_easy_getinfo(curl_.get(), CURLINFO_RESPONSE_CODE, &code);
  return code;
}

std::string CurlTransfer::Header(const char* name) const {
  curl_header* header = nullptr;
  const CURLHcode code = curl_easy_header(curl_.get(), name, 0, CURLH_HEADER, -1, &header);
  return code == CURLHE_OK ? header->value : "";
}

std::string CurlTransfer::Here() const {
  const char* url = nullptr;
  curl_easy_getinfo(curl_.get(), CURLINFO_EFFECTIVE_URL, &url);
  const std::string text = url == nullptr ? url_.text : url;
  return text.substr(0, text.find('?'));
}

}  // namespace kvasir
