#include "store/node/node_server.h"

#include <arpa/inet.h>
#include <netdb.h>
#include <netinet/in.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <ctime>
#include <utility>

#include "base/check.h"
#include "io/socket_address.h"

namespace kvasir {
namespace {

constexpr ptrdiff_t kMaxGuests = 256;  // Connections that have not logged in.
constexpr int kAcceptsAtOnce = 16;
constexpr TimeUs kAcceptPause = 100'000;  // While the process has no descriptor left.
constexpr TimeUs kServerTurn = 1'000'000;
constexpr TimeUs kDiskTurn = 200;
constexpr int kLocalSendBytes = 200'000;  // Linux doubles it.

// Listens on the host's first IPv4 address, or else its first address: "localhost" has both kinds.
StatusOr<std::unique_ptr<Descriptor>> ListenAt(const ServerAddress& address) {
  StatusOr<std::vector<SocketAddress>> found = ResolveHost(address);
  if (!found.ok()) {
    return InvalidArgument("{}: {}; check the host name", address.host, MessageOf(found.status()));
  }
  std::stable_partition(found->begin(), found->end(), [](const SocketAddress& each) {
    return each.storage.ss_family == AF_INET;
  });
  const SocketAddress& own = found->front();
  auto listener = std::make_unique<Descriptor>(
      socket(own.storage.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  // "::" stands for all addresses, also those of IPv4, and also if the kernel has no others.
  if (listener->get() < 0 && errno == EAFNOSUPPORT && address.host == "::") {
    return ListenAt({"0.0.0.0", address.port});
  }
  const int on = 1, off = 0;
  if (own.storage.ss_family == AF_INET6) {
    setsockopt(listener->get(), IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof(off));
  }
  // Without SO_REUSEADDR, a node that was stopped cannot use its port again for a minute.
  if (listener->get() < 0 ||
      setsockopt(listener->get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) != 0 ||
      bind(listener->get(), own.any(), own.bytes) != 0 || listen(listener->get(), SOMAXCONN) != 0) {
    return InvalidArgument("{}: {}", address.Text(), std::strerror(errno));
  }
  return listener;
}

// A client on this machine has no delay that a large send buffer would have to bridge. With a small
// one, the bytes are still in the processor's cache when the client reads them.
void FitSendBuffer(int socket) {
  std::array<std::array<char, NI_MAXHOST>, 2> hosts{};
  for (size_t end = 0; end < hosts.size(); ++end) {
    SocketAddress address;
    address.bytes = sizeof(address.storage);
    if ((end == 0 ? getsockname : getpeername)(socket, address.any(), &address.bytes) != 0 ||
        getnameinfo(address.any(), address.bytes, hosts[end].data(), NI_MAXHOST, nullptr, 0,
                    NI_NUMERICHOST) != 0) {
      return;
    }
  }
  if (hosts[0] != hosts[1]) return;
  setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &kLocalSendBytes, sizeof(kLocalSendBytes));
}

}  // namespace

StatusOr<std::unique_ptr<NodeServer>> NodeServer::Open(const Options& options,
                                                       std::unique_ptr<DiskStore> disk) {
  StatusOr<BlockMemory> memory = BlockMemory::Create(options.memory_bytes);
  if (!memory.ok()) return WithPrefix(memory.status(), "--memory");
  StatusOr<std::unique_ptr<Descriptor>> listener = ListenAt(options.listen);
  if (!listener.ok()) return WithPrefix(listener.status(), "--listen");
  return std::unique_ptr<NodeServer>(
      new NodeServer(options, *std::move(listener), *std::move(memory), std::move(disk)));
}

NodeServer::NodeServer(const Options& options, std::unique_ptr<Descriptor> listener,
                       BlockMemory memory, std::unique_ptr<DiskStore> disk)
    : door_(options.door),
      wake_(eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)),
      listener_(std::move(listener)),
      blocks_(NodeTable(std::move(memory), options.evict_by_uses), std::move(disk),
              options.in_cluster),
      records_(options.records, {options.in_cluster, options.log}, wake_.get()) {
  KV_CHECK(wake_.get() >= 0);
  SocketAddress own;
  own.bytes = sizeof(own.storage);
  KV_CHECK(getsockname(listener_->get(), own.any(), &own.bytes) == 0);
  if (own.storage.ss_family == AF_INET) {
    sockaddr_in four = {};
    std::memcpy(&four, &own.storage, sizeof(four));
    port_ = ntohs(four.sin_port);
    is_loopback_ = ntohl(four.sin_addr.s_addr) >> 24 == IN_LOOPBACKNET;
  } else {
    sockaddr_in6 six = {};
    std::memcpy(&six, &own.storage, sizeof(six));
    port_ = ntohs(six.sin6_port);
    is_loopback_ = std::memcmp(&six.sin6_addr, &in6addr_loopback, sizeof(in6_addr)) == 0;
  }
  Publish();
  thread_ = std::thread([this] { Run(); });
}

NodeServer::~NodeServer() {
  stopping_.store(true);
  eventfd_write(wake_.get(), 1);
  thread_.join();
}

NodeNumbers NodeServer::numbers() const {
  NodeNumbers numbers;
  {
    MutexLock lock(mutex_);
    numbers = numbers_;
  }
  if (blocks_.disk() != nullptr) numbers.disk = blocks_.disk()->numbers();
  return numbers;
}

std::string NodeServer::problem() const {
  return blocks_.disk() == nullptr ? "" : blocks_.disk()->problem();
}

void NodeServer::WithBlocks(const std::function<void(NodeBlocks&)>& job) {
  std::future<void> done;
  {
    MutexLock lock(mutex_);
    done = jobs_.emplace_back(job).get_future();
  }
  eventfd_write(wake_.get(), 1);
  done.wait();
}

void NodeServer::RunJobs() {
  std::vector<std::packaged_task<void(NodeBlocks&)>> jobs;
  {
    MutexLock lock(mutex_);
    jobs.swap(jobs_);
  }
  for (auto& job : jobs) job(blocks_);
}

void NodeServer::Run() {
  sigset_t all;
  sigfillset(&all);
  pthread_sigmask(SIG_BLOCK, &all, nullptr);
  uint64_t passwords_version = 0;
  while (!stopping_.load()) {
    if (const uint64_t version = door_.passwords.version(); version != passwords_version) {
      passwords_version = version;
      std::erase_if(clients_,
                    [](const Client& client) { return client.session->has_old_password(); });
    }
    const TimeUs now = SteadyClock().Now();
    if (now >= accept_at_) Accept(now);
    const bool disk_answered = blocks_.Turn(now);
    std::erase_if(clients_, [&](const Client& client) {
      const bool due = now >= client.due_at || (disk_answered && client.session->awaits_disk());
      return due && !client.session->Work(now);
    });
    RunJobs();
    Publish();
    WaitForEvents();
  }
  clients_.clear();
  constexpr TimeUs kLastWritesUs = 20'000'000;  // Kubernetes kills after 30 s.
  const TimeUs give_up_at = SteadyClock().Now() + kLastWritesUs;
  while (blocks_.is_writing() && SteadyClock().Now() < give_up_at) {
    blocks_.Turn(SteadyClock().Now());
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
}

void NodeServer::Accept(TimeUs now) {
  accept_at_ = kNever;
  const auto is_guest = [](const Client& client) { return !client.session->logged_in(); };
  for (int i = 0; i < kAcceptsAtOnce; ++i) {
    const int socket = accept4(listener_->get(), nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
    const bool is_full = socket < 0 && errno != EAGAIN && errno != ECONNABORTED && errno != EINTR;
    const ptrdiff_t guests = std::count_if(clients_.begin(), clients_.end(), is_guest);
    if (is_full ? guests > kAcceptsAtOnce : socket >= 0 && guests >= kMaxGuests) {
      clients_.erase(std::find_if(clients_.begin(), clients_.end(), is_guest));
      ++blocks_.totals().closed_connections;
    } else if (is_full) {
      accept_at_ = now + kAcceptPause;
    }
    if (socket < 0) return;
    FitSendBuffer(socket);
    clients_.push_back({std::make_unique<NodeSession>(socket, door_, blocks_, records_, now)});
  }
}

// Waits, and notes who has work.
void NodeServer::WaitForEvents() {
  std::vector<pollfd> events = {{wake_.get(), POLLIN, 0},
                                {accept_at_ == kNever ? listener_->get() : -1, POLLIN, 0}};
  std::vector<TimeUs*> due_of_event = {nullptr, &accept_at_};
  const TimeUs now = SteadyClock().Now();
  TimeUs until = std::min(accept_at_, now + (blocks_.awaits_disk() ? kDiskTurn : kServerTurn));
  for (Client& client : clients_) {
    client.due_at = client.session->AddEvents(&events);
    due_of_event.resize(events.size(), &client.due_at);
    until = std::min(until, client.due_at);
  }
  const TimeUs wait = std::max<TimeUs>(0, until - now);
  const timespec time = {wait / 1'000'000, wait % 1'000'000 * 1000};
  ppoll(events.data(), events.size(), &time, nullptr);
  if (eventfd_t count = 0; events[0].revents != 0) eventfd_read(wake_.get(), &count);
  for (size_t i = 1; i < events.size(); ++i) {
    if (events[i].revents != 0) *due_of_event[i] = 0;
  }
}

void NodeServer::Publish() {
  NodeNumbers numbers = blocks_.numbers();
  MutexLock lock(mutex_);
  numbers_ = std::move(numbers);
}

}  // namespace kvasir
