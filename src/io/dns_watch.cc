#include "io/dns_watch.h"

#include <arpa/nameser.h>
#include <netdb.h>
#include <netinet/in.h>
#include <resolv.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <chrono>
#include <set>
#include <thread>

#include "base/mutex.h"
#include "base/start_thread.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr std::string_view kAddressesPrefix = "dns+";
constexpr std::string_view kServicesPrefix = "dnssrv+";
constexpr TimeUs kDnsIntervalUs = 2'000'000;

using Servers = std::vector<ServerAddress>;

// Empty if the name has no address. An error means that DNS could not say.
StatusOr<Servers> LookUpAddresses(const ServerAddress& name) {
  addrinfo wanted = {};
  wanted.ai_socktype = SOCK_STREAM;
  addrinfo* list = nullptr;
  const int error = getaddrinfo(name.host.c_str(), nullptr, &wanted, &list);
  if (error == EAI_NONAME || error == EAI_NODATA) return Servers();
  if (error != 0) return MakeStatus(StatusCode::kUnavailable, gai_strerror(error));
  Servers ipv4;
  Servers ipv6;
  for (const addrinfo* each = list; each != nullptr; each = each->ai_next) {
    std::array<char, NI_MAXHOST> host{};
    if (getnameinfo(each->ai_addr, each->ai_addrlen, host.data(), host.size(), nullptr, 0,
                    NI_NUMERICHOST) == 0) {
      (each->ai_family == AF_INET ? ipv4 : ipv6).push_back({host.data(), name.port});
    }
  }
  freeaddrinfo(list);
  return ipv4.empty() ? ipv6 : ipv4;
}

// The server of an SRV record, whose data are a priority, a weight, a port and a host name.
std::optional<ServerAddress> ServerOfRecord(const ns_msg& message, const ns_rr& record) {
  constexpr int kPortAt = 4;
  constexpr int kHostAt = 6;
  if (record.type != ns_t_srv || record.rdlength <= kHostAt) return std::nullopt;
  std::array<char, NS_MAXDNAME> name{};
  if (dn_expand(ns_msg_base(message), ns_msg_end(message), record.rdata + kHostAt, name.data(),
                name.size()) < 0) {
    return std::nullopt;
  }
  ServerAddress server = {name.data(), static_cast<uint16_t>(ns_get16(record.rdata + kPortAt))};
  // The name becomes a part of a URL, which must be the same in all processes. DNS may change its case.
  for (char& c : server.host) {
    const auto byte = static_cast<unsigned char>(c);
    if (std::isalnum(byte) == 0 && c != '-' && c != '_' && c != '.') return std::nullopt;
    c = static_cast<char>(std::tolower(byte));
  }
  if (server.host.empty() || server.host == "." || server.port == 0) return std::nullopt;
  return server;
}

// As LookUpAddresses.
StatusOr<Servers> LookUpServices(const std::string& name) {
  struct __res_state resolver = {};
  if (res_ninit(&resolver) != 0) {
    return MakeStatus(StatusCode::kUnavailable, "/etc/resolv.conf cannot be used");
  }
  std::vector<unsigned char> reply(NS_MAXMSG);
  const int bytes =
      res_nsearch(&resolver, name.c_str(), ns_c_in, ns_t_srv, reply.data(), NS_MAXMSG);
  const int error = resolver.res_h_errno;
  res_nclose(&resolver);
  if (bytes < 0 && (error == HOST_NOT_FOUND || error == NO_DATA)) return Servers();
  ns_msg message = {};
  if (bytes < 0 || ns_initparse(reply.data(), std::min(bytes, NS_MAXMSG), &message) != 0) {
    return MakeStatus(StatusCode::kUnavailable, "no name server gives an answer");
  }
  Servers servers;
  for (int i = 0; i < ns_msg_count(message, ns_s_an); ++i) {
    ns_rr record = {};
    if (ns_parserr(&message, ns_s_an, i, &record) != 0) continue;
    if (const auto server = ServerOfRecord(message, record)) servers.push_back(*server);
  }
  return servers;
}

}  // namespace

struct DnsWatch::Shared {
  StatusOr<Servers> LookUp() const {
    if (!of_services) return LookUpAddresses(url.server());
    KV_ASSIGN_OR_RETURN(const Servers hosts, LookUpServices(url.server().host));
    if (options.keeps_host_names) return hosts;
    Servers servers;
    for (const ServerAddress& host : hosts) {
      KV_ASSIGN_OR_RETURN(const Servers addresses, LookUpAddresses(host));
      if (addresses.empty()) continue;
      servers.push_back(*std::min_element(addresses.begin(), addresses.end()));
    }
    return servers;
  }

