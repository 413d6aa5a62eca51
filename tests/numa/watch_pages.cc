// A library that the guest preloads into the server, to see which node really reads which page.
//
// It watches every buffer that asks for huge pages. The word "watch" in the FIFO /tmp/ask protects
// them, so that the next access to each page faults on its reader's CPU. Any other word ends that.
// /tmp/answer then has the counts as JSON. Physical addresses tell the nodes of the pages.
// From the word "contend" to the next one, the workers lose their cores.
#include <fcntl.h>
#include <sched.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <csignal>
#include <cstdint>
#include <ctime>
#include <fstream>
#include <span>
#include <string>
#include <thread>
#include <vector>

namespace {

constexpr size_t kPageBytes = 4096;
constexpr uint64_t kNodeBytes = uint64_t{1} << 30;  // As in two_nodes_test.py.

struct Buffer {
  char* begin = nullptr;
  std::vector<std::atomic<unsigned>> readers;  // For each page, a bit for each node.

  size_t bytes() const { return readers.size() * kPageBytes; }
};

std::array<Buffer, 64> all_buffers;
std::atomic<size_t> buffer_count;
std::atomic<bool> is_contended;

std::span<Buffer> Buffers() { return {all_buffers.data(), buffer_count}; }

void OnFault(int /*signal*/, siginfo_t* fault, void* /*context*/) {
  unsigned node = 0;
  getcpu(nullptr, &node);
  for (Buffer& buffer : Buffers()) {
    const size_t page =
        static_cast<size_t>(static_cast<char*>(fault->si_addr) - buffer.begin) / kPageBytes;
    if (page >= buffer.readers.size()) continue;
    buffer.readers[page] |= 1U << node;
    mprotect(buffer.begin + page * kPageBytes, kPageBytes, PROT_READ | PROT_WRITE);
    return;
  }
  _exit(1);
}

void Report(Buffer& buffer, std::ostream& out) {
  std::vector<uint64_t> entries(buffer.readers.size());
  const int map = open("/proc/self/pagemap", O_RDONLY | O_CLOEXEC);
  const auto offset =
      static_cast<off_t>(reinterpret_cast<uintptr_t>(buffer.begin) / kPageBytes * 8);
  if (pread(map, entries.data(), entries.size() * 8, offset) < 0) _exit(1);
  close(map);
  size_t read = 0;
  size_t local = 0;
  std::array<size_t, 2> on_node = {};
  for (size_t page = 0; page < entries.size(); ++page) {
    const uint64_t frame = entries[page] & ((uint64_t{1} << 55) - 1);
    const unsigned readers = buffer.readers[page].exchange(0);
    if (frame == 0) continue;
    const uint64_t node = frame * kPageBytes / kNodeBytes;
    ++on_node.at(node);
    if (readers != 0) ++read;
    if (readers == 1U << node) ++local;
  }
  out << R"({"pages":)" << entries.size() << R"(,"read":)" << read << R"(,"local":)" << local
      << R"(,"on_node":[)" << on_node[0] << "," << on_node[1] << "]}\n";
}

void Serve() {
  for (std::string word; std::ifstream("/tmp/ask") >> word;) {
    is_contended = word == "contend";
    struct sigaction action = {};
    action.sa_sigaction = OnFault;
    action.sa_flags = SA_SIGINFO;
    sigaction(SIGSEGV, &action, nullptr);
    std::ofstream answer("/tmp/answer");
    for (Buffer& buffer : Buffers()) {
      mprotect(buffer.begin, buffer.bytes(), word == "watch" ? PROT_NONE : PROT_READ | PROT_WRITE);
      if (word != "watch") Report(buffer, answer);
    }
  }
}

}  // namespace

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" int madvise(void* begin, size_t bytes, int advice) noexcept {
  if (advice == MADV_HUGEPAGE) {
    const size_t index = buffer_count++;
    all_buffers.at(index) = {static_cast<char*>(begin),
                             std::vector<std::atomic<unsigned>>(bytes / kPageBytes)};
    if (index == 0) std::thread(Serve).detach();
  }
  return static_cast<int>(syscall(SYS_madvise, begin, bytes, advice));
}

extern "C" int munmap(void* begin, size_t bytes) noexcept {
  for (Buffer& buffer : Buffers()) {
    if (buffer.begin == begin) buffer = {};
  }
  return static_cast<int>(syscall(SYS_munmap, begin, bytes));
}

// The faults take the workers off their cores. A CPU clock that outruns the time hides that, so that
// the team keeps its size. Under contention it stands still, and the first worker to begin a step
// keeps the others waiting.
extern "C" int clock_gettime(clockid_t clock, timespec* time) noexcept {
  if (clock != CLOCK_THREAD_CPUTIME_ID)
    return static_cast<int>(syscall(SYS_clock_gettime, clock, time));
  thread_local time_t seconds = 0;
  thread_local bool is_in_step = false;  // Workers read this clock before and after each step.
  static std::atomic<bool> has_straggler;
  is_in_step = !is_in_step;
  if (is_contended && is_in_step && !has_straggler.exchange(true)) {
    std::this_thread::sleep_for(std::chrono::seconds(1));
    has_straggler = false;
  }
  *time = {seconds += is_contended ? 0 : 1000, 0};
  return 0;
}
// NOLINTEND(readability-inconsistent-declaration-parameter-name)
