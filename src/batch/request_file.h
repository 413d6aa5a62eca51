// RequestFile: the checked rows of a batch file in OpenAI's format.
//
// Bodies can have images, so they wait in a temporary file. The input may therefore be a pipe, or
// change during the job. Thread: any, once it is read.
#ifndef KVASIR_BATCH_REQUEST_FILE_H_
#define KVASIR_BATCH_REQUEST_FILE_H_

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "batch/append_file.h"

namespace kvasir {

inline constexpr std::string_view kExampleRow =
    R"({"custom_id": "row-1", "body": {"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 200}})";

struct BatchRow {
  std::string custom_id;
  std::string_view path;
  std::string_view model;  // As the body names it.
  std::string_view lora;   // That member of the body, as JSON; empty if it has none.
  uint64_t line = 0;
  uint64_t digest = 0;     // Covers id, path and body, but not how their JSON is spelled.
  bool wants_text = true;  // False if it only scores or prewarms its prompt.
  FileExtent body = {};
  // Two bytes for each chunk of the prompt. Prompts that begin alike have keys that begin alike.
  std::string prefix_key = {};
};

class RequestFile {
 public:
  // `folder` gets the temporary file. The first bad lines are logged, and the error counts them.
  static StatusOr<std::unique_ptr<RequestFile>> Read(const std::string& path,
                                                     const std::string& folder);

  const std::deque<BatchRow>& rows() const { return rows_; }
  std::optional<size_t> Find(std::string_view custom_id) const;
  // The row's body, with the defaults for service_tier and store.
  StatusOr<std::string> BodyOf(const BatchRow& row) const { return bodies_.Read(row.body); }
  // Orders indexes of rows so that the rows of each model, and of each prefix, are neighbours.
  void SortByPrefix(std::vector<size_t>* indexes) const;

 private:
  RequestFile(int descriptor, const std::string& name) : bodies_(descriptor, name) {}

  // kInvalidArgument says what is wrong with the line.
  Status Add(uint64_t number, std::string_view line);

  AppendFile bodies_;
  std::deque<BatchRow> rows_;
  std::map<std::string_view, size_t> by_id_;
  std::set<std::string> names_;  // The rows' models and adapters.
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_REQUEST_FILE_H_