  void Take(const StatusOr<Servers>& servers) KV_REQUIRES(mutex) {
    has_answer = true;
    const bool is_good = servers.ok() && !servers->empty();
    if (is_good) {
      std::set<std::string> found;
      for (const ServerAddress& server : *servers) {
        found.insert(
            fmt::format("{}://{}{}", url.scheme, server.Text(), url.path == "/" ? "" : url.path));
      }
      urls.assign(found.begin(), found.end());
    }
    if (is_good == std::exchange(was_good, is_good)) return;
    const std::string& name = url.server().host;
    if (is_good) return options.log(fmt::format("DNS names servers for {}", name));
    options.log(fmt::format("DNS names no server for {} ({}); {}", name,
                            servers.ok() ? "it has no such record" : MessageOf(servers.status()),
                            urls.empty() ? "it is asked again" : "the last list stays"));
  }

  void Run() {
    while (true) {
      const StatusOr<Servers> servers = LookUp();
      const TimeUs next = SteadyClock().Now() + kDnsIntervalUs;
      MutexLock lock(mutex);
      if (stopped) return;
      Take(servers);
      changed.NotifyAll();
      while (!stopped && Wait(next)) continue;
      if (stopped) return;
    }
  }

  // False if the deadline has passed.
  bool Wait(TimeUs deadline) KV_REQUIRES(mutex) {
    const TimeUs left_us = deadline - SteadyClock().Now();
    if (left_us <= 0) return false;
    const std::chrono::microseconds pause(std::min(left_us, kDnsIntervalUs));
    (void)changed.WaitUntil(mutex, std::chrono::steady_clock::now() + pause);
    return true;
  }

  Url url;
  bool of_services = false;
  Options options;

  Mutex mutex;
  CondVar changed;
  Urls urls KV_GUARDED_BY(mutex);
  bool has_answer KV_GUARDED_BY(mutex) = false;
  bool was_good KV_GUARDED_BY(mutex) = true;
  bool stopped KV_GUARDED_BY(mutex) = false;
};

std::optional<std::string_view> WithoutDnsPrefix(std::string_view text) {
  for (const std::string_view prefix : {kAddressesPrefix, kServicesPrefix}) {
    if (SchemeOf(text).starts_with(prefix)) return text.substr(prefix.size());
  }
  return std::nullopt;
}

StatusOr<std::unique_ptr<DnsWatch>> DnsWatch::Open(std::string_view url, Options options) {
  const auto shared = std::make_shared<Shared>();
  shared->of_services = url.starts_with(kServicesPrefix);
  shared->options = std::move(options);
  const std::string_view plain = WithoutDnsPrefix(url).value_or("");
  if (SchemeOf(plain).empty()) return InvalidArgument("a scheme must follow dns+ or dnssrv+");
  KV_ASSIGN_OR_RETURN(shared->url, ParseServiceUrl(plain, /*default_port=*/0));
  if (shared->url.servers.size() > 1) {
    return InvalidArgument("{}: give one DNS name for all servers", WithoutLogin(url));
  }
  if (shared->of_services != (shared->url.server().port == 0)) {
    return InvalidArgument("{}: {}", WithoutLogin(url),
                           shared->of_services ? "remove the port, because SRV records have one"
                                               : "add the port of the servers, as in NAME:PORT");
  }
  {
    const NoSignals no_signals;
    std::thread([shared] { shared->Run(); }).detach();
  }
  const TimeUs deadline = SteadyClock().Now() + kDnsIntervalUs;
  MutexLock lock(shared->mutex);
  while (!shared->has_answer && shared->Wait(deadline)) continue;
  return std::unique_ptr<DnsWatch>(new DnsWatch(shared));
}

DnsWatch::Urls DnsWatch::urls() const {
  MutexLock lock(shared_->mutex);
  return shared_->urls;
}

std::optional<DnsWatch::Urls> DnsWatch::WaitForChange(const Urls& known, TimeUs deadline) const {
  MutexLock lock(shared_->mutex);
  while (!shared_->stopped) {
    if (shared_->urls != known) return shared_->urls;
    if (!shared_->Wait(deadline)) break;
  }
  return std::nullopt;
}

void DnsWatch::Stop() {
  MutexLock lock(shared_->mutex);
  shared_->stopped = true;
  shared_->changed.NotifyAll();
}

}  // namespace kvasir
