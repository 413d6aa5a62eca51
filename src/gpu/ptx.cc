#include "gpu/ptx.h"

#include <fmt/format.h>

namespace kvasir::gpu {
namespace {

struct EmbeddedFile {
  const char* name;
  const char* text;
};
constexpr EmbeddedFile kFiles[] = {
#include <ptx.inc>
};

// Kernels call no functions, and share only this array. So the text of one is complete by itself.
constexpr std::string_view kDeclarations =
    ".version 7.4\n.target sm_80\n.address_size 64\n.extern .shared .align 1024 .b8 "
    "shared_memory[];\n";

}  // namespace

bool HasPtx() { return kFiles[0].text[0] != 0; }

std::string PtxOfKernel(std::string_view name) {
  std::string ptx(kDeclarations);
  const std::string head = fmt::format(".visible .entry {}(", name);
  for (const EmbeddedFile& file : kFiles) {
    const std::string_view text = file.text;
    const size_t begin = text.find(head);
    if (begin == std::string_view::npos) continue;
    ptx += text.substr(begin, text.find("\n}", begin) + 2 - begin);
  }
  return ptx;
}

}  // namespace kvasir::gpu
