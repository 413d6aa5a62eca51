// RecordChain: a server's database of responses, and the two checks before an id counts as unknown.
//
// With a store key, the database may still have texts from before that key, under plain names. They are
// only erased, because the key cannot vouch for them. And a store of KV may have texts that were never
// imported. Those give a failure that names the import.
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
    bool has_key = false;
    // As UnimportedTexts::Find. It is empty without a remote store.
    std::function<std::vector<UnconfirmedDrop>(const RecordRequest&, TimeUs cleared_at)>
        find_unimported = nullptr;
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
  RecordResult RunWithoutKey(RecordRequest request, TimeUs now) const;
  bool MayBeWithoutKey(RecordRequest deletion, TimeUs now) const;

  const Options options_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CHAIN_H_
