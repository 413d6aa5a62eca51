// llama-server's field "lora", which chooses an adapter by its id: [{"id": 1, "scale": 0.5}].
// Adapters that the list leaves out have the scale 0. Thread: pure functions.
#ifndef KVASIR_PROTOCOL_LORA_FIELD_H_
#define KVASIR_PROTOCOL_LORA_FIELD_H_

#include <cstdint>
#include <vector>

namespace kvasir {

class RequestFields;

struct LoraScale {
  uint32_t id = 0;
  float scale = 0.0f;
};

// Leaves `out` empty if the field is absent or empty. More than one scale other than 0 is an error.
void ReadLoraField(RequestFields& fields, std::vector<LoraScale>* out);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_LORA_FIELD_H_
