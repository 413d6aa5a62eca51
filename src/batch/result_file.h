// ResultFile: the output of a batch, in OpenAI's format. It is also the journal from which a job resumes.
//
// A result's id has the digest of its row. Results are appended as they come, and sorted at the end.
// Invariant: a successful result leaves the file only after it has been saved in replaced_path().
// Thread:    one at a time; Sync from any.
#ifndef KVASIR_BATCH_RESULT_FILE_H_
#define KVASIR_BATCH_RESULT_FILE_H_

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "batch/answer_flaws.h"
#include "batch/answering_model.h"
#include "batch/append_file.h"
#include "batch/request_file.h"
#include "io/file_lease.h"

namespace kvasir {

struct RowResult {
  bool ok() const { return !body.empty(); }

  int status = 0;  // 0: no complete reply came.
  std::string request_id = {};
  std::string body = {};  // A JSON object on one line. Empty if the row has failed.
  std::string error_code = {};
  std::string error_message = {};
  std::string tags =
      {};  // These three are the reply's kModelField, kOmittedField and kDocumentField.
  std::string omitted = {};
  std::string document = {};
};

class ResultFile {
 public:
  // Creates or reads the file, locks it, and drops a torn last line. It leaves a file with other
  // content unchanged. `requests` must outlive it. REQUIRES: `path` is no symbolic link.
  static StatusOr<std::unique_ptr<ResultFile>> Open(const std::string& path,
                                                    const RequestFile& requests);

  bool HasSucceeded(size_t row) const { return latest_[row].ok; }
  const AnswerFlaws& FlawsOf(size_t row) const { return latest_[row].flaws; }
  // The models of the results that count, by the name in their rows.
  const std::map<std::string_view, AnsweringModel>& models() const { return models_; }
  // The models of the results whose rows were changed or removed, by their own names.
  const std::map<std::string, AnsweringModel>& former_models() const { return former_models_; }
  // Successful results whose ids the input lacks. They stay, at the end of the file.
  size_t surplus_count() const { return surplus_.size(); }
  // Successful results that give way to another for their id. Finish moves them to a new file.
  size_t replaced_count() const { return replaced_.size(); }
  std::string replaced_path() const;

  Status Add(size_t row, const RowResult& result, const AnsweringModel& model);
  Status Sync() const { return file_.Sync(); }
  // Replaces the file by one in the input's order. REQUIRES: each row has a result; the last call.
  Status Finish() const;

 private:
  struct Entry {
    FileExtent line;  // Without its end.
    bool ok = false;
    AnswerFlaws flaws = {};
  };

  ResultFile(int descriptor, const std::string& path, const RequestFile& requests)
      : path_(path),
        requests_(requests),
        file_(descriptor, path),
        latest_(requests.rows().size()) {}

  Status Lock();
  bool AwaitLease(bool has_lock);
  Status ReadEarlier();
  bool NoteEarlier(std::string_view line, uint64_t offset);  // False if it is no result.
  Status WriteLines(std::span<const FileExtent> lines, const std::string& path) const;

  const std::string path_;
  const RequestFile& requests_;
  AppendFile file_;
  FileLease lease_{path_};                     // Taken only where locks do not reach all machines.
  std::vector<Entry> latest_;                  // By row.
  std::map<std::string, FileExtent> surplus_;  // By id.
  bool shares_id_ = false;                     // With the input.
  std::map<std::string_view, AnsweringModel> models_;
  std::map<std::string, AnsweringModel> former_models_;
  bool is_mixed_ = false;  // Two results for one model differ in their tags.
  std::vector<FileExtent> replaced_;
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_RESULT_FILE_H_
