// Which shapes of states (kernels/recurrent/state_shape.h) the kernels can compute.
#ifndef KVASIR_MODEL_LAYERS_STATE_SHAPE_H_
#define KVASIR_MODEL_LAYERS_STATE_SHAPE_H_

#include <cstdint>

#include "base/status.h"
#include "kernels/recurrent/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

// The sizes that follow from `heads` REQUIRE that this passes.
Status CheckHeads(const StateHeads& heads);

// Fails unless a convolution may see so many tokens.
Status CheckTaps(uint32_t taps);

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_STATE_SHAPE_H_
