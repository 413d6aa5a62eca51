// RecordKeeper: the interface through which a server stores, reads and erases responses by their
// ids.
//
// A *text* is the content of one stored response. A *deletion* erases one text, and a *clear*
// erases all texts of a client. The keeper is a database, or a link to another process that has
// one. docs/dev/ERASING.md says what its results promise.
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
  // kClearOwner clears both the owner and the scope. kRenew postpones the expiry of texts.
  enum class Kind : uint8_t { kGet, kPut, kDelete, kClearScope, kClearOwner, kRenew };

  Kind kind = Kind::kGet;
  // Whose texts these are. The three may be any strings; the keeper hashes them.
  std::string account;  // An API key.
  std::string owner;    // An API key, or one of the clients that a router serves with that key.
  std::string scope;    // An API key with one cache salt. Ids are looked up within it.
  std::vector<std::string> ids = {};  // Exactly one for kPut and kDelete.
  std::string text = {};              // For kPut; not empty. An id keeps its first text.
  std::string model = {};  // The served model. If set, a clear erases only that model's texts.
  // When the client asked for a clear that is now repeated. Texts that were stored later stay.
  TimeUs ordered_at = kNever;
  // Each turn of a conversation first renews all earlier texts, and later puts its own, both with
  // the same `used_at`. Texts expire 30 days after that time, and those with the same time are
  // evicted together.
  TimeUs used_at = 0;  // 0: now.
  // When the caller stops waiting. A clear that runs late must leave the texts from after this
  // time.
  TimeUs deadline = kNever;
  // With a store key, texts are encrypted, and plain ones from before it was set are not served.
  bool precedes_deletion = false;  // For kGet: the texts will be deleted, so plain ones count too.
  bool ignores_key = false;        // The request is only for the plain texts.
};

struct RecordResult {
  // For kGet, by id. The text is empty if it is known to be erased.
  std::map<std::string, std::string> texts = {};
  TimeUs cleared_at = 0;  // The time of the client's last clear; 0 if there was none.
  // The stores that have failed, each with its reason. For kGet, they may have the ids that `texts`
  // lacks. Any other request has succeeded if this is empty.
  std::vector<UnconfirmedDrop> failures = {};
  bool is_shared = false;      // The caller copies RecordKeeper::is_shared here.
  bool may_be_stored = false;  // A put has failed, but its text may still reach the store.
  // Set if an erasure needs more steps. Call it for the next one; other requests may run in
  // between. While it is set, only `failures` has a meaning: if that is empty, the erasure survives
  // a restart.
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
