// Remembers erasures of stored responses while the SQLite database has no room for their
// tombstones.
//
// Each such tombstone becomes a *note*: an empty file whose name has all the tombstone's fields. An
// empty file can be created even if a quota of bytes is full. These files are unrelated to
// Record::is_note. With an empty `directory`, as for a database in memory, nothing is noted.
//
//   DIRECTORY/erased-<the line of Record::Encode, with - for each space>
//   DIRECTORY/erasures-wait    exists while there are notes, so that the directory is listed only
//                              then
//
// Thread: any.
#ifndef KVASIR_STORE_RECORDS_ERASURE_NOTES_H_
#define KVASIR_STORE_RECORDS_ERASURE_NOTES_H_

#include <string>
#include <vector>

#include "store/records/record.h"

namespace kvasir {

// Writes the note. That may fail silently, so the caller must still report the erasure as
// unsaved.
void NoteErasure(const std::string& directory, const Record& tombstone);
// Returns the tombstones of all notes, also those that other processes have written.
std::vector<Record> NotedErasures(const std::string& directory);
// Removes the tombstone's note, and those of earlier tombstones with the same name.
void RemoveErasureNote(const std::string& directory, const Record& tombstone);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_ERASURE_NOTES_H_
