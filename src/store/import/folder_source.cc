// The ImportSource for the database in one folder.
#include <unistd.h>

#include <algorithm>
#include <iterator>

#include "io/kept_files.h"
#include "io/save_file.h"
#include "io/text_file.h"
#include "store/import/import_source.h"
#include "store/records/erasure_notes.h"
#include "store/records/record_table.h"

namespace kvasir {
namespace {

class FolderSource final : public ImportSource {
 public:
  // The folder is taken as it is, so that it gets no id.
  explicit FolderSource(const std::string& folder) : folder_(folder) {}

  StatusOr<std::vector<ListedRecord>> List() override {
    std::vector<ListedRecord> listed;
    KV_ASSIGN_OR_RETURN(std::vector<std::string> outboxes, table_.Outboxes());
    outboxes.emplace_back();
    for (const std::string& outbox : outboxes) {
      KV_ASSIGN_OR_RETURN(std::vector<ListedRecord> records, table_.List(outbox));
      std::ranges::move(records, std::back_inserter(listed));
    }
    for (const Record& noted : NotedErasures(folder_))
      listed.push_back({.header = noted, .outbox = kUnsavedOutbox});
    return listed;
  }

  StatusOr<ImportLedger> ReadLedger() override {
    ImportLedger ledger;
    RecordDatabase database(disk_);
    KV_ASSIGN_OR_RETURN(const int64_t has_table,
                        database.Read("SELECT 1 FROM sqlite_master WHERE name = 'imports'"));
    if (has_table == 0) return ledger;
    const auto add = [&](const auto& row) { ledger[row.Bytes(0)].push_back(row.Bytes(1)); };
    KV_RETURN_IF_ERROR(database.Read("SELECT place, header FROM imports", {}, add).status());
    return ledger;
  }

  StatusOr<std::vector<Record>> Read(std::span<const std::string> names) override {
    return table_.Find({{names.begin(), names.end()}, {}});
  }

  Status Remove(std::span<const Record> texts) override { return table_.Remove(texts); }

  StatusOr<std::string> ReadMark() override {
    if (::access(mark_name().c_str(), F_OK) != 0) return "";
    return ReadBinary(mark_name(), SIZE_MAX / 2);
  }

  Status WriteMark(const std::string& mark) override { return SaveFile(mark_name(), mark, 0644); }

  std::string mark_name() const override { return folder_ + "/" + kept_files::kImportMark; }

 private:
  const std::string folder_;
  const FolderDisk disk_ = {folder_, FolderDisk::kUnknownDevice};
  RecordTable table_{{disk_, /*max_bytes=*/0}};
};

}  // namespace

std::unique_ptr<ImportSource> OpenFolderSource(const std::string& folder) {
  return std::make_unique<FolderSource>(folder);
}

}  // namespace kvasir
