#include "store/block_store.h"

#include <algorithm>

namespace kvasir {

StoreOffer StoreOffer::Share() const {
  return {root,   run,     name,    index,   group,   used_at, buffer.Share(),
          repair, replace, holders, sealing, receipt, member};
}

std::span<const std::byte> StoreOffer::Sealed(const BlockCodec& codec) const {
  const std::span<std::byte> sealed = buffer.bytes().first(codec.sealed_bytes(group));
  std::call_once(*sealing, [&] {
    codec.Seal(codec.StoredName(name, group), group, sealed);
    // The buffer may still have the end of a longer block.
    const size_t end = std::min(buffer.bytes().size(), BlockBuffers::WholePages(sealed.size()));
    std::fill_n(sealed.data() + sealed.size(), end - sealed.size(), std::byte{0});
  });
  return sealed;
}

}  // namespace kvasir
