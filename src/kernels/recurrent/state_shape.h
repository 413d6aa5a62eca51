// StateShape: what a recurrent part keeps of the tokens before, in place of KV.
//
// Every such part has a causal convolution over each of its channels, whose last inputs it keeps.
// The delta rule and Mamba-2 also have a matrix [key_dim][head_dim] for each head
// (kernels/recurrent/recurrent.h). Several heads may share their keys and queries.
//
// A state is, in float32: the matrices in the order of their heads, each as strips of up to 32
// columns; then the inputs of the last taps - 1 tokens, the oldest first. A token's *record* is all
// that is needed to apply the token to a state again: the convolution's input, then the keys, the
// updates and the decays. Stores hold these bytes of states, so a change needs a new
// StateLayout::version.
#ifndef KVASIR_KERNELS_RECURRENT_STATE_SHAPE_H_
#define KVASIR_KERNELS_RECURRENT_STATE_SHAPE_H_

#include <cstddef>
#include <cstdint>

#include "kernels/recurrent/strip.h"
#include "kernels/rows/row_program.h"

namespace kvasir {

inline constexpr uint32_t kMaxTaps = 16;  // The newest inputs reach back at least so far.
inline constexpr uint32_t kMaxStateKeyDim = 1024;

// The matrices of a part; all zero if it has none.
struct StateHeads {
  uint32_t count = 0;  // A multiple of key_count.
  uint32_t dim = 0;
  uint32_t key_count = 0;
  uint32_t key_dim = 0;

  KVASIR_SHARED uint32_t width() const { return count * dim; }
  KVASIR_SHARED uint32_t key_width() const { return key_count * key_dim; }
  // Queries, keys and values all pass through the convolution.
  KVASIR_SHARED uint32_t channels() const { return width() + 2 * key_width(); }
  // Room for one number of each head, in whole cache lines.
  KVASIR_SHARED uint32_t padded_count() const {
    return (count + kStateStep - 1) / kStateStep * kStateStep;
  }
};

struct StateShape {
  uint32_t channels = 0;
  uint32_t taps = 0;  // Tokens that the convolution sees, the newest included.
  StateHeads heads = {};

  // Offsets and sizes in floats, all multiples of 16.
  KVASIR_SHARED size_t history_offset() const { return size_t{heads.width()} * heads.key_dim; }
  KVASIR_SHARED size_t state_floats() const {
    return history_offset() + size_t{taps - 1} * channels;
  }
  KVASIR_SHARED uint32_t keys_offset() const { return channels; }
  KVASIR_SHARED uint32_t updates_offset() const { return keys_offset() + heads.key_width(); }
  KVASIR_SHARED uint32_t decays_offset() const { return updates_offset() + heads.width(); }
  KVASIR_SHARED uint32_t record_floats() const { return decays_offset() + heads.padded_count(); }

  KVASIR_SHARED uint32_t result_width() const {
    return heads.count == 0 ? channels : heads.width();
  }
  // The convolution is divided in groups of so many channels, which never cut a head of keys.
  KVASIR_SHARED uint32_t group_channels() const {
    constexpr uint32_t kWanted = 512;
    const uint32_t head = heads.key_dim > kStateStep ? heads.key_dim : kStateStep;
    return (kWanted + head - 1) / head * head;
  }

  // Multiply-accumulates of the convolution and the matrices for one token.
  KVASIR_SHARED uint64_t macs() const { return uint64_t{taps} * channels + 3 * history_offset(); }
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_STATE_SHAPE_H_
