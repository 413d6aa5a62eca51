// DnsWatch: the servers behind a DNS name, as the name changes.
//
//   dns+SCHEME://NAME:PORT[/PATH]  one server for each address of NAME
//   dnssrv+SCHEME://NAME[/PATH]    one for each SRV record of NAME, which has its host name and port
//
// The system's resolver is asked every two seconds. If it fails or finds no server, the last list
// stays. A name with IPv4 addresses is not used by its IPv6 addresses, which are the same machines.
// Thread: any. It has one of its own, because a question can take many seconds.
// Source: RFC 2782; priorities and weights are ignored.
#ifndef KVASIR_IO_DNS_WATCH_H_
#define KVASIR_IO_DNS_WATCH_H_

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace kvasir {

// `text` without the dns+ or dnssrv+ at its start; nullopt if it has neither.
std::optional<std::string_view> WithoutDnsPrefix(std::string_view text);

class DnsWatch {
 public:
  struct Options {
    // False: the host names of SRV records are replaced by their addresses, which also work while DNS
    // is down. True: a server keeps its URL when it moves, and the URL fits its certificate.
    bool keeps_host_names = true;
    std::function<void(const std::string& line)>
        log;  // When a problem begins and ends. Any thread.
  };
  using Urls = std::vector<std::string>;  // SCHEME://HOST:PORT[/PATH] without a login, sorted.

  // Waits up to two seconds for the first answer. Only a wrong URL is an error (kInvalidArgument).
  // REQUIRES: WithoutDnsPrefix(url) has a value.
  static StatusOr<std::unique_ptr<DnsWatch>> Open(std::string_view url, Options options);
  // Does not wait for a question that is under way.
  ~DnsWatch() { Stop(); }
  DnsWatch(const DnsWatch&) = delete;
  DnsWatch& operator=(const DnsWatch&) = delete;

  Urls urls() const;
  // Returns the list when it differs from `known`; nullopt at the deadline or after Stop.
  std::optional<Urls> WaitForChange(const Urls& known, TimeUs deadline) const;
  void Stop();

 private:
  struct Shared;
  explicit DnsWatch(std::shared_ptr<Shared> shared) : shared_(std::move(shared)) {}

  const std::shared_ptr<Shared> shared_;  // With the thread.
};

}  // namespace kvasir

#endif  // KVASIR_IO_DNS_WATCH_H_
