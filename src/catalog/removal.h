// Deletes Kvasir's models and the files that belong to them.
//
// Servers that have loaded a model keep answering with it. Thread: any, also in several processes.
#ifndef KVASIR_CATALOG_REMOVAL_H_
#define KVASIR_CATALOG_REMOVAL_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// In the folder of `copy`, removes what is no longer live: unused copies that no process holds, their
// repacked files, and the notes of missing copies. If a process writes there, that one does it later.
// Logs each copy, and each unfinished file.
void RemoveDeadFiles(const std::string& copy);
// After a conversion has failed: removes the folder that was made for `copy`, if it is empty.
void RemoveEmptyHome(const std::string& copy);

// Deletes its files, the links to them, and the folders that are empty afterwards. A copy stays for
// the other sources that share it. REQUIRES: it is Kvasir's own.
Status RemoveModel(const LocalModel& model);

// Lets a quantized copy outlast the removal of `original`, if it was made of that. Returns whether the
// copy then loses a vision encoder or an MTP layer.
bool DetachCopy(const std::string& copy, const LocalModel& original);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_REMOVAL_H_
