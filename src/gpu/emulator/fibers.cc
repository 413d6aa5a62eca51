// A fiber starts with makecontext, and switches with _longjmp. swapcontext would make a system call
// for each switch. The fortified _longjmp refuses to jump to another stack.
#undef _FORTIFY_SOURCE  // NOLINT(clang-diagnostic-reserved-macro-identifier)

#include "gpu/emulator/fibers.h"

#include <setjmp.h>
#include <ucontext.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <vector>

namespace kvasir::gpu::emulator {

constinit thread_local Place place = {};

namespace {

constexpr uint32_t kLanes = 32;
constexpr size_t kCopyBytes = 16;
// The odd size keeps the tops of the stacks in different sets of the cache.
constexpr size_t kStackBytes = (64 << 10) + 192;
constexpr size_t kGuardBytes = 1024;  // Behind the shared memory.
// As floats, these are NaN and a huge number. A maximum would ignore the first.
constexpr std::byte kPoisons[] = {std::byte{0xFF}, std::byte{0x7E}};

struct Copy {
  void* to;
  const void* from;
  uint32_t group;
};

struct Fiber {
  jmp_buf context;
  uint32_t thread = 0;
  uint32_t ended_groups = 0;
  std::vector<Copy> copies;
  std::unique_ptr<std::byte[]> stack;
};

struct Warp {
  WarpWords words;
  uint32_t arrived = 0;
  void (*instruction)(WarpWords&) = nullptr;
};

// The threads of one block. Fibers live on from block to block.
class Block {
 public:
  const char* Run(const Launch& launch, uint32_t variant);
  void MeetWarp(void (*instruction)(WarpWords&));
  void MeetBlock();
  void StartCopy(void* to, const void* from);
  Fiber& current() { return *current_; }

 private:
  struct alignas(1024) Page {
    std::byte bytes[1024];
  };

  static void FiberMain();
  void AddFiber();
  void MakeReady(uint32_t first, uint32_t count);
  void SwitchToNext();
  void Fail(const char* fault);

