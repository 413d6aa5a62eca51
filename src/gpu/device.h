// Device: a GPU that runs Kvasir's kernels (gpu/kernels).
//
// DeviceKind::kSimulated runs the same kernels and the same calls on this machine's processor, and gives
// the same bits. It is for tests, and for developing without a GPU.
//
// Launch and Copy put work into a queue and return at once; the device does it in that order, and
// Synchronize waits until all of it is done. A Graph is a recorded part of that queue: launching it costs
// the driver far less than launching its kernels one by one. After an error of the driver,
// such as a lost device, no result can be trusted. So by default it ends the process.
// Thread: one at a time, any; has_failed, failure and AllocateForCopies: any.
#ifndef KVASIR_GPU_DEVICE_H_
#define KVASIR_GPU_DEVICE_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "gpu/card.h"

namespace kvasir::gpu {

struct KernelCode {
  std::string name;
  void* module = nullptr;
  void* function = nullptr;  // Null until it is compiled.
};

// A kernel that takes these parameters. It belongs to a Device.
template <typename Params>
struct Kernel {
  const KernelCode* code = nullptr;

  const std::string& name() const { return code->name; }
};

// REQUIRES: blocks_y <= 65,535, which is less than the rows of the largest step.
struct Grid {
  uint32_t blocks_x;
  uint32_t blocks_y;
  uint32_t warps;
  uint32_t shared_bytes;
};

class Device {
 public:
  // kUnavailable with the reason and the remedy if there is no driver, no GPU, or no GPU code in this
  // build.
  static StatusOr<std::unique_ptr<Device>> Open(DeviceKind kind);
  // `driver` must outlive the device.
  static StatusOr<std::unique_ptr<Device>> Open(const Driver& driver);
  ~Device();
  Device(const Device&) = delete;
  Device& operator=(const Device&) = delete;

  const Card& card() const { return card_; }
  const std::string& name() const { return card_.name; }
  size_t free_bytes() const;  // On an integrated GPU, the page cache counts as used.
  uint32_t multiprocessor_count() const { return card_.multiprocessor_count; }
  uint32_t max_shared_bytes() const { return card_.max_shared_bytes; }

  // If false, the caller must ask has_failed() before it uses a result. No copy ends after a failure.
  void set_exits_on_failure(bool exits) { exits_on_failure_ = exits; }
  bool has_failed() const { return has_failed_.load(); }
  Status failure() const { return has_failed() ? failure_ : OkStatus(); }

  // The driver compiles only the kernels that are asked for. Each can be launched after the next
  // call of CompileKernels, which returns kUnavailable with the remedy if the driver fails.
  template <typename Params>
  Kernel<Params> Require(std::string_view name) {
    auto found = kernels_.find(name);
    if (found == kernels_.end())
      found = kernels_.emplace(name, KernelCode{std::string(name)}).first;
    return {&found->second};
  }
  Status CompileKernels();

  // A piece of memory, freed with this object. Must not outlive the Device.
  class Memory {
   public:
    Memory() = default;
    Memory(Memory&& other) noexcept { *this = std::move(other); }
    Memory& operator=(Memory&& other) noexcept;
    ~Memory();
    std::byte* data() const { return data_; }
    size_t size() const { return size_; }

   private:
    friend class Device;
    const Device* device_ = nullptr;
    std::byte* data_ = nullptr;
    size_t size_ = 0;
    bool on_host_ = false;
  };
  // Memory of the device, with any content: data() is an address for kernels and Copy only.
  // kResourceExhausted if it cannot be had.
  StatusOr<Memory> Allocate(size_t size);
  // Memory of this machine that Copy can use without waiting (page-locked). Kernels can write to it.
  StatusOr<Memory> AllocateOnHost(size_t size);
  // The same, but only for copies. Launches may wait while the driver locks pages, so this gets and fills them first, as huge ones.
  StatusOr<std::shared_ptr<const HugeBuffer>> AllocateForCopies(size_t size);

  // Between any two memories of the device and this machine. Copies from or to memory that is not
  // page-locked may wait.
  void Copy(void* to, const void* from, size_t size);

  // A second queue, for copies only, which runs beside the first one. Synchronize does not wait for it.
  void CopyAside(void* to, const void* from, size_t size);
  // Work that is queued with Copy or Launch after this call starts when all earlier CopyAside copies have ended.
  void WaitForCopiesAside();
  // The reverse: later calls of CopyAside wait for all earlier work of the first queue.
  void LetCopiesAsideWait();
  // A point in the second queue. Must not outlive the Device.
  using Mark = std::shared_ptr<void>;
  void MarkCopiesAside(Mark& mark);  // Moves it behind all copies so far.
  bool HasPassed(const Mark& mark) const;

  template <typename Params>
  void Launch(Kernel<Params> kernel, Grid grid, const Params& params) {
    LaunchBytes(*kernel.code, grid, &params);
  }
  void Synchronize();

  class Graph {
   public:
    Graph() = default;
    Graph(Graph&& other) noexcept { *this = std::move(other); }
    Graph& operator=(Graph&& other) noexcept;
    ~Graph();

   private:
    friend class Device;
    const Device* device_ = nullptr;
    void* executable_ = nullptr;
    std::vector<const KernelCode*> kernels_;
  };
  // Kernels that are launched between the two calls are recorded instead of run. kResourceExhausted if the
  // device has no memory for the graph.
  void BeginRecording();
  StatusOr<Graph> EndRecording();
  void Launch(const Graph& graph);

  // From now on, each launch adds its kernel's name to `names`. Null ends that.
  void ListLaunches(std::set<std::string>* names) { listed_ = names; }
  // Kernels that were launched, those of graphs included.
  uint64_t launch_count() const { return launch_count_; }
  uint64_t wait_count() const { return wait_count_; }  // Calls of Synchronize.
  // Counts allocations of memory and recordings of graphs.
  uint64_t allocation_count() const { return allocation_count_; }
  uint64_t graph_launch_count() const { return graph_launch_count_; }

 private:
  Device() = default;
  // The driver, which knows a context for each thread: the first call of a thread sets it.
  const Driver& driver() const;
  Status Start();
  Status Compile(KernelCode& kernel) const;
  Status LockingError(size_t size, int error) const;
  void LaunchBytes(const KernelCode& kernel, Grid grid, const void* params);
  void CountLaunches(std::span<const KernelCode* const> kernels);
  void Check(int error, const char* what) const;

  const Driver* driver_ = nullptr;
  Card card_;
  bool exits_on_failure_ = true;
  mutable std::once_flag failing_;
  mutable Status failure_;  // The first one. It is written before has_failed_.
  mutable std::atomic<bool> has_failed_ = false;
  void* context_ = nullptr;
  void* stream_ = nullptr;
  void* copy_stream_ = nullptr;
  void* copied_ = nullptr;  // The point in one queue that the other one waits for.
  std::map<std::string, KernelCode, std::less<>> kernels_;
  uint64_t launch_count_ = 0;
  uint64_t wait_count_ = 0;
  std::atomic<uint64_t> allocation_count_ = 0;
  uint64_t graph_launch_count_ = 0;
  std::optional<std::vector<const KernelCode*>> recorded_;  // While a graph is recorded.
  std::set<std::string>* listed_ = nullptr;
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_DEVICE_H_
