// RecordStore: a server's stored responses in its own SQLite table.
//
// An erasure first saves a *tombstone*, a row that hides the erased responses (record.h). It then
// deletes them in batches. If the table refuses the tombstone, that is kept in memory and is tried
// again. On a full disk, it is also kept as an empty file (erasure_notes.h).
// Invariant: an erasure hides its responses from its first step on.
// Thread:    as RecordKeeper. Design: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_RECORDS_RECORD_STORE_H_
#define KVASIR_STORE_RECORDS_RECORD_STORE_H_

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/growing_pause.h"
#include "store/records/record_codec.h"
#include "store/records/record_keeper.h"
#include "store/records/record_table.h"

namespace kvasir {

class RecordStore final : public RecordKeeper {
 public:
  struct Options {
    RecordTable::Options table = {};
    std::optional<BlockCodec::Key> key = {};  // `--store-key`; nullopt encrypts nothing.
    std::function<void(const std::string& line)> log = [](const std::string&) {};
    std::string refusal = {};  // If it is set, storing a response fails with this message.
  };

  explicit RecordStore(Options options) : options_(std::move(options)) {}

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override;
  void Flush(TimeUs now) override;
  RecordNumbers numbers() const override;
  std::string address() const override { return options_.table.folder.path; }

 private:
  // Adds the unsaved tombstones of the query too, even if the table fails.
  Status FindUnexpired(const RecordQuery& query, TimeUs now, RecordsByName* texts,
                       RecordsByName* tombstones);
  // Decodes a response into `result`, or adds a failure if it is corrupt.
  void Open(const RecordCodec& codec, const Record& text, const std::string& id,
            RecordResult* result);
  Status Put(Record record, const std::string& text);
  // `is_new`: the erasure was ordered just now, and is not the repetition of an earlier one. Only a
  // new clear also takes the texts that seem later than itself because the clock was set back.
  RecordResult Erase(std::vector<Record> tombstones, bool is_new, TimeUs caller_gives_up_at);
  // Returns what RecordTable::Merge does. After a failure, the tombstone is kept for a retry.
  StatusOr<TimeUs> Save(const Record& tombstone);
  RecordResult Sweep(std::vector<Record> tombstones);  // Deletes one batch of their responses.
  void KeepUnsaved(const Record& tombstone);
  bool SaveOneUnsaved(TimeUs now);  // True if it has saved one.
  RecordResult ResultOf(const Status& status, bool will_retry = false) const;

  const Options options_;
  const RecordCodec codec_{options_.key};
  const RecordCodec unencrypted_codec_{std::nullopt};  // For responses from before the store key.
  RecordTable table_{options_.table};
  RecordsByName unsaved_;                              // The tombstones that the table has refused.
  GrowingPause unsaved_pause_{1'000'000, 60'000'000};  // Between tries to save them.
  uint64_t corrupt_count_ = 0;
  RecordLog log_{options_.log};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_STORE_H_
