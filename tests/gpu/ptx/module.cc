#include "tests/gpu/ptx/module.h"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <span>
#include <unordered_map>
#include <utility>

namespace kvasir::ptx {
namespace {

using Words = std::vector<std::string_view>;

constexpr uint64_t kUnwrittenRegister = 0xA5A5A5A5A5A5A5A5;

Words Split(std::string_view text, std::string_view separators) {
  Words words;
  for (size_t end = 0, begin = 0;
       (begin = text.find_first_not_of(separators, end)) != std::string_view::npos;) {
    end = text.find_first_of(separators, begin);
    words.push_back(text.substr(begin, end - begin));
  }
  return words;
}

// A decimal integer, or "0f" and the bits of a float.
StatusOr<uint64_t> ParseNumber(std::string_view word) {
  const bool is_float = word.starts_with("0f");
  const char* const end = word.data() + word.size();
  int64_t value = 0;
  const auto [stop, error] =
      std::from_chars(word.data() + (is_float ? 2 : 0), end, value, is_float ? 16 : 10);
  if (error != std::errc() || stop != end) return InvalidArgument("unknown operand '{}'", word);
  return static_cast<uint64_t>(value);
}

// Fills in what a name such as "ld.param.v2.u32" or "red.global.or.b32" says.
bool DecodeAccess(std::string_view name, Instruction& instruction) {
  const Words parts = Split(name, ".");
  const bool is_atomic = parts[0] == "atom" || parts[0] == "red";
  if (parts.size() < 2 || (!is_atomic && parts[0] != "ld" && parts[0] != "st")) return false;
  instruction.opcode = is_atomic          ? Opcode::kAtomic
                       : parts[0] == "ld" ? Opcode::kLoad
                                          : Opcode::kStore;
  for (const std::string_view part : std::span(parts).subspan(1, parts.size() - 2)) {
    if (part == "shared") {
      instruction.space = Space::kShared;
    } else if (part == "param") {
      instruction.space = Space::kParameter;
    } else if (part == "const") {
      instruction.space = Space::kConstant;
    } else if (is_atomic && (part == "add" || part == "and" || part == "or")) {
      instruction.arithmetic = FindArithmetic(fmt::format("{}.{}", part, parts.back()));
    } else if (part != "global" && part != "v2" && part != "v4") {
      return false;
    }
  }
  const StatusOr<uint64_t> bits = ParseNumber(parts.back().substr(1));
  instruction.value_bytes = bits.value_or(0) / 8;
  instruction.is_signed = parts.back()[0] == 's';
  return bits.ok() && is_atomic == (instruction.arithmetic != nullptr);
}

bool Decode(std::string_view name, Instruction& instruction) {
  static constexpr std::pair<std::string_view, Opcode> kOpcodes[] = {
      {"bra", Opcode::kBranch},
      {"bra.uni", Opcode::kBranch},
      {"shfl.sync.idx.b32", Opcode::kShuffle},
      {"mma.sync.aligned.m16n8k16.row.col.s32.u8.s8.s32", Opcode::kMatrixProduct},
      {"mma.sync.aligned.m16n8k32.row.col.s32.u8.s8.s32", Opcode::kMatrixProduct},
      {"bar.warp.sync", Opcode::kWarpBarrier},
      {"bar.sync", Opcode::kBlockBarrier},
      {"ret", Opcode::kReturn}};
  for (const auto& [known, opcode] : kOpcodes) {
    if (name != known) continue;
    instruction.opcode = opcode;
    return true;
  }
  instruction.arithmetic = FindArithmetic(name);
  return instruction.arithmetic != nullptr || DecodeAccess(name, instruction);
}

class Parser {
 public:
  StatusOr<Module> Run(std::string_view text) {
    for (size_t begin = 0, end = 0; begin < text.size(); begin = end + 1) {
      end = std::min(text.find('\n', begin), text.size());
      const std::string_view line = text.substr(begin, end - begin);
      ++line_;
      const Status status = ReadLine(line.substr(0, line.find("//")));
      if (!status.ok()) return WithPrefix(status, fmt::format("line {}", line_));
    }
    return std::move(module_);
  }

 private:
  Status ReadLine(std::string_view line) {
    if (line == "}") return EndKernel();
    for (const std::string_view statement : Split(line, ";")) {
      KV_RETURN_IF_ERROR(ReadStatement(statement));
    }
    return OkStatus();
  }

  Status ReadStatement(std::string_view statement) {
    const Words words = Split(statement, " \t,{}()=");
    if (words.empty()) return OkStatus();
    if (words[0].starts_with('.')) return ReadDirective(Split(statement, " \t,{}()=[]"));
    if (kernel_ == nullptr) return InvalidArgument("'{}' is outside a kernel", words[0]);
    if (words[0].starts_with("mov.") && words.size() > 3) {
      // clang takes the upper half of a word with "mov.b32 {tmp, HALF}, WORD".
      if (words[0] != "mov.b32" || words[1] != "tmp") return InvalidArgument("unknown form of mov");
      return ReadInstruction(Words{"shr.u32", words[2], words[3], "16"});
    }
    if (!words[0].ends_with(':')) return ReadInstruction(words);
    labels_[words[0].substr(0, words[0].size() - 1)] = kernel_->code.size();
    return OkStatus();
  }

