// Notes of the folders in which this user's servers have stored data, so that a server still finds it
// after its options have changed.
//
//   NOTES/<32 hexadecimal digits>    holds the absolute path of one folder, whose digest is the name
//
// A running server claims the note of its folder, which shows that the folder is no earlier one.
// Thread: any; the functions wait for the disk.
#ifndef KVASIR_STORE_RECORDS_FOLDER_NOTES_H_
#define KVASIR_STORE_RECORDS_FOLDER_NOTES_H_

#include <map>
#include <memory>
#include <string>

#include "io/descriptor.h"

namespace kvasir {

// Writes the note, and claims it while the result lives. nullptr: it cannot be written.
std::shared_ptr<Descriptor> NoteFolder(const std::string& notes, const std::string& folder);
bool IsFolderNoteClaimed(const std::string& note);  // False for an empty path.

// The paths of the notes, by folder. It logs how to remove the note of an unmounted disk. That of a
// missing or unmounted folder goes by itself, once no server has used or seen the folder for 30 days.
std::map<std::string, std::string> ReadFolderNotes(const std::string& notes);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_FOLDER_NOTES_H_
