// The entries for Kvasir's downloads: single files in the models folder, and repositories in the hub's
// cache. Thread: any.
#ifndef KVASIR_CATALOG_DOWNLOADS_H_
#define KVASIR_CATALOG_DOWNLOADS_H_

#include <map>
#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// By name; an original is under its repository's name. A repository's GGUF files that main does not run,
// and the partial downloads beside a whole model, are entries of other revisions.
std::map<std::string, LocalModel> ScanDownloads(const CatalogPlaces& places);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_DOWNLOADS_H_
