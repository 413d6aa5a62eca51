// RecordKeeper: keeps the texts of clients by id. It is a database, or a link to another process.
// docs/dev/ERASING.md says what its results promise.
// Thread: one, which must have SIGPIPE blocked. Calls wait for disk and network.
#ifndef KVASIR_STORE_RECORDS_RECORD_KEEPER_H_
#define KVASIR_STORE_RECORDS_RECORD_KEEPER_H_

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "base/clock.h"
#include "store/block_store.h"
#include "store/records/record_numbers.h"

namespace kvasir {

struct RecordRequest {
  enum class Kind : uint8_t { kGet, kPut, kDelete, kClearScope, kClearOwner, kRenew };

  Kind kind = Kind::kGet;
  // As in Record, but of any form. kClearOwner clears the scope too.
  std::string account;
  std::string owner;
  std::string scope;
  std::vector<std::string> ids = {};  // Exactly one for kPut and kDelete.
  std::string text = {};              // For kPut; not empty. An id keeps its first text.
  std::string model = {};      // The served model. If set, a clear erases only that model's texts.
  TimeUs ordered_at = kNever;  // A clear that is repeated leaves what was stored since then.
  // A turn first renews its whole history, and later puts its text, both with the same `used_at`.
  // Texts expire 30 days after that time, and those with the same time are displaced together.
  TimeUs used_at = 0;        // 0: now.
  TimeUs deadline = kNever;  // The caller gives up then, so a clear must leave later texts.
  // For kGet: the texts are about to be deleted, so those from before the store key count too.
  bool precedes_deletion = false;
  bool ignores_key = false;  // It concerns the texts that were stored without a store key.
};

struct RecordResult {
  // For kGet, by id. The text is empty if it is known to be erased.
  std::map<std::string, std::string> texts = {};
  TimeUs cleared_at = 0;  // The stamp of the client's last clear.
  // For kGet, the places that may have the other ids. Other requests have succeeded if there is none.
  std::vector<UnconfirmedDrop> failures = {};
  bool is_shared = false;      // ResponseShelf sets it from RecordKeeper::is_shared.
  bool may_be_stored = false;  // A put has failed, but its text may still reach the store.
  // If set, the request is not finished. Call it for the next step; other requests may run in between.
  // Without `failures`, the erasure already survives a restart. The other fields mean nothing.
  std::function<RecordResult(TimeUs now)> resume = nullptr;

  // Keeps one failure for each address: the first, unless a later one promises no retry.
  void AddFailures(const std::vector<UnconfirmedDrop>& more) {
    for (const UnconfirmedDrop& failure : more) {
      const auto same = std::ranges::find(failures, failure.address, &UnconfirmedDrop::address);
      if (same == failures.end()) {
        failures.push_back(failure);
      } else if (!failure.will_retry) {
        *same = failure;
      }
    }
  }
};

class RecordKeeper {
 public:
  virtual ~RecordKeeper() = default;

  // `now` is Unix time.
  virtual RecordResult Run(const RecordRequest& request, TimeUs now) = 0;
  // Does a bounded amount of background work. Call it every second, and at once if it returns true.
  virtual bool Tend(TimeUs now) { return false; }
  // Saves what it can before the process ends.
  virtual void Flush(TimeUs now) {}
  virtual RecordNumbers numbers() const { return {}; }  // Never waits.
  // The URL without its login, or the directory. Any thread may call it.
  virtual std::string address() const { return ""; }
  // Whether servers on other machines find the same texts.
  virtual bool is_shared() const { return false; }
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_KEEPER_H_
