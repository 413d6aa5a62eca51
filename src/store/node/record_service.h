// RecordService: a storage node's answers to the REC commands of store/node/node_protocol.h.
// Thread: one. Calls wait for the disk.
#ifndef KVASIR_STORE_NODE_RECORD_SERVICE_H_
#define KVASIR_STORE_NODE_RECORD_SERVICE_H_

#include <functional>
#include <set>
#include <string>
#include <string_view>

#include "store/records/record_table.h"

namespace kvasir {

class RecordService {
 public:
  // The node's place in its cluster, as its Mover knows it.
  struct Standing {
    uint64_t epoch = 0;
    bool is_leaving = false;
    uint64_t current_epoch = 0;  // It has every tombstone that was confirmed up to this map.
    TimeUs withholds_before =
        0;  // What it had at this time may have been erased while it was away.
  };
  struct Options {
    bool in_cluster = false;
    std::function<void(const std::string& line)> log = nullptr;
  };

  RecordService(RecordTable& table, const Options& options)
      : table_(table),
        log_(options.log),
        standing_{.withholds_before = options.in_cluster ? started_at_ : 0} {}

  static bool Knows(std::string_view command);
  // Returns the encoded reply. REQUIRES: Knows(command).
  std::string Answer(const std::string& command, const std::string& argument);
  // Does a bounded amount of background work, and returns the pause until its next call.
  TimeUs Tend();

  // False if the text is corrupt, which is counted.
  bool Verify(const Record& text);

  RecordTable& table() { return table_; }
  const Standing& standing() const { return standing_; }
  void set_standing(const Standing& standing);
  bool Withholds(const std::string& name) const {
    return standing_.withholds_before != 0 && !later_texts_.contains(name);
  }
  RecordNumbers numbers() const;

 private:
  StatusOr<std::string> Has(const Record& record);
  StatusOr<std::string> Merge(const Record& record);
  StatusOr<std::string> Renew(std::string_view argument);
  StatusOr<std::string> ListTombstones(std::string_view cursor);
  StatusOr<std::string> Run(const std::string& command, const std::string& argument);

  RecordTable& table_;
  RecordLog log_;
  const TimeUs started_at_ = UnixTimeUs();
  Standing standing_;
  std::set<std::string> later_texts_;  // The names of those merged since `withholds_before`.
  uint64_t corrupt_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_RECORD_SERVICE_H_
