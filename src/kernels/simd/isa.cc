#include "kernels/simd/isa.h"

#if defined(__x86_64__)
#include <cpuid.h>
#include <sys/syscall.h>
#include <unistd.h>
#elif defined(__aarch64__)
#include <asm/hwcap.h>  // glibc 2.28 itself lacks HWCAP2_I8MM.
#include <sys/auxv.h>
#endif

#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <string>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr std::string_view kIsaNames[] = {"scalar", "avx2", "avx_vnni", "avx512bw",
                                          "avx512", "amx",  "neon",     "i8mm"};  // By Isa.

// Whether a first build has left out the set's kernels, because its processor lacked the set.
bool IsLeftOut(Isa isa) {
#ifdef KVASIR_WITHOUT_AVX_VNNI
  if (isa == Isa::kAvxVnni) return true;
#endif
#ifdef KVASIR_WITHOUT_AVX512BW
  if (isa == Isa::kAvx512bw) return true;
#endif
#ifdef KVASIR_WITHOUT_AVX512
  if (isa == Isa::kAvx512) return true;
#endif
#ifdef KVASIR_WITHOUT_AMX
  if (isa == Isa::kAmx) return true;
#endif
  return false;
}

#if defined(KVASIR_EMULATED_TILES)  // By tests/avx512.
bool MayUseTiles() { return true; }
#elif defined(__x86_64__)
// A process must ask Linux for AMX's registers. Kernels before 5.16 and some sandboxes refuse.
bool MayUseTiles() {
  constexpr unsigned kTileAndInt8 = 3u << 24;
  constexpr long kRequestPermission = 0x1023, kTileData = 18;
  unsigned eax = 0, ebx = 0, ecx = 0, edx = 0;
  return __get_cpuid_count(7, 0, &eax, &ebx, &ecx, &edx) != 0 &&
         (edx & kTileAndInt8) == kTileAndInt8 &&
         syscall(SYS_arch_prctl, kRequestPermission, kTileData) == 0;
}
#endif

// A set that this architecture has kernels for, and whether the processor runs them.
struct BuiltIsa {
  Isa isa;
  bool runs;
};

// Slowest first.
std::vector<BuiltIsa> BuiltIsas() {
#if defined(__x86_64__)
  // __builtin_cpu_supports("f16c") does not compile with clang 14.
  unsigned eax = 0, ebx = 0, ecx = 0, edx = 0;
  const bool f16c = __get_cpuid(1, &eax, &ebx, &ecx, &edx) != 0 && (ecx & bit_F16C) != 0;
  const bool avx2 = __builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma") && f16c;
  const bool avx512bw = avx2 && __builtin_cpu_supports("avx512f") &&
                        __builtin_cpu_supports("avx512bw") && __builtin_cpu_supports("avx512vl") &&
                        __builtin_cpu_supports("avx512dq");
  const bool avx512 = avx512bw && __builtin_cpu_supports("avx512vnni");
  const bool vnni =
      avx2 && __get_cpuid_count(7, 1, &eax, &ebx, &ecx, &edx) != 0 && (eax & bit_AVXVNNI) != 0;
  return {{Isa::kScalar, true},       {Isa::kAvx2, avx2},     {Isa::kAvxVnni, vnni},
          {Isa::kAvx512bw, avx512bw}, {Isa::kAvx512, avx512}, {Isa::kAmx, avx512 && MayUseTiles()}};
#elif defined(__aarch64__)
  const bool sdot = (getauxval(AT_HWCAP) & HWCAP_ASIMDDP) != 0;
  const bool smmla = sdot && (getauxval(AT_HWCAP2) & HWCAP2_I8MM) != 0;
  return {{Isa::kScalar, true}, {Isa::kNeon, sdot}, {Isa::kI8mm, smmla}};
#else
  return {{Isa::kScalar, true}};
#endif
}

bool CpuRuns(Isa isa) {
  const std::vector<Isa> isas = SupportedIsas();
  return std::find(isas.begin(), isas.end(), isa) != isas.end();
}

struct Choice {
  std::atomic<Isa> isa{Isa::kScalar};

  Choice() {
    isa = SupportedIsas().back();
    const char* wanted = std::getenv("KVASIR_ISA");
    if (wanted == nullptr || *wanted == '\0') return;
    const std::optional<Isa> parsed = IsaFromName(wanted);
    if (parsed.has_value() && CpuRuns(*parsed)) isa = *parsed;
  }
};

Choice& TheChoice() {
  static Choice choice;
  return choice;
}

thread_local uint32_t step_rows = 0;

}  // namespace

std::string_view IsaName(Isa isa) { return kIsaNames[static_cast<size_t>(isa)]; }

std::optional<Isa> IsaFromName(std::string_view name) {
  for (size_t i = 0; i < std::size(kIsaNames); ++i) {
    if (kIsaNames[i] == name) return static_cast<Isa>(i);
  }
  return std::nullopt;
}

std::string IsaNames() {
  const std::vector<BuiltIsa> built = BuiltIsas();
  std::string names;
  for (size_t i = built.size(); i-- > 0;) {
    names += IsaName(built[i].isa);
    if (i > 0) names += i == 1 ? " or " : ", ";
  }
  return names;
}

std::vector<Isa> SupportedIsas() {
  std::vector<Isa> isas;
  for (const BuiltIsa& built : BuiltIsas()) {
    if (built.runs && !IsLeftOut(built.isa)) isas.push_back(built.isa);
  }
  return isas;
}

std::vector<Isa> LeftOutIsas() {
  std::vector<Isa> isas;
  for (const BuiltIsa& built : BuiltIsas()) {
    if (built.runs && IsLeftOut(built.isa)) isas.push_back(built.isa);
  }
  return isas;
}

Isa ActiveIsa() { return TheChoice().isa.load(std::memory_order_relaxed); }

void SetActiveIsa(Isa isa) {
  KV_CHECK(CpuRuns(isa));
  TheChoice().isa.store(isa, std::memory_order_relaxed);
}

Isa IsaForRows(uint32_t rows) {
  const Isa isa = ActiveIsa();
  return isa == Isa::kAvx512bw && rows < kMinWideRows ? Isa::kAvx2 : isa;
}

StepRows::StepRows(uint32_t rows, uint32_t f16_tokens) : before_(step_rows) {
  step_rows = f16_tokens >= kMinWideF16Tokens ? std::max(rows, kMinWideRows) : rows;
}

StepRows::~StepRows() { step_rows = before_; }

Isa StepIsa() { return IsaForRows(step_rows); }

}  // namespace kvasir