  Status ReadDirective(std::span<const std::string_view> words) {
    if (words[0] == ".visible" || words[0] == ".weak") words = words.subspan(1);
    for (const char* ignored : {".version", ".target", ".address_size", ".reg", ".pragma"}) {
      if (words[0] == ignored) return OkStatus();
    }
    if (words[0] == ".entry") {
      kernel_ = &module_.kernels[std::string(words[1])];
      kernel_->name = words[1];
      kernel_->registers.assign(3, 0);
      registers_ = {{"%tid.x", kThreadX}, {"%ctaid.x", kBlockX}, {"%ctaid.y", kBlockY}};
      return OkStatus();
    }
    if (words.size() >= 6 && words[1] == ".align" && words[3] == ".b8") return ReadArray(words);
    return InvalidArgument("unknown directive '{}'", words[0]);
  }

  // ".SPACE .align N .b8 NAME[SIZE] = {BYTES}". An address is the offset in the array's space.
  Status ReadArray(std::span<const std::string_view> words) {
    KV_ASSIGN_OR_RETURN(const uint64_t alignment, ParseNumber(words[2]));
    KV_ASSIGN_OR_RETURN(const uint64_t size, ParseNumber(words[5]));
    const auto place = [&](uint64_t used) {
      return symbols_[words[4]] = (used + alignment - 1) / alignment * alignment;
    };
    if (words[0] == ".const") {
      module_.constants.resize(place(module_.constants.size()));
      for (const std::string_view word : words.subspan(6)) {
        KV_ASSIGN_OR_RETURN(module_.constants.emplace_back(), ParseNumber(word));
      }
    } else if (words[0] == ".param" && kernel_ != nullptr) {
      kernel_->parameter_bytes = place(kernel_->parameter_bytes) + size;
    } else if (words[0] == ".shared" && kernel_ != nullptr) {
      kernel_->shared_bytes = place(kernel_->shared_bytes) + size;
    } else {
      return InvalidArgument("unknown kind of array '{}'", words[0]);
    }
    return OkStatus();
  }

  Status ReadInstruction(std::span<const std::string_view> words) {
    Instruction& instruction = kernel_->code.emplace_back();
    instruction.line = line_;
    if (words[0].starts_with('@')) {
      instruction.negated = words[0].starts_with("@!");
      KV_ASSIGN_OR_RETURN(instruction.condition, RegisterOf(words[0].substr(words[0].find('%'))));
      words = words.subspan(1);
    }
    if (!Decode(words[0], instruction))
      return InvalidArgument("unknown instruction '{}'", words[0]);
    if (instruction.opcode == Opcode::kBranch) {
      branches_.emplace_back(kernel_->code.size() - 1, words[1]);
      return OkStatus();
    }
    if (instruction.condition.has_value()) return InvalidArgument("'{}' has a condition", words[0]);
    if (instruction.opcode == Opcode::kShuffle && (words[4] != "31" || words[5] != "-1")) {
      return InvalidArgument("a shuffle leaves out some lanes");
    }
    for (const std::string_view word : words.subspan(1)) {
      if (word.starts_with('[')) {
        const Words address = Split(word, "[+]");
        KV_ASSIGN_OR_RETURN(instruction.address, RegisterOf(address[0]));
        KV_ASSIGN_OR_RETURN(instruction.offset, ParseNumber(address.size() > 1 ? address[1] : "0"));
      } else {
        KV_ASSIGN_OR_RETURN(instruction.operands.emplace_back(), RegisterOf(word));
      }
    }
    if (instruction.opcode == Opcode::kArithmetic) instruction.operands.resize(4);
    return OkStatus();
  }

  StatusOr<uint32_t> RegisterOf(std::string_view word) {
    if (const auto known = registers_.find(word); known != registers_.end()) return known->second;
    uint64_t value = kUnwrittenRegister;
    if (const auto symbol = symbols_.find(word); symbol != symbols_.end()) {
      value = symbol->second;
    } else if (!word.starts_with('%') || word.back() < '0' || word.back() > '9') {
      KV_ASSIGN_OR_RETURN(value, ParseNumber(word));
    }
    kernel_->registers.push_back(value);
    return registers_[word] = kernel_->registers.size() - 1;
  }

  Status EndKernel() {
    for (const auto& [branch, label] : std::exchange(branches_, {})) {
      if (!labels_.contains(label)) return InvalidArgument("unknown label '{}'", label);
      kernel_->code[branch].target = labels_[label];
    }
    labels_.clear();
    kernel_ = nullptr;
    return OkStatus();
  }

  Module module_;
  uint32_t line_ = 0;
  std::unordered_map<std::string_view, uint64_t> symbols_;  // The addresses of arrays.
  // The kernel that is being read, and its names.
  Kernel* kernel_ = nullptr;
  std::unordered_map<std::string_view, uint32_t> registers_;
  std::unordered_map<std::string_view, uint32_t> labels_;
  std::vector<std::pair<size_t, std::string_view>> branches_;
};

}  // namespace

StatusOr<Module> Parse(std::string_view text) { return Parser().Run(text); }

}  // namespace kvasir::ptx
