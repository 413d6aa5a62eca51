// Makes the catalog's entries for Kvasir's copies, and decides which is current and what each is called.
//
// A "copy" is a GGUF file that Kvasir has converted from a "source": a folder, a file or a repository.
// The copies of all sources with one name share a folder below MODELS_FOLDER/quantized.
// Thread: any.
#ifndef KVASIR_CATALOG_COPIES_H_
#define KVASIR_CATALOG_COPIES_H_

#include <filesystem>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

// Returns the entries for one such folder. Local sources with equal weights share a copy, which then
// has an entry for each of them.
std::vector<LocalModel> ScanCopies(const std::filesystem::path& copy_folder,
                                   const CatalogPlaces& places);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_COPIES_H_
