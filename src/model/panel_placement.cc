#include "model/panel_placement.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>

#include "base/check.h"
#include "base/huge_buffer.h"
#include "base/numa.h"

namespace kvasir {

PanelPlacement::PanelPlacement(std::span<std::byte> memory, WorkerTeam& team)
    : memory_(memory),
      team_(team),
      page_bytes_(static_cast<size_t>(::sysconf(_SC_PAGESIZE))),
      owners_((memory.size() + page_bytes_ - 1) / page_bytes_),
      sizes_((memory.size() + kHugePageBytes - 1) / kHugePageBytes, PageSize::kSmall) {}

void PanelPlacement::Add(const PackedMatrix& matrix) {
  if (matrix.bytes == nullptr) return;
  const auto offset = static_cast<size_t>(matrix.bytes - memory_.data());
  KV_CHECK_LE(offset + PackedBytes(matrix), memory_.size());
  const auto nearest_page = [&](uint32_t panel) {
    const size_t byte = offset + panel * PackedPanelBytes(matrix);
    return owners_.data() + (byte + page_bytes_ / 2) / page_bytes_;
  };
  uint16_t index = 0;
  for (const NumaNode& node : team_.nodes()) {
    const Slice crew = node.cores.Of(static_cast<uint32_t>(team_.worker_count()));
    const Slice panels = PanelsOf(crew, matrix.panel_count());
    std::fill(nearest_page(panels.begin), nearest_page(panels.end), index++);
  }
}

std::span<uint16_t> PanelPlacement::OwnersIn(size_t huge_page) {
  const size_t count = kHugePageBytes / page_bytes_;
  const std::span<uint16_t> rest = std::span(owners_).subspan(huge_page * count);
  return rest.first(std::min(count, rest.size()));
}

void PanelPlacement::Apply() {
  // A huge page lies on one node. It is worth having if that node reads seven eighths of it.
  for (size_t huge_page = 0; huge_page < sizes_.size(); ++huge_page) {
    const std::span<uint16_t> owners = OwnersIn(huge_page);
    const uint16_t middle = owners[owners.size() / 2];
    if (std::ranges::count(owners, middle) * 8 < std::ssize(owners) * 7) continue;
    std::ranges::fill(owners, middle);
    sizes_[huge_page] = PageSize::kHuge;
  }
  // With small pages of 16 or 64 KiB, the system's huge pages would span many slices.
  if (page_bytes_ > 4096) ::madvise(memory_.data(), memory_.size(), MADV_NOHUGEPAGE);
  team_.Run([this](int worker) { Touch(worker, PageSize::kHuge); });
  // The huge pages stay, and the kernel will not merge the small ones.
  ::madvise(memory_.data(), memory_.size(), MADV_NOHUGEPAGE);
  team_.Run([this](int worker) { Touch(worker, PageSize::kSmall); });
  KeepPagesInPlace(memory_);
}

void PanelPlacement::Touch(int worker, PageSize size) {
  constexpr size_t kBatchPages = 16384;
  const NumaNode& node = *team_.HomeOf(worker);
  const Slice crew = team_.NodeOf(worker);
  std::vector<void*> touched;
  for (size_t huge_page = static_cast<uint32_t>(worker) - crew.begin; huge_page < sizes_.size();
       huge_page += crew.size()) {
    if (sizes_[huge_page] != size) continue;
    const std::span<const uint16_t> owners = OwnersIn(huge_page);
    for (size_t i = 0; i < owners.size(); ++i) {
      if (&team_.nodes()[owners[i]] != &node) continue;
      std::byte& first = memory_[huge_page * kHugePageBytes + i * page_bytes_];
      first = std::byte{0};
      touched.push_back(&first);
    }
    if (touched.size() < kBatchPages) continue;
    // If the page cache fills the node, as after a download, Linux has taken pages from another.
    MovePages(touched, node);
    touched.clear();
  }
  MovePages(touched, node);
}

}  // namespace kvasir
