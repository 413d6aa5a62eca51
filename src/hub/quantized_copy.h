// QuantizedCopy: the file in which Kvasir keeps a hub folder, or a GGUF file, in one type.
//
// Only its tensors are used, and they depend only on the folder's weights, adapter and config.json. A note beside
// the file lists the versions of these that are known to give its tensors. An unknown version with unknown
// content is quantized, and the result is dropped if an earlier copy has the same tensors.
// The copy of a GGUF file is used whole, with its metadata, so every change of that file replaces it.
// This class deletes no earlier copy: catalog/replacement.h decides that.
// Several processes may ask for a copy at once. Thread: any.
#ifndef KVASIR_HUB_QUANTIZED_COPY_H_
#define KVASIR_HUB_QUANTIZED_COPY_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"
#include "hub/copy_source.h"
#include "hub/repo_name.h"
#include "io/descriptor.h"
#include "io/writer_lock.h"

namespace kvasir {

class QuantizedCopy {
 public:
  // True once another machine has taken over from this suspended process. A writer must then stop.
  using LostLock = std::function<bool()>;
  using Writer = std::function<Status(const std::string& path, const LostLock& has_lost_lock)>;

  // `repo` is OWNER/REPO, or empty for a folder of the user's. `folder` may be a GGUF file.
  QuantizedCopy(std::string models_folder, const std::string& folder, std::string repo,
                std::string type);

  const std::string& version() const { return version_; }  // As in CopySource.
  // Where the copy is, or would be written.
  std::string Path() const;
  // Returns its path. If it is missing or damaged, `write` is called first. If earlier weights have
  // returned to the folder, it serves for several models, and so its copies are kept from now on.
  StatusOr<std::string> Get(const Writer& write) const;

  static std::vector<CopySource> SourcesOf(const std::string& copy);  // The oldest first.
  // The folder that a copy was last made of. Empty if that is not known.
  static std::string FolderOf(const std::string& copy);
  // Whether `path` is one of the copies in this models folder.
  static bool IsKept(const std::string& path, const std::string& models_folder);
  static std::string NameOf(const std::string& copy);  // LABEL:TYPE or OWNER/REPO:TYPE.
  // A CachedDigest that says that the copy has computed finite logits.
  static std::string CheckedPath(const std::string& copy) { return copy + ".checked"; }
  // For the SavedSettings of one of its folders. Folders with the same tensors may differ in those.
  static std::string SettingsPath(const std::string& copy, const std::string& folder);
  // Whether the copy has the bytes that were written. Reads it only if it was touched.
  static bool IsIntact(const std::string& copy);
  // Makes IsIntact read it again.
  static void Distrust(const std::string& copy);

  // The files of a folder or a GGUF model that decide its answers.
  static std::vector<std::string> InputsOf(const std::string& folder);
  // Whether the weights of a copy's folder are gone. False for an empty name.
  static bool LacksWeights(const std::string& folder);

  // The revisions of its repository that have led to a copy.
  static std::vector<std::string> RevisionsOf(const std::string& copy);
  static void NoteRevision(const std::string& copy, const std::string& revision);
  // Commits can share a copy, but differ in their settings. Returns the snapshot whose settings should
  // outlast the original, which is main's if possible. Only its revisions stay in the note.
  static std::string BindToSnapshot(const std::string& copy, const std::string& hub_cache);

  // Excludes other writers from the folder of a label's copies. Null if that is missing, or busy
  // without `waits`, or after Ctrl-C.
  static std::unique_ptr<WriterLock> Lock(const std::string& home, bool waits);
  // Takes a folder out of the note. REQUIRES: Lock.
  static Status Release(const std::string& copy, const std::string& folder);
  // Changes a folder's lines of the note. REQUIRES: Lock.
  static Status EditSources(const std::string& copy, const std::string& folder,
                            const std::function<void(CopySource&)>& edit);
  // Makes `other` a source with the settings of `folder`, unless it is one already. REQUIRES: Lock.
  static Status Share(const std::string& copy, const std::string& folder, const std::string& other);
  // Logs once that setting CopySource::is_kept has failed, unless the folder is read-only.
  static void WarnIfNotKept(const std::string& copy, const Status& status);
  // Whether all its sources were released. A copy of release 0.3.0 has no note, and is not unused.
  static bool IsUnused(const std::string& copy);
  // For a process that has yet to load `path`. If that is a copy, it stays while the result lives.
  static std::unique_ptr<Descriptor> Hold(const std::string& path);

 private:
  std::vector<std::string> Siblings() const;  // The copies of this label and type.
  // The folder's lines in their notes, each with its copy, the oldest first. A repository has none.
  std::vector<std::pair<std::string, CopySource>> History() const;
  bool NeedsNote(const std::string& copy) const;
  std::string HashContent() const;
  std::string FindByContent(std::string* content) const;
  StatusOr<std::string> GetLocked(const Writer& write, const LostLock& has_lost_lock) const;
  StatusOr<std::string> Write(const std::string& path, const Writer& write,
                              const LostLock& has_lost_lock) const;
  void Note(const std::string& copy, std::string content) const;

  std::string models_folder_;
  std::string repo_;
  std::string type_;
  bool is_file_;
  std::string folder_;
  std::string home_;      // The folder of the copies.
  std::string new_path_;  // For a copy that is written now.
  std::string version_;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_QUANTIZED_COPY_H_
