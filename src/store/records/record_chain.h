// RecordChain: wraps a server's database of stored responses, and looks in two older places for
// them.
//
// 1. With a store key (`--store-key`), responses are encrypted. The database may still have
//    unencrypted ones from before. Those are never served, because the key cannot authenticate
//    them, but deletions and clears erase them too.
// 2. A remote store of KV may still have responses that `kvasir import` has not copied. Looking up
//    one of those gives a failure that asks for the import, and not "unknown id".
//
// Thread: as RecordKeeper.
#ifndef KVASIR_STORE_RECORDS_RECORD_CHAIN_H_
#define KVASIR_STORE_RECORDS_RECORD_CHAIN_H_

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "store/records/record_keeper.h"

namespace kvasir {

class RecordChain final : public RecordKeeper {
 public:
  struct Options {
    std::unique_ptr<RecordKeeper> database;
    bool has_store_key = false;
    // Returns a failure for each remote store that may have responses (UnimportedTexts::Find). It is
    // nullptr if the server has no remote store.
    std::function<std::vector<UnconfirmedDrop>()> find_unimported = nullptr;
  };

  explicit RecordChain(Options options) : options_(std::move(options)) {}

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override { return options_.database->Tend(now); }
  void Flush(TimeUs now) override { options_.database->Flush(now); }
  RecordNumbers numbers() const override { return options_.database->numbers(); }
  std::string address() const override { return options_.database->address(); }
  bool is_shared() const override { return options_.database->is_shared(); }

 private:
  RecordResult Get(RecordRequest request, TimeUs now) const;
  RecordResult RunOnUnencrypted(RecordRequest request, TimeUs now) const;
  // Whether the response to delete may be an unencrypted one from before the store key.
  bool MayBeUnencrypted(RecordRequest deletion, TimeUs now) const;

  const Options options_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CHAIN_H_
