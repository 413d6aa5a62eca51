#include "hub/gguf_adapter.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "gguf/quoted_text.h"
#include "io/mapped_file.h"

namespace kvasir {
namespace {

constexpr std::string_view kGgufInvocationKey = "adapter.alora.invocation_tokens";

std::vector<float> DequantizedFactor(const GgufTensor& tensor) {
  std::vector<float> values(tensor.rows() * tensor.cols());
  DequantizeRow(tensor.format, tensor.bytes, values);
  return values;
}

// Both factors are added when A comes. An alpha of 0 stands for a scale of 1.
Status AddGgufFactor(const GgufTensor& tensor, const GgufFile& gguf, double alpha,
                     const std::shared_ptr<const MappedFile>& file, AdapterSource& source) {
  const std::string name(tensor.name.substr(0, tensor.name.rfind(".lora_")));
  const GgufTensor* const a = gguf.FindTensor(name + ".lora_a");
  const GgufTensor* const b = gguf.FindTensor(name + ".lora_b");
  if ((&tensor != a && &tensor != b) || name.starts_with("token_embd.") || tensor.dims[2] > 1) {
    return Unimplemented("is no factor of a linear layer, so it cannot apply per request; {}",
                         kMergeAdvice);
  }
  if (a == nullptr || b == nullptr) return InvalidArgument("its other factor is missing");
  const uint64_t rank = a->rows();
  if (b->cols() != rank)
    return InvalidArgument("its factors must be two matrices of the same rank");
  if (&tensor == b) return OkStatus();
  const auto scale = static_cast<float>(alpha == 0 ? 1 : alpha / static_cast<double>(rank));
  const auto read = [file, left = *b, right = *a] {
    return AdapterSource::Values{DequantizedFactor(right), DequantizedFactor(left)};
  };
  source.updates[name] = {std::string(a->name), b->rows(), a->cols(), rank, scale, read};
  return OkStatus();
}

}  // namespace

StatusOr<AdapterSource> ReadGgufAdapter(const std::string& path, const GgufFile& base) {
  KV_ASSIGN_OR_RETURN(MappedFile opened, MappedFile::Open(path));
  const auto file = std::make_shared<const MappedFile>(std::move(opened));
  if (path.ends_with(".safetensors")) {
    return InvalidArgument("is only a part of a PEFT adapter; name its folder");
  }
  KV_ASSIGN_OR_RETURN(const GgufFile gguf, GgufFile::Parse(file->bytes()));
  if (gguf.FindString("general.type") != "adapter" || gguf.FindString("adapter.type") != "lora") {
    return InvalidArgument("is no LoRA adapter; name a PEFT folder, or its conversion to GGUF");
  }
  KV_ASSIGN_OR_RETURN(const std::string_view own, gguf.GetString("general.architecture"));
  if (const auto other = base.FindString("general.architecture").value_or(""); own != other) {
    return InvalidArgument("is for a base of the architecture {}, not {}", Quoted(own),
                           Quoted(other));
  }
  if (gguf.tensors().empty()) return InvalidArgument("has no tensors");
  AdapterSource source;
  KV_ASSIGN_OR_RETURN(const GgufNumbers invocation, gguf.GetNumbers(kGgufInvocationKey));
  for (uint64_t i = 0; i < invocation.size(); ++i) {
    const int64_t token = std::clamp<int64_t>(invocation.Int(i), -1, INT32_MAX);
    source.invocation.push_back(TokenId{static_cast<int32_t>(token)});
  }
  KV_ASSIGN_OR_RETURN(const double alpha, gguf.GetFloatOr("adapter.lora.alpha", 0));
  for (const GgufTensor& tensor : gguf.tensors()) {
    KV_RETURN_IF_ERROR(WithPrefix(AddGgufFactor(tensor, gguf, alpha, file, source),
                                  "tensor " + Quoted(tensor.name, 120)));
  }
  return source;
}

bool IsActivatedGgufAdapter(const std::string& path) {
  const StatusOr<MappedFile> file = MappedFile::Open(path);
  const StatusOr<GgufFile> gguf = file.ok() ? GgufFile::Parse(file->bytes()) : file.status();
  return gguf.ok() && !gguf->GetNumbers(kGgufInvocationKey).value_or(GgufNumbers()).empty();
}

}  // namespace kvasir
