// Creates the folder of a store again after it was deleted, but not in the place of an unmounted disk.
// Thread: any; both functions wait for the file system.
#ifndef KVASIR_IO_PRIVATE_FOLDER_H_
#define KVASIR_IO_PRIVATE_FOLDER_H_

#include <cstdint>
#include <string>

namespace kvasir {

// The device of the folder or, if that is missing, of its nearest existing parent.
uint64_t DeviceOfFolder(const std::string& path);

// Creates the folder and its parents where they are missing, so that only this user can enter them.
// `device` is what DeviceOfFolder has returned at the start. Returns 0 if the folder exists
// afterwards, ENODEV if its nearest existing parent is on another device, or another errno.
int EnsurePrivateFolder(const std::string& path, uint64_t device);

}  // namespace kvasir

#endif  // KVASIR_IO_PRIVATE_FOLDER_H_
