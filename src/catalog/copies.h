// The entries for one folder of Kvasir's copies: which copy is current, and what each is called.
// Thread: any.
#ifndef KVASIR_CATALOG_COPIES_H_
#define KVASIR_CATALOG_COPIES_H_

#include <filesystem>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

// A copy that several local sources share has an entry for each.
std::vector<LocalModel> ScanCopies(const std::filesystem::path& home, const CatalogPlaces& places);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_COPIES_H_
