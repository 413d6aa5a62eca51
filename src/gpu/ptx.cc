#include "gpu/ptx.h"

#include <fmt/format.h>
#include <zstd.h>

#include "base/check.h"

namespace kvasir::gpu {
namespace {

// The text has megabytes, which a process without a GPU should not pay for.
constexpr struct {
  std::string_view frame;
  size_t text_size;
} kCompressed = {
#include <ptx.inc>
};

std::string Decompress() {
  std::string text(kCompressed.text_size, '\0');
  const size_t size = ::ZSTD_decompress(text.data(), text.size(), kCompressed.frame.data(),
                                        kCompressed.frame.size());
  KV_CHECK_EQ(size, text.size());
  return text;
}

// Kernels call no functions, and share only this array. So the text of one is complete by itself.
constexpr std::string_view kDeclarations =
    ".version 7.4\n.target sm_80\n.address_size 64\n.extern .shared .align 1024 .b8 "
    "shared_memory[];\n";

}  // namespace

bool HasPtx() { return kCompressed.text_size != 0; }

std::string PtxOfKernel(std::string_view name) {
  static const std::string text = Decompress();
  std::string ptx(kDeclarations);
  const size_t begin = text.find(fmt::format(".visible .entry {}(", name));
  if (begin != std::string::npos) ptx.append(text, begin, text.find("\n}", begin) + 2 - begin);
  return ptx;
}

}  // namespace kvasir::gpu
