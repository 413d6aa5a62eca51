// MediaFetcher: downloads small files that clients name by URL, from allowed hosts only.
//
// It follows redirects itself, so each address is checked before a connection is made. It sends no
// credentials or cookies, and caches nothing. One thread runs all transfers side by side.
// Thread: any.
#ifndef KVASIR_IO_MEDIA_FETCHER_H_
#define KVASIR_IO_MEDIA_FETCHER_H_

#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "base/mailbox.h"
#include "base/status.h"
#include "io/curl_handle.h"
#include "io/url.h"

namespace kvasir {

class MediaFetcher {
 public:
  static constexpr size_t kMaxFileBytes = size_t{32} << 20;
  // An error's message never has the URL, which may be a secret.
  using Done = std::function<void(StatusOr<std::string> file)>;

  // Reads HOST[:PORT] entries with commas between them. Port 0 in the result stands for all.
  static StatusOr<std::vector<ServerAddress>> ParseHosts(std::string_view list);

  explicit MediaFetcher(std::vector<ServerAddress> hosts);
  ~MediaFetcher();

  // The parsed URL, if it is of HTTP or HTTPS, has no login, and names an allowed host.
  StatusOr<Url> Check(std::string_view url) const;
  // Never blocks. Calls `done` once, on any thread. `timeout` includes all redirects.
  void Fetch(std::string url, std::chrono::milliseconds timeout, Done done);
  // Makes all running and later transfers fail.
  void Stop();

 private:
  struct Transfer;

  void Run();
  Status Begin(Transfer* transfer);
  // Takes libcurl's result. False: the transfer goes on with another request.
  StatusOr<bool> Conclude(Transfer* transfer, int result);

  const std::vector<ServerAddress> hosts_;
  const CurlHandle multi_ = NewCurlMulti();
  Mailbox<std::unique_ptr<Transfer>> new_transfers_;
  size_t buffered_bytes_ = 0;  // In all transfers. Only for thread_.
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_MEDIA_FETCHER_H_
