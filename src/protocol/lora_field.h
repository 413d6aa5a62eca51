// llama-server's field "lora", which chooses an adapter by its id: [{"id": 1, "scale": 0.5}].
// Adapters that the list leaves out have the scale 0. Thread: pure functions.
#ifndef KVASIR_PROTOCOL_LORA_FIELD_H_
#define KVASIR_PROTOCOL_LORA_FIELD_H_

#include <cstdint>
#include <string_view>
#include <vector>

namespace kvasir {

class RequestFields;

inline constexpr double kMaxLoraScale = 100.0;

// With these, clients choose an adapter at SGLang, TGI, LoRAX, mlx-lm, TensorRT-LLM and others.
inline constexpr std::string_view kForeignAdapterFields[] = {
    "lora_path", "lora_name",  "lora_id",      "lora_request", "lora_config",    "adapter",
    "adapters",  "adapter_id", "adapter_name", "adapter_path", "merged_adapters"};

struct LoraScale {
  uint32_t id = 0;
  float scale = 0.0f;
};

// Leaves `out` empty if the field is absent or empty. More than one scale other than 0 is an error.
void ReadLoraField(RequestFields& fields, std::vector<LoraScale>* out);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_LORA_FIELD_H_
