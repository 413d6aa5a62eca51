// Lets the old name of a model's folder lead to the new one, after the user has renamed or moved it.
//
// Kvasir caches the GGUF files that it converts from a folder (its "copies") under the last component
// of the folder's path. So there are two cases:
//
//   rename   a/run to a/best   The new name gets new copies. The old ones stay, each with a sidecar
//                              file that has the new path.
//   move     a/run to b/run    The new path takes over the copies (replacement.h). Only a record of the
//                              move stays, for servers that know the old path.
//
// A parameter `copy` is the path of a copy's GGUF file, and `models_folder` is Kvasir's own folder
// (CatalogPlaces::models_folder).
//
// Thread: any, also in several processes.
#ifndef KVASIR_CATALOG_RENAMES_H_
#define KVASIR_CATALOG_RENAMES_H_

#include <string>

#include "base/status.h"
#include "hub/copy_source.h"

namespace kvasir {

// Records that source.folder is the new name of each vanished folder whose files it now has. Call
// it when a copy of that folder has first computed finite logits, which shows that its weights
// work. Cost: reads the sidecar files of all copies.
void NoteRenames(const CopySource& source, const std::string& models_folder);
// Returns the new path of `folder`, from which `copy` was converted. It is empty if the folder was not
// renamed, or if the new path has no weights either.
std::string RenamedPathOf(const std::string& copy, const std::string& folder);
// Deletes the records that `folder` was renamed or moved, once it has weights again. `copy` is any of
// its copies.
void ForgetRename(const std::string& copy, const std::string& folder);

// Records that the folder `from` was moved to `to`. Earlier moves to `from` now lead to `to` as
// well.
Status NoteMove(const std::string& from, const std::string& to, const std::string& models_folder);
// Returns the path to which `folder` was moved, or an empty string.
std::string MovedPathOf(const std::string& folder, const std::string& models_folder);
// Deletes the records of all moves that lead to `folder`.
void ForgetMovesTo(const std::string& folder, const std::string& models_folder);

// Returns the warning for the log if a move or rename could not be recorded, because of `status`.
std::string UnrecordedMoveWarning(const std::string& from, const std::string& to,
                                  const Status& status);

// A symbolic link such as `latest` has no copies of its own, because they belong to its target. This
// records `folder` as the link's last working target; call it when that has computed finite logits.
// `typed` is the user's argument. Nothing is recorded unless it is LINK:TYPE and leads to `folder`.
void NoteLinkTarget(const std::string& typed, const std::string& folder,
                    const std::string& models_folder);
// Returns the folder that NoteLinkTarget has last recorded for `typed`, or an empty string.
std::string LastLinkTargetOf(const std::string& typed, const std::string& models_folder);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_RENAMES_H_
