// ShardSet: tells whether the shards of a folder, or the parts of a GGUF file, are of one version.
//
// While a trainer overwrites them, old and new shards together look like a whole model. So each load
// notes their dates and samples of their bytes below the models folder, for the next one to compare.
// A model in one file or in the hub's cache always passes. Thread: any.
#ifndef KVASIR_CATALOG_SHARD_SET_H_
#define KVASIR_CATALOG_SHARD_SET_H_

#include <chrono>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

class ShardSet {
 public:
  using Date = std::chrono::system_clock::time_point;
  // How long a trainer may pause between two shards, where only dates tell.
  static constexpr std::chrono::seconds kMaxPause{30};

  // The shards as they are now.
  ShardSet(std::string model, const std::string& models_folder);
  // The same, for a load. Waits while IsBeingSaved, and fails as Check does, or after Ctrl-C.
  static StatusOr<ShardSet> Await(const std::string& model, const std::string& models_folder);

  // Fails if some shards have other bytes than at the last load, and others were not written since
  // or the set IsOutOfOrder.
  Status Check() const;
  // Trainers write the shards in order, and then the index. Returns whether the dates show such a save
  // without its end. A folder that was copied in another order looks the same.
  bool IsOutOfOrder() const;
  // Whether more than kMaxPause lies between two writes, in any order. A slow save looks the same.
  bool HasLongPause() const { return EndOfLongPause() != Date::max(); }
  bool IsBeingSaved(Date now) const;

  // For when the model has opened. Fails if a shard was written meanwhile, and otherwise notes the set.
  Status Confirm() const;
  // Removes the note.
  void Forget() const;

 private:
  struct Shard {
    std::string path;
    std::string stamp;  // A hash of its size and date. It outlasts chmod and chown.
    Date date;
  };
  struct Noted {
    std::string stamp;
    std::string sample;
  };

  static Shard Stat(const std::string& path);
  std::vector<Noted> ReadNote() const;  // One for each shard, or none.
  bool HasNotedSamples() const;
  Date EndOfLongPause() const;  // Of the longest one. Date::max() if there is none.

  std::string model_;
  std::string note_path_;
  std::vector<Shard> shards_;
  Date index_date_ = {};
};

}  // namespace kvasir

#endif  // KVASIR_CATALOG_SHARD_SET_H_
