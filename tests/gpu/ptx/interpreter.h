// Interpreter: runs kernels of PTX on this machine, checks every access to memory, and counts the work.
//
// Blocks run one after the other, and so do the warps of a block between two barriers. The 32 lanes of a
// warp execute an instruction together. After a branch that divides them, those at the earliest
// instruction go first, so that they meet again. Thread: one at a time.
#ifndef KVASIR_TESTS_GPU_PTX_INTERPRETER_H_
#define KVASIR_TESTS_GPU_PTX_INTERPRETER_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "tests/gpu/ptx/module.h"
#include "tests/gpu/ptx/races.h"

namespace kvasir::ptx {

struct Launch {
  const Kernel* kernel = nullptr;
  uint32_t blocks_x = 1;
  uint32_t blocks_y = 1;
  uint32_t warps = 1;
  std::vector<uint8_t> parameters;
};

// The work of a launch. An instruction counts once for a warp.
struct Work {
  uint64_t instructions = 0;
  // The instructions that the slowest block executes one after the other: between each two barriers,
  // those of its busiest warp.
  uint64_t longest_path = 0;
  // By the address of the allocation. A warp's load counts the sectors of 32 bytes that it touches.
  std::map<uint64_t, uint64_t> loaded_bytes;
};

class Interpreter {
 public:
  explicit Interpreter(Module module) : module_(std::move(module)) {}
  const Module& module() const { return module_; }

  // Global memory is the memory of this machine that was added. Everything else is out of bounds.
  void AddMemory(void* bytes, size_t size);
  void RemoveMemory(void* bytes);

  Work Run(const Launch& launch);

  // All faults so far, each as "KERNEL, line N: WHAT". A faulty access is left out, unless it only races.
  const std::set<std::string>& faults() const { return faults_; }

 private:
  struct Region {
    uint64_t address = 0;
    uint8_t* bytes = nullptr;
    size_t size = 0;
    std::vector<WordHistory> words;  // Empty if kernels can only read the region.
  };
  struct Warp {
    uint32_t first_thread;
    Register* registers;
  };
  using LaneMask = uint32_t;

  void StartRegisters(const Launch& launch);
  void RunBlock(uint32_t warps, uint32_t x, uint32_t y);
  // Runs from instruction `next` to a barrier of the block or to the end, and returns that instruction.
  // Nullopt if the lanes wait for each other at different instructions.
  std::optional<uint32_t> RunWarp(const Warp& warp, uint32_t next);
  void AccessMemory(const Instruction& instruction, const Warp& warp, LaneMask lanes);
  Region& RegionOf(Space space, uint64_t address);
  void CheckOrder(const Instruction& instruction, uint32_t thread, Region& region, uint64_t offset,
                  uint32_t size);
  void Report(const Instruction& instruction, std::string_view what);

  Module module_;
  std::map<uint64_t, Region> global_;  // By address.
  Region nowhere_;
  RaceClock clock_;
  std::set<std::string> faults_;

  // The state of the running launch.
  const Kernel* kernel_ = nullptr;
  std::vector<Register> registers_;  // [warps][registers of the kernel]
  std::vector<uint8_t> shared_bytes_, parameter_bytes_;
  Region shared_, parameters_, constants_;
  Work work_;
};

}  // namespace kvasir::ptx

#endif  // KVASIR_TESTS_GPU_PTX_INTERPRETER_H_
