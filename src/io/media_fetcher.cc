#include "io/media_fetcher.h"

#include <curl/curl.h>

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "base/strings.h"

namespace kvasir {
namespace {

constexpr size_t kMaxNewTransfers = 1024;
constexpr size_t kMaxBufferedMediaBytes = 8 * MediaFetcher::kMaxFileBytes;
constexpr int kMaxMediaRedirects = 5;

Status TooManyFetches() {
  return ResourceExhausted("the server is fetching too many files at once");
}

}  // namespace

struct MediaFetcher::Transfer {
  std::string url;
  std::chrono::steady_clock::time_point deadline;
  Done done;
  size_t* buffered_bytes = nullptr;
  CurlHandle curl = NewCurl();
  std::string file;
  Status refusal;  // Why OnBytes has ended it.
  int redirect_count = 0;
  bool tls = false;
  bool decodes = true;

  static size_t OnBytes(char* bytes, size_t /*one*/, size_t count, void* transfer) {
    Transfer& self = *static_cast<Transfer*>(transfer);
    if (*self.buffered_bytes + count > kMaxBufferedMediaBytes) self.refusal = TooManyFetches();
    if (self.file.size() + count > kMaxFileBytes) {
      self.refusal = InvalidArgument("it is larger than {} MiB", kMaxFileBytes >> 20);
    }
    if (!self.refusal.ok()) return 0;
    *self.buffered_bytes += count;
    self.file.append(bytes, count);
    return count;
  }
};

StatusOr<std::vector<ServerAddress>> MediaFetcher::ParseHosts(std::string_view list) {
  std::vector<ServerAddress> hosts;
  for (size_t begin = 0; begin <= list.size();) {
    const std::string_view entry = list.substr(begin, list.find(',', begin) - begin);
    begin += entry.size() + 1;
    std::optional<ServerAddress> host = ParseServerAddress(entry, 1);
    // ".example.org" is a wildcard in no_proxy, but would match nothing here.
    if (!host.has_value() || entry.starts_with('.') ||
        entry.find_first_of("/*@ \"';?#") != std::string_view::npos) {
      return InvalidArgument(
          "'{}' is no host; give HOST or HOST:PORT, without a scheme, path, quotes or wildcard",
          entry);
    }
    if (entry.ends_with(']') || entry.find(':') == std::string_view::npos) host->port = 0;
    hosts.push_back(*std::move(host));
  }
  return hosts;
}

MediaFetcher::MediaFetcher(std::vector<ServerAddress> hosts)
    : hosts_(std::move(hosts)), new_transfers_(kMaxNewTransfers), thread_([this] { Run(); }) {}

void MediaFetcher::Stop() {
  new_transfers_.Close();
  curl_multi_wakeup(multi_.get());
}

MediaFetcher::~MediaFetcher() {
  Stop();
  thread_.join();
}

StatusOr<Url> MediaFetcher::Check(std::string_view url) const {
  const std::string scheme = LowerCase(SchemeOf(url));
  StatusOr<Url> parsed = ParseHttpUrl(url);
  if (!parsed.ok() || (scheme != "http" && scheme != "https")) {
    return InvalidArgument("its address is not an HTTP or HTTPS URL without a login");
  }
  const ServerAddress& server = parsed->server();
  for (const ServerAddress& allowed : hosts_) {
    if (EqualsIgnoreCase(allowed.host, server.host) &&
        (allowed.port == 0 || allowed.port == server.port)) {
      return parsed;
    }
  }
  return InvalidArgument("its host is not in --allowed-media-domains");
}

void MediaFetcher::Fetch(std::string url, std::chrono::milliseconds timeout, Done done) {
  auto transfer = std::make_unique<Transfer>();
  transfer->url = std::move(url);
  transfer->deadline = std::chrono::steady_clock::now() + timeout;
  transfer->done = std::move(done);
  transfer->buffered_bytes = &buffered_bytes_;
  const Done& refused = transfer->done;  // A failed Push leaves the transfer here.
  if (!new_transfers_.Push(std::move(transfer))) return refused(TooManyFetches());
  curl_multi_wakeup(multi_.get());
}

Status MediaFetcher::Begin(Transfer* transfer) {
  KV_ASSIGN_OR_RETURN(const Url url, Check(transfer->url));
  if (std::exchange(transfer->tls, url.tls) && !url.tls) return InvalidArgument("it leaves HTTPS");
  const auto left = std::chrono::ceil<std::chrono::milliseconds>(transfer->deadline -
                                                                 std::chrono::steady_clock::now());
  std::string().swap(transfer->file);
  CURL* const curl = transfer->curl.get();
  bool ok = true;
  const auto set = [&](CURLoption option, auto value) {
    ok = ok && curl_easy_setopt(curl, option, value) == CURLE_OK;
  };
  set(CURLOPT_URL, url.text.c_str());
  set(CURLOPT_NOSIGNAL, 1L);
  set(CURLOPT_TIMEOUT_MS, std::max<long>(left.count(), 1));
  set(CURLOPT_MAXFILESIZE, static_cast<long>(kMaxFileBytes));
  // OnBytes gets the decoded bytes, so the limits hold for them too.
  set(CURLOPT_ACCEPT_ENCODING, transfer->decodes ? "gzip" : nullptr);
  set(CURLOPT_WRITEFUNCTION, &Transfer::OnBytes);
  set(CURLOPT_WRITEDATA, transfer);
  return ok && curl_multi_add_handle(multi_.get(), curl) == CURLM_OK
             ? OkStatus()
             : InvalidArgument("libcurl refuses its address");
}

StatusOr<bool> MediaFetcher::Conclude(Transfer* transfer, int result) {
  CURL* const curl = transfer->curl.get();
  curl_multi_remove_handle(multi_.get(), curl);
  buffered_bytes_ -= transfer->file.size();
  KV_RETURN_IF_ERROR(transfer->refusal);
  // Object stores repeat whatever the uploader called the encoding, such as "utf-8" for a plain file.
  if (result == CURLE_BAD_CONTENT_ENCODING && std::exchange(transfer->decodes, false)) {
    KV_RETURN_IF_ERROR(Begin(transfer));
    return false;
  }
  if (result != CURLE_OK)
    return InvalidArgument("{}", curl_easy_strerror(static_cast<CURLcode>(result)));
  long status = 0;
  const char* next = nullptr;
  curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
  curl_easy_getinfo(curl, CURLINFO_REDIRECT_URL, &next);
  if (status == 200) return true;
  if (next == nullptr) return InvalidArgument("its host answers with status {}", status);
  if (++transfer->redirect_count > kMaxMediaRedirects)
    return InvalidArgument("it has more than {} redirects", kMaxMediaRedirects);
  transfer->url = next;
  KV_RETURN_IF_ERROR(WithPrefix(Begin(transfer), "after a redirect"));
  return false;
}

void MediaFetcher::Run() {
  constexpr int kIdleMs = 60'000;
  std::map<CURL*, std::unique_ptr<Transfer>> running;
  while (!new_transfers_.closed()) {
    std::vector<std::unique_ptr<Transfer>> arrived;
    new_transfers_.Drain(&arrived);
    for (std::unique_ptr<Transfer>& transfer : std::exchange(arrived, {})) {
      CURL* const curl = transfer->curl.get();
      if (const Status begun = Begin(transfer.get()); begun.ok()) {
        running[curl] = std::move(transfer);
      } else {
        transfer->done(begun);
      }
    }
    int count = 0;
    curl_multi_perform(multi_.get(), &count);
    while (const CURLMsg* const message = curl_multi_info_read(multi_.get(), &count)) {
      const auto found = running.find(message->easy_handle);
      Transfer& transfer = *found->second;
      const StatusOr<bool> ended = Conclude(&transfer, message->data.result);
      if (ended.ok() && !*ended) continue;
      ended.ok() ? transfer.done(std::move(transfer.file)) : transfer.done(ended.status());
      running.erase(found);
    }
    curl_multi_poll(multi_.get(), nullptr, 0, kIdleMs, nullptr);
  }
  std::vector<std::unique_ptr<Transfer>> unfinished;
  new_transfers_.Drain(&unfinished);
  for (auto& [curl, transfer] : running) {
    curl_multi_remove_handle(multi_.get(), curl);
    unfinished.push_back(std::move(transfer));
  }
  for (const auto& transfer : unfinished)
    transfer->done(MakeStatus(StatusCode::kCancelled, "it was stopped"));
}

}  // namespace kvasir
