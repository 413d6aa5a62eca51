// Any bytes as a safetensors file or as an index of shards. Accepted tensors are converted by the
// rules of a family, which must stay inside the file.
#include <cstddef>
#include <span>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "hub/safetensors.h"
#include "hub/tensor_table.h"
#include "tests/fuzz/fuzz_target.h"

KVASIR_FUZZ_TARGET(safetensors) {
  const auto index = kvasir::ReadShardIndex({reinterpret_cast<const char*>(data), size});
  if (index.ok()) {
    for (const auto& [tensor, file] : *index)
      KV_CHECK(file.find('/') == std::string::npos && file != "..");
  }
  const auto tensors = kvasir::ReadSafetensors("file", std::as_bytes(std::span(data, size)));
  if (!tensors.ok()) return;
  kvasir::TensorTable table(*tensors, /*layer_count=*/2);
  table.Layers("self_attn.q_proj", "attn_q", kvasir::InterleavedPairs(4));
  table.Model("norm", "output_norm", kvasir::PlusOne);
  const auto views = table.Finish();
  if (!views.ok()) return;
  for (const auto& [name, view] : *views) {
    std::vector<std::byte> bytes(view.byte_count());
    view.Read(0, bytes, [&](std::span<const std::byte> read) {
      const auto* begin = reinterpret_cast<const uint8_t*>(read.data());
      KV_CHECK(begin >= data && begin + read.size() <= data + size);
    });
  }
}
