// PanelPlacement: puts the panels of matrices on the NUMA nodes whose workers read them.
//
// The workers of a node compute the same slice of every matrix (PanelsOf). They touch its
// pages before the weights are written, which needs no privilege. A memory policy for each slice
// would exceed the kernel's limit of mappings in a large mixture of experts.
// Thread: the one that may run the team.
#ifndef KVASIR_MODEL_PANEL_PLACEMENT_H_
#define KVASIR_MODEL_PANEL_PLACEMENT_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/worker_team.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

// The panels of a matrix that lie on a NUMA node (WorkerTeam::NodeOf): whole blocks of 32 outputs.
inline Slice PanelsOf(Slice node, uint32_t panel_count) {
  return node.Of(panel_count, kActivationBlock / kPanelRows);
}

class PanelPlacement {
 public:
  // REQUIRES: `memory` is a whole HugeBuffer that was not touched yet; the team has nodes.
  PanelPlacement(std::span<std::byte> memory, WorkerTeam& team);

  // Divides a matrix among the nodes, whatever earlier calls said about its bytes.
  // REQUIRES: it lies in the memory, or has no bytes.
  void Add(const PackedMatrix& matrix);

  // Allocates all pages. They still read as zeros.
  void Apply();

 private:
  enum class PageSize : uint8_t { kHuge, kSmall };

  std::span<uint16_t> OwnersIn(size_t huge_page);
  // Touches this worker's share of its node's pages of that size.
  void Touch(int worker, PageSize size);

  std::span<std::byte> memory_;
  WorkerTeam& team_;
  size_t page_bytes_;
  std::vector<uint16_t> owners_;  // For each small page, an index into the team's nodes.
  std::vector<PageSize> sizes_;   // For the range of each huge page.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_PANEL_PLACEMENT_H_
