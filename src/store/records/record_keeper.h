// RecordKeeper: the interface through which a server stores, reads and erases responses by their
// ids.
//
// A *text* is the content of one stored response. A *deletion* erases one text by its id, and a
// *clear* erases all texts of a scope or an owner (see RecordRequest). The keeper is a database, or
// a link to another process that has one. docs/dev/ERASING.md says what its results promise.
//
// The *store key* is the secret of `--store-key`, not an API key. A server that has one encrypts
// its texts. It does not serve the unencrypted ones from before, but can still erase them.
// All times are Unix times.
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
  enum class Kind : uint8_t {
    kGet,         // Reads the texts of `ids`.
    kPut,         // Stores `text` under the only id in `ids`. An id keeps its first text.
    kDelete,      // Erases the text of the only id in `ids`.
    kClearScope,  // Erases the texts of `scope`.
    kClearOwner,  // Erases the texts of `owner` in every scope, and all texts of `scope`.
    kRenew,       // Postpones the expiry of the texts of `ids`.
  };

  Kind kind = Kind::kGet;
  // Every request sets these three. They may be any strings, and the keeper hashes them.
  // `account` stands for the API key. The accounts share the quota of bytes equally.
  std::string account;
  // `owner` stands for one client of that key. A router may serve many clients with one key;
  // otherwise the key has a single owner. The owners share their account's part of the quota.
  std::string owner;
  // `scope` stands for the key together with the request's `cache_salt`. An id is found only in the
  // scope in which it was stored, but any owner finds it there.
  std::string scope;
  std::vector<std::string> ids = {};  // A clear has none.
  std::string text = {};              // For kPut, where it must not be empty.
  // For kPut, the model that wrote the text. A clear erases only the texts of this model, or those
  // of all models if it is empty.
  std::string model = {};
  // For a clear: texts that were stored after this time stay. A caller that repeats a clear, or
  // runs it late, gives the original time. kNever clears up to the present.
  TimeUs clears_up_to = kNever;
  // For kPut and kRenew: when the conversation's latest turn began; 0 means now. A turn renews all
  // earlier texts and then puts its own, both with this time. Texts with the same time are evicted
  // together, and expire about 30 days after it.
  TimeUs used_at = 0;
  // When the caller stops waiting; kNever if it has no limit. This cancels nothing. It keeps a slow
  // clear from erasing the texts that were stored after the caller had given up.
  TimeUs caller_gives_up_at = kNever;
  // For kGet: the caller looks the texts up to delete them, so unencrypted ones are found too.
  bool precedes_deletion = false;
  // The request is only for the unencrypted texts from before the store key. RecordChain sets it.
  bool is_for_unencrypted = false;
};

struct RecordResult {
  // For kGet, by id. An unknown id has no entry, and one that is known to be erased has an empty
  // text. A cleared id may look either way.
  std::map<std::string, std::string> texts = {};
  // For kGet: the time of the latest clear of the request's scope or owner; 0 if none is known. The
  // caller needs it to ignore cleared copies that it finds in other places.
  TimeUs cleared_at = 0;
  // The stores that have failed, each with its reason. For kGet, they may have the ids that `texts`
  // lacks. Any other request has succeeded if this is empty.
  std::vector<UnconfirmedDrop> failures = {};
  bool is_shared = false;      // The caller copies RecordKeeper::is_shared here.
  bool may_be_stored = false;  // A put has failed, but its text may still reach the store.
  // A large deletion or clear takes several steps. While this is set, the erasure is unfinished:
  // call it on the keeper's thread, and go on with its result. Other requests may run in between.
  // An unfinished result without `failures` means that the erasure would survive a restart.
  std::function<RecordResult(TimeUs now)> next_step = nullptr;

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

  // Carries out the request, or the first step of a large erasure (RecordResult::next_step).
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
