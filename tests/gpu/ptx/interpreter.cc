#include "tests/gpu/ptx/interpreter.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cstring>
#include <iterator>
#include <tuple>

namespace kvasir::ptx {
namespace {

constexpr uint32_t kAllLanes = 0xFFFFFFFF;
constexpr uint32_t kSectorBytes = 32;

void Compute(const Instruction& instruction, Register* registers, uint32_t lanes) {
  const std::vector<uint32_t>& operands = instruction.operands;
  const Register result = instruction.arithmetic(registers[operands[1]], registers[operands[2]],
                                                 registers[operands[3]]);
  Register& to = registers[operands[0]];
  if (lanes == kAllLanes) {
    to = result;
    return;
  }
  for (; lanes != 0; lanes &= lanes - 1)
    to[std::countr_zero(lanes)] = result[std::countr_zero(lanes)];
}

uint32_t LanesThatBranch(const Instruction& instruction, const Register* registers) {
  if (!instruction.condition.has_value()) return kAllLanes;
  uint32_t lanes = 0;
  for (uint32_t i = 0; i < kLanes; ++i) lanes |= (registers[*instruction.condition][i] & 1) << i;
  return instruction.negated ? ~lanes : lanes;
}

void Shuffle(const std::vector<uint32_t>& operands, Register* registers) {
  const Register values = registers[operands[1]];
  for (uint32_t i = 0; i < kLanes; ++i) {
    registers[operands[0]][i] = values[registers[operands[2]][i] % kLanes];
  }
}

// D = A B + C, where A has 16 rows and B has 8 columns. The operands are four registers of D, two of A for
// each 16 of its columns, one of B for each 16 of its rows, and four of C. Lanes 4 g to 4 g + 3 hold rows g
// and g + 8 of A, C and D, and column g of B.
void MultiplyMatrices(const std::vector<uint32_t>& operands, Register* registers) {
  const size_t parts = (operands.size() - 8) / 3;
  const uint32_t* const a = &operands[4];
  const uint32_t* const b = a + 2 * parts;
  const uint32_t* const c = b + parts;
  std::array<Register, 4> d;
  for (uint32_t i = 0; i < 4; ++i) {
    d[i] = registers[c[i]];
    for (uint32_t lane = 0; lane < kLanes; ++lane) {
      const uint32_t column = lane % 4 * 2 + i % 2;
      for (uint32_t k = 0; k < 4 * parts; ++k) {
        d[i][lane] += DotOfBytes(registers[a[k / 4 * 2 + i / 2]][lane / 4 * 4 + k % 4],
                                 registers[b[k / 4]][column * 4 + k % 4]);
      }
    }
  }
  for (uint32_t i = 0; i < 4; ++i) registers[operands[i]] = d[i];
}

template <typename T>
uint64_t LoadAs(const uint8_t* bytes) {
  T value;
  std::memcpy(&value, bytes, sizeof(value));
  return static_cast<uint64_t>(value);
}

uint64_t LoadValue(const Instruction& instruction, const uint8_t* bytes) {
  const bool is_signed = instruction.is_signed;
  switch (instruction.value_bytes) {
    case 1:
      return is_signed ? LoadAs<int8_t>(bytes) : LoadAs<uint8_t>(bytes);
    case 2:
      return is_signed ? LoadAs<int16_t>(bytes) : LoadAs<uint16_t>(bytes);
    case 4:
      return is_signed ? LoadAs<int32_t>(bytes) : LoadAs<uint32_t>(bytes);
    default:
      return LoadAs<uint64_t>(bytes);
  }
}

// One lane's load, store or atomic operation.
void Transfer(const Instruction& instruction, Register* registers, uint32_t lane, uint8_t* bytes) {
  const std::vector<uint32_t>& operands = instruction.operands;
  if (instruction.opcode == Opcode::kAtomic) {
    const Register old = {LoadValue(instruction, bytes)};
    const Register result = instruction.arithmetic(old, {registers[operands.back()][lane]}, {});
    std::memcpy(bytes, result.data(), instruction.value_bytes);
    if (operands.size() == 2) registers[operands[0]][lane] = old[0];
    return;
  }
  for (const uint32_t operand : operands) {
    if (instruction.opcode == Opcode::kLoad) {
      registers[operand][lane] = LoadValue(instruction, bytes);
    } else {
      std::memcpy(bytes, &registers[operand][lane], instruction.value_bytes);
    }
    bytes += instruction.value_bytes;
  }
}

}  // namespace

void Interpreter::AddMemory(void* bytes, size_t size) {
  const auto address = reinterpret_cast<uint64_t>(bytes);
  global_[address] = {address, static_cast<uint8_t*>(bytes), size,
                      std::vector<WordHistory>((size + 3) / 4)};
}

void Interpreter::RemoveMemory(void* bytes) { global_.erase(reinterpret_cast<uint64_t>(bytes)); }

Work Interpreter::Run(const Launch& launch) {
  kernel_ = launch.kernel;
  parameter_bytes_ = launch.parameters;
  shared_bytes_.resize(kernel_->shared_bytes);
  parameters_ = {0, parameter_bytes_.data(), parameter_bytes_.size(), {}};
  constants_ = {0, module_.constants.data(), module_.constants.size(), {}};
  shared_ = {0, shared_bytes_.data(), shared_bytes_.size(), {}};
  StartRegisters(launch);
  clock_.StartLaunch();
  for (uint32_t y = 0; y < launch.blocks_y; ++y) {
    for (uint32_t x = 0; x < launch.blocks_x; ++x) RunBlock(launch.warps, x, y);
  }
  return std::exchange(work_, {});
}

void Interpreter::StartRegisters(const Launch& launch) {
  const size_t count = kernel_->registers.size();
  registers_.resize(std::max(registers_.size(), launch.warps * count));
  for (uint32_t warp = 0; warp < launch.warps; ++warp) {
    Register* const registers = &registers_[warp * count];
    for (size_t i = 0; i < count; ++i) registers[i].fill(kernel_->registers[i]);
    for (uint32_t i = 0; i < kLanes; ++i) registers[kThreadX][i] = warp * kLanes + i;
  }
}

void Interpreter::RunBlock(uint32_t warps, uint32_t x, uint32_t y) {
  clock_.StartBlock();
  shared_.words.assign((shared_.size + 3) / 4, {});
  uint64_t path = 0;
  for (uint32_t next = 0;;) {
    clock_.PassBlockBarrier();
    uint64_t busiest = 0;
    std::optional<uint32_t> barrier;
    for (uint32_t i = 0; i < warps; ++i) {
      const Warp warp = {i * kLanes, &registers_[i * kernel_->registers.size()]};
      warp.registers[kBlockX].fill(x);
      warp.registers[kBlockY].fill(y);
      const uint64_t before = work_.instructions;
      const std::optional<uint32_t> stop = RunWarp(warp, next);
      if (!stop.has_value()) return;
      if (barrier.value_or(*stop) != *stop) {
        return Report(kernel_->code[std::min(*barrier, *stop)], "some warps miss the barrier");
      }
      barrier = stop;
      busiest = std::max(busiest, work_.instructions - before);
    }
    path += busiest;
    if (kernel_->code[*barrier].opcode == Opcode::kReturn) break;
    next = *barrier + 1;
  }
  work_.longest_path = std::max(work_.longest_path, path);
}

std::optional<uint32_t> Interpreter::RunWarp(const Warp& warp, uint32_t next) {
  clock_.StartWarp();
  LaneMask lanes = kAllLanes;
  // The other lanes, by their next instruction: those that can go on, and those that wait for all.
  std::map<uint32_t, LaneMask> ready, waiting;
  for (;;) {
    if (!ready.empty() && (lanes == 0 || ready.begin()->first <= next)) {
      if (lanes != 0) ready[next] |= lanes;
      std::tie(next, lanes) = *ready.begin();
      ready.erase(ready.begin());
    }
    if (lanes == 0) {
      Report(kernel_->code[waiting.begin()->first], "some lanes miss the instruction");
      return std::nullopt;
    }
    const Instruction& instruction = kernel_->code[next];
    if (instruction.opcode >= Opcode::kShuffle && lanes != kAllLanes) {
      lanes = (waiting[next] |= lanes) == kAllLanes ? kAllLanes : 0;
      if (lanes == 0) continue;
      waiting.clear();
    }
    ++work_.instructions;
    ++next;
    switch (instruction.opcode) {
      case Opcode::kArithmetic:
        Compute(instruction, warp.registers, lanes);
        break;
      case Opcode::kBranch: {
        const LaneMask taken = lanes & LanesThatBranch(instruction, warp.registers);
        if (taken == lanes) {
          next = instruction.target;
        } else if (taken != 0) {
          ready[instruction.target] |= taken;
          lanes &= ~taken;
        }
        break;
      }
      case Opcode::kLoad:
      case Opcode::kStore:
      case Opcode::kAtomic:
        AccessMemory(instruction, warp, lanes);
        break;
      case Opcode::kShuffle:
        Shuffle(instruction.operands, warp.registers);
        break;
      case Opcode::kMatrixProduct:
        MultiplyMatrices(instruction.operands, warp.registers);
        break;
      case Opcode::kWarpBarrier:
        clock_.PassWarpBarrier();
        break;
      case Opcode::kBlockBarrier:
      case Opcode::kReturn:
        return next - 1;
    }
  }
}

void Interpreter::AccessMemory(const Instruction& instruction, const Warp& warp, LaneMask lanes) {
  const Register& addresses = warp.registers[instruction.address];
  const uint32_t size = instruction.value_bytes *
                        (instruction.opcode == Opcode::kAtomic ? 1 : instruction.operands.size());
  // The lanes of one instruction must stay within one allocation.
  Region& region =
      RegionOf(instruction.space, addresses[std::countr_zero(lanes)] + instruction.offset);
  const bool counts = instruction.opcode == Opcode::kLoad && instruction.space == Space::kGlobal;
  std::array<uint64_t, kLanes> sectors;
  auto sectors_end = sectors.begin();
  for (; lanes != 0; lanes &= lanes - 1) {
    const uint32_t lane = std::countr_zero(lanes);
    const uint64_t address = addresses[lane] + instruction.offset;
    const uint64_t offset = address - region.address;
    if (offset >= region.size || offset + size > region.size) {
      Report(instruction, "access out of bounds");
    } else if ((address & (size - 1)) != 0) {
      Report(instruction, "misaligned access");
    } else {
      if (!region.words.empty())
        CheckOrder(instruction, warp.first_thread + lane, region, offset, size);
      Transfer(instruction, warp.registers, lane, region.bytes + offset);
    }
    const uint64_t sector = address / kSectorBytes;
    if (counts && std::find(sectors.begin(), sectors_end, sector) == sectors_end)
      *sectors_end++ = sector;
  }
  if (counts) work_.loaded_bytes[region.address] += (sectors_end - sectors.begin()) * kSectorBytes;
}

Interpreter::Region& Interpreter::RegionOf(Space space, uint64_t address) {
  if (space == Space::kShared) return shared_;
  if (space == Space::kParameter) return parameters_;
  if (space == Space::kConstant) return constants_;
  const auto after = global_.upper_bound(address);
  return after == global_.begin() ? nowhere_ : std::prev(after)->second;
}

void Interpreter::CheckOrder(const Instruction& instruction, uint32_t thread, Region& region,
                             uint64_t offset, uint32_t size) {
  const Access access = {clock_.now(), static_cast<uint16_t>(thread),
                         static_cast<uint8_t>(((1u << std::min(size, 4u)) - 1) << offset % 4),
                         instruction.opcode == Opcode::kAtomic};
  for (uint64_t i = offset / 4; i * 4 < offset + size; ++i) {
    WordHistory& word = region.words[i];
    if (instruction.opcode != Opcode::kLoad) {
      if (!word.Write(access, clock_)) Report(instruction, "write races with another thread");
    } else if (!word.Read(access, clock_)) {
      Report(instruction, "read races with a write");
    } else if (instruction.space == Space::kShared && !word.IsWritten(access.bytes)) {
      Report(instruction, "read of unwritten shared memory");
    }
  }
}

void Interpreter::Report(const Instruction& instruction, std::string_view what) {
  faults_.insert(fmt::format("{}, line {}: {}", kernel_->name, instruction.line, what));
}

}  // namespace kvasir::ptx
