// RecordChain: the place of new texts, together with the places in which earlier settings have left some.
//
// Those are an earlier store, and with a store key, the unkeyed names in both stores. The earlier store
// is read, renewed and erased. Unkeyed texts are only erased, because the key cannot vouch for them.
// Invariant: an erasure has no failure only if every place that may have its texts has confirmed it.
// Thread:    as RecordKeeper.
#ifndef KVASIR_STORE_RECORDS_RECORD_CHAIN_H_
#define KVASIR_STORE_RECORDS_RECORD_CHAIN_H_

#include <memory>
#include <string>
#include <vector>

#include "io/descriptor.h"
#include "store/records/record_keeper.h"

namespace kvasir {

class RecordChain final : public RecordKeeper {
 public:
  struct Options {
    std::unique_ptr<RecordKeeper> current;
    std::unique_ptr<RecordKeeper> earlier = nullptr;  // May be null.
    bool has_key = false;
    bool saves_erasures = true;  // False if they wait only in memory. No retry is promised then.
    std::vector<std::shared_ptr<Descriptor>> claims =
        {};  // From NoteFolder; they end with the chain.
  };

  explicit RecordChain(Options options);

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override;
  void Flush(TimeUs now) override;
  RecordNumbers numbers() const override { return options_.current->numbers(); }
  std::string address() const override { return options_.current->address(); }
  bool is_shared() const override { return options_.current->is_shared(); }

 private:
  struct Place {
    RecordResult Run(RecordRequest request, TimeUs now) const;

    RecordKeeper* keeper;
    bool ignores_key;
  };

  RecordResult Get(RecordRequest request, TimeUs now);
  void AddKnownClears(TimeUs latest, TimeUs now, RecordRequest* request) const;
  std::vector<Place> PlacesOfDeletion(RecordRequest request, TimeUs now) const;
  RecordResult Combine(std::vector<RecordResult> results) const;

  const Options options_;
  std::vector<Place> places_;  // The first one gets the new texts.
  // A turn reads its history before it renews it. So until this is set, `earlier` has none of it.
  bool has_read_earlier_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_CHAIN_H_
