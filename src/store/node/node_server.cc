#include "store/node/node_server.h"

#include <sys/eventfd.h>

#include <algorithm>
#include <cerrno>
#include <ctime>
#include <utility>

#include "base/check.h"
#include "base/start_thread.h"

namespace kvasir {
namespace {

constexpr ptrdiff_t kMaxGuests = 256;  // Connections that have not logged in.
constexpr int kAcceptsAtOnce = 16;
constexpr TimeUs kAcceptPause = 100'000;  // While the process has no descriptor left.
constexpr TimeUs kServerTurn = 1'000'000;
constexpr TimeUs kNodeDiskPatienceUs = 4'000'000;  // A server gives a node up after 5 s of silence.
constexpr TimeUs kLogRefusalsEvery = 60'000'000;

}  // namespace

StatusOr<std::unique_ptr<NodeServer>> NodeServer::Open(const Options& options,
                                                       std::unique_ptr<DiskStore> disk) {
  StatusOr<BlockMemory> memory = BlockMemory::Create(options.memory_bytes);
  if (!memory.ok()) return WithPrefix(memory.status(), "--memory");
  StatusOr<Listener> listener = Listener::Open(options.listen);
  if (!listener.ok()) return WithPrefix(listener.status(), "--listen");
  return std::unique_ptr<NodeServer>(
      new NodeServer(options, *std::move(listener), *std::move(memory), std::move(disk)));
}

NodeServer::NodeServer(const Options& options, Listener listener, BlockMemory memory,
                       std::unique_ptr<DiskStore> disk)
    : door_(options.door),
      log_(options.log),
      wake_(eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)),
      listener_(std::move(listener)),
      blocks_(NodeTable(std::move(memory), options.evict_by_uses), std::move(disk),
              options.in_cluster, kNodeDiskPatienceUs) {
  KV_CHECK(wake_.get() >= 0);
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
  if (blocks_.disk() == nullptr) return "";
  if (std::string problem = blocks_.disk()->problem(); !problem.empty()) return problem;
  MutexLock lock(mutex_);
  return numbers_.change_problem;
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
  const NoSignals no_signals;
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
    LogRefusals(now);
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
    const int socket = listener_.Accept();
    const bool is_full = socket < 0 && errno != EAGAIN && errno != ECONNABORTED && errno != EINTR;
    const ptrdiff_t guests = std::count_if(clients_.begin(), clients_.end(), is_guest);
    if (is_full ? guests > kAcceptsAtOnce : socket >= 0 && guests >= kMaxGuests) {
      clients_.erase(std::find_if(clients_.begin(), clients_.end(), is_guest));
      ++blocks_.totals().closed_connections;
    } else if (is_full) {
      accept_at_ = now + kAcceptPause;
    }
    if (socket < 0) return;
    clients_.push_back({std::make_unique<NodeSession>(socket, door_, blocks_, now)});
  }
}

// Waits, and notes who has work.
void NodeServer::WaitForEvents() {
  std::vector<pollfd> events = {
      {wake_.get(), POLLIN, 0},
      {accept_at_ == kNever ? listener_.descriptor->get() : -1, POLLIN, 0}};
  std::vector<TimeUs*> due_of_event = {nullptr, &accept_at_};
  const TimeUs now = SteadyClock().Now();
  TimeUs until = std::min(accept_at_, now + (blocks_.needs_turn() ? kDiskPollUs : kServerTurn));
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

void NodeServer::LogRefusals(TimeUs now) {
  const NodeNumbers& totals = blocks_.totals();
  if (totals.change_problem.empty() || totals.refused_changes == logged_refusals_) return;
  if (log_ == nullptr || now < log_at_) return;
  log_("values, deletions and clears are refused until the disk is writable: " +
       totals.change_problem);
  logged_refusals_ = totals.refused_changes;
  log_at_ = now + kLogRefusalsEvery;
}

void NodeServer::Publish() {
  NodeNumbers numbers = blocks_.numbers();
  MutexLock lock(mutex_);
  numbers_ = std::move(numbers);
}

}  // namespace kvasir
