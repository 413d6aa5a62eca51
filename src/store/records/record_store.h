// RecordStore: a server's records, in its local table or in the remote store.
//
// With a remote store, the local table is an outbox for what that store has not taken yet. The texts
// that this process wrote also stay in a cache, for the time when the store is down or comes back empty.
// If Redis could lose texts, they stay in the local table, and Redis is only read, renewed and erased.
// Every read asks all places for tombstones, and repairs the copies that disagree.
// Thread: as RecordKeeper. Design: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_RECORDS_RECORD_STORE_H_
#define KVASIR_STORE_RECORDS_RECORD_STORE_H_

#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/growing_pause.h"
#include "io/descriptor.h"
#include "store/records/record_codec.h"
#include "store/records/record_erasure.h"
#include "store/records/record_keeper.h"
#include "store/records/record_table.h"
#include "store/records/remote_records.h"

namespace kvasir {

class RecordStore final : public RecordKeeper {
 public:
  // A directory in which `local` used to be. Its texts are read, renewed and erased, but none are added.
  struct FormerFolder {
    std::string directory;
    std::string note =
        {};  // While another process claims this note (folder_notes.h), it is left alone.
    std::optional<FolderDisk> absent_disk = {};  // As in RecordTable::Options.
  };
  struct Options {
    RecordTable::Options local;
    RemoteRecords::Options remote;
    std::optional<BlockCodec::Key> key;
    bool reports_old_blocks = false;                   // In RecordResult.
    std::function<void(const std::string& line)> log;  // Needed with a remote store.
    std::vector<FormerFolder> former = {};
    std::string kv_directory = {};  // For `reports_old_blocks`, if there is no remote store.
    // False for the earlier store of a chain, whose reads must not copy texts to the remote store.
    bool gets_new_texts = true;
  };

  explicit RecordStore(const Options& options);
  RecordStore(Options options, std::shared_ptr<RecordTable> local,
              std::shared_ptr<RecordTable> cache);

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override;
  void Flush(TimeUs now) override;
  RecordNumbers numbers() const override;
  std::string address() const override {
    return outbox_.empty() ? options_.local.directory : options_.remote.name;
  }
  bool is_shared() const override { return !outbox_.empty() && remote_.refusal().empty(); }

 private:
  struct View;
  struct Former {
    Former(const FormerFolder& folder, RecordTable& cache, RemoteRecords& remote)
        : note(folder.note),
          table({folder.directory, /*max_bytes=*/0, folder.absent_disk}),
          places{table, cache, remote, folder.directory, ""} {}

    const std::string note;
    RecordTable table;
    const RecordErasure::Places places;
  };
  static constexpr const char* kUnsaved = "unsaved";  // As in RecordErasure::Places.
  using Failures = std::vector<UnconfirmedDrop>;

  std::vector<Former*> FormersInUse();
  void Look(const RecordQuery& query, View* view);
  std::optional<std::string> Read(const RecordCodec& codec, const std::string& name, View* view);
  RecordResult Put(Record record, const std::string& text, const std::string& previous,
                   const View& view);
  RemoteRecords::Merged SendText(const Record& text, const std::vector<std::string>& preferred);
  Failures Renew(const std::vector<std::string>& names, TimeUs expires_at);
  std::shared_ptr<RecordErasure> BeginErasure(const Record& tombstone,
                                              std::optional<TimeUs> deadline);
  bool RepeatErasure(const Record& tombstone);
  bool StepRepeatedErasure();
  void AdoptNotedErasures();
  bool RepeatUnsavedErasure();
  bool TendFormer(RecordTable& former);
  void FollowRefusal();
  void ProbeOutbox();
  void AdoptOutboxes();
  bool SendOutbox();
  std::vector<Record> ErasedElsewhere(RecordTable& table, int64_t* cursor);

  const Options options_;
  const RecordCodec codec_;
  const RecordCodec unkeyed_codec_{std::nullopt};
  const std::string outbox_;  // Empty without a remote store.
  const std::shared_ptr<RecordTable> local_;
  const std::shared_ptr<RecordTable> cache_;
  RemoteRecords remote_;
  const RecordErasure::Places places_{*local_, *cache_, remote_, options_.local.directory,
                                      outbox_, kUnsaved};
  std::list<Former> formers_;
  std::optional<Descriptor> outbox_lock_;
  std::map<std::string, std::weak_ptr<RecordErasure>> erasures_;  // Those under way, by name.
  std::vector<std::shared_ptr<RecordErasure>> repeated_;  // Those of them that Tend continues.
  std::set<std::string> adopted_notes_;                   // Encoded tombstones.

  TimeUs now_ = 0;
  std::optional<TimeUs> old_blocks_until_;
  int64_t cache_cursor_ = 0;
  int64_t local_cursor_ = 0;
  int64_t outbox_cursor_ = 0;
  GrowingPause outbox_pause_{1'000'000, 60'000'000};
  GrowingPause unsaved_pause_{1'000'000, 60'000'000};
  GrowingPause probe_pause_{1'000'000, 60'000'000};
  size_t down_count_ = 0;  // Members that failed when the outbox was last tried.
  // The message that says why stored responses wait in the outbox. It is logged once, and is
  // cleared only when the remote store has taken all copies of a response.
  std::string outbox_problem_;
  std::string remote_problem_;
  std::string former_problem_;
  std::string logged_refusal_;
  uint64_t corrupt_count_ = 0;
  RecordLog log_{options_.log};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_STORE_H_
