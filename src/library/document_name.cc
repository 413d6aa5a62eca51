#include "library/document_name.h"

#include <utf8proc.h>

#include <algorithm>
#include <cstdlib>
#include <memory>

#include "text/utf8.h"

namespace kvasir {
namespace {

std::string NormalizedName(std::string_view path, decltype(&utf8proc_NFC) normalize) {
  std::string valid = RepairUtf8(path);
  const std::unique_ptr<utf8proc_uint8_t, void (*)(void*)> composed(
      normalize(reinterpret_cast<const utf8proc_uint8_t*>(valid.c_str())), std::free);
  const bool has_zero = valid.find('\0') != std::string::npos;  // utf8proc would stop there.
  return composed == nullptr || has_zero ? valid : reinterpret_cast<const char*>(composed.get());
}

}  // namespace

std::string DocumentName(std::string_view path) {
  const auto is_ascii = [](char byte) { return static_cast<unsigned char>(byte) < 0x80; };
  return std::ranges::all_of(path, is_ascii) ? std::string(path)
                                             : NormalizedName(path, utf8proc_NFC);
}

std::string FoldedName(std::string_view path) {
  return NormalizedName(path, utf8proc_NFKC_Casefold);
}

}  // namespace kvasir
