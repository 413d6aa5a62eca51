// Module: the text of PTX, parsed into kernels that the interpreter can run.
//
// The parser reads the part of PTX that clang writes for Kvasir's kernels, one statement a line. It
// refuses everything else, so a new kind of instruction cannot pass unnoticed.
#ifndef KVASIR_TESTS_GPU_PTX_MODULE_H_
#define KVASIR_TESTS_GPU_PTX_MODULE_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "tests/gpu/ptx/arithmetic.h"

namespace kvasir::ptx {

enum class Opcode : uint8_t {
  kArithmetic,
  kBranch,
  kLoad,
  kStore,
  kAtomic,  // `atom` and `red`.
  // All lanes of a warp must arrive at the following ones together.
  kShuffle,
  kMatrixProduct,
  kWarpBarrier,
  kBlockBarrier,
  kReturn,
};

enum class Space : uint8_t { kGlobal, kShared, kParameter, kConstant };

// The first registers of every kernel.
enum SpecialRegister : uint32_t { kThreadX, kBlockX, kBlockY };

struct Instruction {
  Opcode opcode = Opcode::kArithmetic;
  uint32_t line = 0;
  // Registers in the order of the text, without the address. Numbers and symbols have registers too.
  std::vector<uint32_t> operands;
  Arithmetic arithmetic = nullptr;  // For kArithmetic and kAtomic.

  // For kBranch.
  std::optional<uint32_t> condition;
  bool negated = false;
  uint32_t target = 0;

  // For kLoad, kStore and kAtomic.
  Space space = Space::kGlobal;
  uint32_t address = 0;  // A register, to which `offset` is added.
  uint64_t offset = 0;
  uint32_t value_bytes = 0;
  bool is_signed = false;
};

struct Kernel {
  std::string name;
  std::vector<Instruction> code;
  std::vector<uint64_t> registers;  // The value that each one starts with.
  uint32_t parameter_bytes = 0;
  uint32_t shared_bytes = 0;
};

struct Module {
  std::map<std::string, Kernel, std::less<>> kernels;
  std::vector<uint8_t> constants;
};

// kInvalidArgument with the line of the first statement that it does not know.
StatusOr<Module> Parse(std::string_view text);

}  // namespace kvasir::ptx

#endif  // KVASIR_TESTS_GPU_PTX_MODULE_H_
