// Deletes Kvasir's models and the files that belong to them.
//
// A "copy" is a GGUF file that Kvasir has converted from a "source": a folder, a file or a repository.
// Small sidecar files beside it record its sources, checksum and settings. One folder holds the copies
// of all sources with the same name. A parameter `copy` is the path of the GGUF file.
//
// Servers that have loaded a model keep answering with it. Thread: any, also in several processes.
#ifndef KVASIR_CATALOG_REMOVAL_H_
#define KVASIR_CATALOG_REMOVAL_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// Collects the garbage in the folder of `copy`. Deletes each copy that lists no source any more and
// that no process is about to load, with the cache of its repacked weights. Also deletes unfinished
// files, and the sidecar files of missing copies. Logs the deleted copies. Does nothing if another
// process is writing to the folder, because that process collects the garbage afterwards. `copy`
// itself need not exist.
void RemoveDeadFiles(const std::string& copy);

// Removes the folder that was made for `copy`, if it is empty. Call it after a conversion has failed.
void RemoveEmptyCopyFolder(const std::string& copy);

// Deletes the model's files, the links to them, and the folders that are empty afterwards. A copy that
// other sources share stays, and only loses this source.
// REQUIRES: Kvasir has downloaded or made the model.
Status RemoveModel(const LocalModel& model);

// Call it before `original`, the entry of a download, is removed. If `copy` was converted from
// that, this saves the settings that the copy needs to run alone. The result does not report
// success. It is true if the copy will lose a vision encoder or an MTP head, which only the
// original has.
bool DetachCopy(const std::string& copy, const LocalModel& original);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_REMOVAL_H_