  const Launch* launch_ = nullptr;
  bool descends_ = false;
  std::byte poison_ = {};
  const char* fault_ = nullptr;
  uint32_t arrived_ = 0;
  uint32_t ended_ = 0;
  Fiber host_;
  Fiber* current_ = &host_;
  std::vector<std::unique_ptr<Fiber>> fibers_;
  std::vector<Fiber*> ready_;  // The last one runs next.
  std::vector<Warp> warps_;
  std::vector<Page> shared_;
};

constinit thread_local Block* running_block = nullptr;

void Block::FiberMain() {
  Block& block = *running_block;
  if (_setjmp(block.fibers_.back()->context) == 0) _longjmp(block.host_.context, 1);
  while (true) {
    block.launch_->kernel->run(block.launch_->params);
    ++block.ended_;
    block.SwitchToNext();
  }
}

void Block::AddFiber() {
  Fiber& fiber = *fibers_.emplace_back(std::make_unique<Fiber>());
  fiber.thread = static_cast<uint32_t>(fibers_.size()) - 1;
  fiber.stack = std::make_unique_for_overwrite<std::byte[]>(kStackBytes);
  ucontext_t start;
  getcontext(&start);
  start.uc_stack = {.ss_sp = fiber.stack.get(), .ss_flags = 0, .ss_size = kStackBytes};
  makecontext(&start, FiberMain, 0);
  if (_setjmp(host_.context) == 0) setcontext(&start);
}

void Block::MakeReady(uint32_t first, uint32_t count) {
  for (uint32_t i = 0; i < count; ++i) {
    ready_.push_back(fibers_[first + (descends_ ? i : count - 1 - i)].get());
  }
}

void Block::SwitchToNext() {
  Fiber& previous = *current_;
  current_ = &host_;
  if (!ready_.empty()) {
    current_ = ready_.back();
    ready_.pop_back();
    place.thread.x = current_->thread;
    place.words = &warps_[current_->thread / kLanes].words;
  }
  if (_setjmp(previous.context) == 0) _longjmp(current_->context, 1);
}

void Block::Fail(const char* fault) {
  fault_ = fault;
  ready_.clear();
  SwitchToNext();
}

const char* Block::Run(const Launch& launch, uint32_t variant) {
  running_block = this;
  launch_ = &launch;
  descends_ = variant % 2 != 0;
  poison_ = kPoisons[variant / 2 % 2];
  fault_ = nullptr;
  arrived_ = ended_ = 0;
  while (fibers_.size() < launch.threads) AddFiber();
  for (uint32_t i = 0; i < launch.threads; ++i) fibers_[i]->copies.clear();
  warps_.resize(launch.threads / kLanes);
  shared_.resize(std::max(shared_.size(), (launch.shared_bytes + kGuardBytes) / sizeof(Page) + 1));
  place.shared = shared_.front().bytes;
  std::byte* const guard = std::fill_n(place.shared, launch.shared_bytes, poison_);
  std::fill_n(guard, kGuardBytes, poison_);

  MakeReady(0, launch.threads);
  SwitchToNext();

  if (ended_ < launch.threads) {
    fibers_.clear();  // They stand in the middle of the kernel.
    warps_.clear();
    return fault_ != nullptr ? fault_ : "threads wait for others that never come";
  }
  const bool is_intact = std::count(guard, guard + kGuardBytes, poison_) == kGuardBytes;
  return is_intact ? nullptr : "a thread writes behind the shared memory";
}

void Block::MeetWarp(void (*instruction)(WarpWords&)) {
  const uint32_t index = current_->thread / kLanes;
  Warp& warp = warps_[index];
  if (warp.arrived > 0 && warp.instruction != instruction) {
    Fail("the lanes of a warp meet in different instructions");
  }
  warp.instruction = instruction;
  if (++warp.arrived == kLanes) {
    warp.arrived = 0;
    instruction(warp.words);
    MakeReady(index * kLanes, kLanes);
  }
  SwitchToNext();
}

void Block::MeetBlock() {
  if (++arrived_ == launch_->threads) {
    arrived_ = 0;
    MakeReady(0, launch_->threads);
  }
  SwitchToNext();
}

void Block::StartCopy(void* to, const void* from) {
  const auto offset = static_cast<size_t>(static_cast<std::byte*>(to) - place.shared);
  if (offset >= launch_->shared_bytes) Fail("a copy leaves the shared memory");
  if (offset % kCopyBytes != 0 || reinterpret_cast<uintptr_t>(from) % kCopyBytes != 0) {
    Fail("a copy is not aligned");
  }
  std::fill_n(static_cast<std::byte*>(to), kCopyBytes, poison_);
  current_->copies.push_back({to, from, current_->ended_groups});
}

}  // namespace

const char* Run(const Launch& launch) {
  static thread_local Block block;
  place.block_size = {launch.threads, 1};
  place.grid_size = launch.blocks;
  const uint64_t count = uint64_t{launch.blocks.x} * launch.blocks.y;
  for (uint64_t i = 0; i < count; ++i) {
    const uint64_t index = launch.variant % 2 == 0 ? i : count - 1 - i;
    place.block = {static_cast<uint32_t>(index % launch.blocks.x),
                   static_cast<uint32_t>(index / launch.blocks.x)};
    const char* const fault = block.Run(launch, launch.variant + static_cast<uint32_t>(index));
    if (fault != nullptr) return fault;
  }
  return nullptr;
}

void MeetWarp(void (*instruction)(WarpWords&)) { running_block->MeetWarp(instruction); }
void MeetBlock() { running_block->MeetBlock(); }
void StartCopy(void* to, const void* from) { running_block->StartCopy(to, from); }
void EndGroupOfCopies() { ++running_block->current().ended_groups; }

void FinishCopies(uint32_t pending_groups) {
  Fiber& fiber = running_block->current();
  auto copy = fiber.copies.begin();
  for (; copy != fiber.copies.end() && fiber.ended_groups - copy->group > pending_groups; ++copy) {
    std::memcpy(copy->to, copy->from, kCopyBytes);
  }
  fiber.copies.erase(fiber.copies.begin(), copy);
}

}  // namespace kvasir::gpu::emulator
