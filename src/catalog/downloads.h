// Makes the catalog's entries for Kvasir's downloads: single files in the models folder, and
// repositories in Hugging Face's cache. Thread: any.
#ifndef KVASIR_CATALOG_DOWNLOADS_H_
#define KVASIR_CATALOG_DOWNLOADS_H_

#include <map>
#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// Returns the entries by these keys:
//
//   FILE                       a single file
//   OWNER/REPO                 a repository's safetensors; the entry's own name also has a type
//   OWNER/REPO:TYPE            the GGUF files of one weight type that the branch main uses
//   OWNER/REPO@REVISION:TYPE   GGUF files that main does not use, or a partial download beside a
//                              complete model
//
// REVISION is a branch that uses the files, or else the commit that they were downloaded from.
std::map<std::string, LocalModel> ScanDownloads(const CatalogPlaces& places);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_DOWNLOADS_H_
