// The names of the files and folders that Kvasir keeps, apart from models (hub/file_names.h).
// They are stored formats, so none may change. docs/dev/FORMATS.md describes their contents.
#ifndef KVASIR_IO_KEPT_FILES_H_
#define KVASIR_IO_KEPT_FILES_H_

namespace kvasir::kept_files {

// In each folder that an option names.
inline constexpr const char* kFolderId = "folder-id";  // io/folder_disk.h

// In a folder of KV, beside a folder for each root (store/disk/disk_files.h).
inline constexpr const char* kJournal = "lock";
inline constexpr const char* kUnfinishedBlockStart = "writing-";
inline constexpr const char* kDroppedRootStart = "dropped-";
inline constexpr const char* kOwnerFolderStart = "owner-";
inline constexpr const char* kOwnerNoteStart = "of-";
inline constexpr const char* kClearTimes = "answer-clears";       // door/clear_times.h
inline constexpr const char* kPromptsFolder = "prompts";          // library/prompt_folder.h
inline constexpr const char* kCheckedForOldBlocks = "since-0.4";  // store/records/old_blocks.h
inline constexpr const char* kHadOldBlocks = "upgraded";

// The kinds of marks, with which their names begin (store/mark_files.h).
inline constexpr const char* kClearMarks = "clear";
inline constexpr const char* kSweptMarks = "swept";
inline constexpr const char* kLateMarks = "late";
inline constexpr const char* kUnfinishedMarkStart = "new-mark-";

// In a storage node's folder, beside its KV.
inline constexpr const char* kTombstones = "tombstones";
inline constexpr const char* kClusterMap = "cluster-map";
inline constexpr const char* kFirstQuota = "first-quota";

// In a folder of stored responses.
inline constexpr const char* kResponseDatabase = "responses.db";
inline constexpr const char* kPostgresOutbox = "postgresql";  // A folder with such a database.
inline constexpr const char* kErasureNoteStart = "erased-";   // store/records/erasure_notes.h
inline constexpr const char* kErasuresWait = "erasures-wait";
inline constexpr const char* kImportMark = "imported";  // store/import/import_source.h

// In the state folder (io/home_path.h).
inline constexpr const char* kResponsesFolder = "responses";
inline constexpr const char* kMarksFolder = "clears";
inline constexpr const char* kMountsFolder = "mounts";  // A record for each folder, and its id.
inline constexpr const char* kIdRecordEnd = ".id";
inline constexpr const char* kLibraryRecordEnd = ".library";  // library/folder_record.h
inline constexpr const char* kChatHistory = "chat_history";

// Only earlier releases have written these, and the import reads them.
inline constexpr const char* kRemoteOutbox = "remote";           // In a folder of responses.
inline constexpr const char* kFolderNotes = "response-folders";  // In the state folder.
inline constexpr const char* kNodeFolders = "nodes";             // There too.
inline constexpr const char* kNodeFolderLock = "in-use";         // In each of those.

}  // namespace kvasir::kept_files

#endif  // KVASIR_IO_KEPT_FILES_H_
