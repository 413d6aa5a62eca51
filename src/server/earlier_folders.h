// The folders in which releases up to 0.13.0 have left stored responses, as far as they can be found.
// Thread: any; the functions wait for the disks.
#ifndef KVASIR_SERVER_EARLIER_FOLDERS_H_
#define KVASIR_SERVER_EARLIER_FOLDERS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "io/folder_disk.h"

namespace kvasir {

struct EarlierFolder {
  FolderDisk disk;
  StatusOr<bool> awaits_import;  // An error if it cannot be read.
};

// Those that 0.13.0 has noted, its default one unless a later release has used that, and those of its nodes
// without --disk. It leaves out the missing ones, and `own`.
std::vector<EarlierFolder> EarlierFolders(const FolderDisk& own = {});

// The default folder of KV, in which 0.4.0 has kept responses without noting it. nullopt if it has
// neither responses nor anything to import.
std::optional<EarlierFolder> CacheFolderWithResponses();

// Names each of EarlierFolders that awaits its import or cannot be read. It gives up on disks that hang.
void LogUnimportedFolders(const FolderDisk& own);

// Refuses to run a node beside responses that await their import: in its --disk, which may be empty, or
// in a state folder of its port.
Status CheckNodeFolders(const std::string& disk, uint16_t port);

}  // namespace kvasir

#endif  // KVASIR_SERVER_EARLIER_FOLDERS_H_
