#include "io/text_encoding.h"

#define ZLIB_CONST
#include <zlib.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <memory>

#include "base/check.h"

namespace kvasir {
namespace {

struct TextSignature {
  std::string_view start;
  const char* meaning;
};

constexpr TextSignature kNotText[] = {
    {"PK\x03\x04",
     "a ZIP archive or an office document; unpack it, or save it as plain text or CSV"},
    {"\xD0\xCF\x11\xE0", "an office document; save it as plain text or CSV"},
    {"{\\rtf1", "an RTF document; save it as plain text"},
    {"%PDF-", "a PDF document; save it as plain text"},
    {"PAR1\x15", "a Parquet file; save it as CSV"},
    {"\x28\xB5\x2F\xFD", "packed by zstd; unpack it"},
    {"\xFD\x37zXZ", "packed by xz; unpack it"},
    {"BZh91AY&SY", "packed by bzip2; unpack it"},
    {"GGUF\x03", "a model file, which is invalid UTF-8; give a text file"}};

}  // namespace

Status CheckIsText(std::string_view start, bool takes_sources) {
  for (const TextSignature& signature : kNotText) {
    if (signature.start.front() == '{' && takes_sources) continue;
    if (start.starts_with(signature.start)) return InvalidArgument("is {}", signature.meaning);
  }
  return OkStatus();
}

Status Gunzip(std::string_view packed, const PieceSink& sink) {
  z_stream stream{};
  KV_CHECK_EQ(::inflateInit2(&stream, MAX_WBITS + 16), Z_OK);  // 16 selects gzip's framing.
  const std::unique_ptr<z_stream, int (*)(z_stream*)> end(&stream, ::inflateEnd);
  std::array<char, size_t{32} << 10> piece{};
  while (true) {
    stream.next_in = reinterpret_cast<const Bytef*>(packed.data());
    stream.avail_in = static_cast<uInt>(std::min<size_t>(packed.size(), UINT32_MAX));
    stream.next_out = reinterpret_cast<Bytef*>(piece.data());
    stream.avail_out = piece.size();
    const uInt offered = stream.avail_in;
    const int result = ::inflate(&stream, Z_NO_FLUSH);
    packed.remove_prefix(offered - stream.avail_in);
    if (result != Z_OK && result != Z_STREAM_END) {
      return InvalidArgument("{}", stream.msg == nullptr ? "it is cut off" : stream.msg);
    }
    if (!sink({piece.data(), piece.size() - stream.avail_out})) return OkStatus();
    if (result != Z_STREAM_END) continue;
    if (packed.empty()) return OkStatus();
    ::inflateReset(&stream);  // Another member follows.
  }
}

}  // namespace kvasir
