// The folders in which release 0.13.0 has left stored responses, as far as its state folder tells.
// Thread: any; the functions wait for the disks.
#ifndef KVASIR_SERVER_EARLIER_FOLDERS_H_
#define KVASIR_SERVER_EARLIER_FOLDERS_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "io/folder_disk.h"

namespace kvasir {

struct EarlierFolder {
  FolderDisk disk;
  StatusOr<bool> awaits_import;  // An error if it cannot be read.
};

// Those that it has noted, its default one unless a later release has used that, and those of its nodes
// without --disk. It leaves out the missing ones, and `own`.
std::vector<EarlierFolder> EarlierFolders(const FolderDisk& own = {});

// Names each that awaits its import or cannot be read. It gives up on disks that hang.
void LogUnimportedFolders(const FolderDisk& own);

// Refuses to run a node beside responses that await their import: in its --disk, which may be empty, or
// in a state folder of its port. True if those folders still have texts.
StatusOr<bool> CheckNodeFolders(const std::string& disk, uint16_t port);

}  // namespace kvasir

#endif  // KVASIR_SERVER_EARLIER_FOLDERS_H_
