// ShardSet: detects a half-written model, whose weight files ("shards") come from different saves.
//
// Shards are the safetensors files of a folder, or the parts of a split GGUF file. While a trainer
// overwrites them, old and new shards together look like a whole model. There are two kinds of evidence:
//
// - Each load writes a "note", a small file below the models folder with the dates of the shards and
//   hashes of samples of their bytes. The next load compares the shards with it.
// - Trainers write the shards in order, and then the index (model.safetensors.index.json). Dates in
//   another order, or far apart, suggest two saves.
//
// A load calls Await, opens or converts the model, and then calls Confirm on the same object. After
// a conversion it also calls NoteCopy.
//
// A model in one file or in Hugging Face's cache always passes. Thread: any.
#ifndef KVASIR_CATALOG_SHARD_SET_H_
#define KVASIR_CATALOG_SHARD_SET_H_

#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

class ShardSet {
 public:
  using Date = std::chrono::system_clock::time_point;
  // If only the dates are known, a longer pause between two shards suggests two saves.
  static constexpr std::chrono::seconds kMaxPause{30};

  // Reads the present sizes and dates of the shards. `model` is a folder, or any part of a GGUF file.
  ShardSet(std::string model, const std::string& models_folder);
  // Does the same before a load, but waits while IsBeingSaved. Fails as Check does, or with
  // kCancelled after Ctrl-C.
  static StatusOr<ShardSet> Await(const std::string& model, const std::string& models_folder);

  // Fails in three cases:
  // - Some shards have other bytes than at the last load, while others have not been written since.
  // - The dates show that some shards belong to an earlier save.
  // - A large part of a shard has become zeros, as during a parallel copy.
  // It records each refusal, so that it accepts the set once the save ends or all shards are touched.
  // A model without a note, which has never been loaded, always passes.
  Status Check() const;
  // Whether the dates would fit two saves. A slow save, or a copy in another order, looks the same.
  bool IsInDoubt() const { return !Pauses().empty() || IsOutOfOrder(); }
  // Whether the set may be a mixture of two saves, and its last shard was written within kMaxPause
  // of `now`.
  bool IsBeingSaved(Date now) const;
  // Whether the note says that the last load may have been of a mixture.
  bool WasNotedInDoubt() const;

  // Writes the note; call it when the model has opened. Fails if a shard was written since this
  // object was made, but not if the note cannot be written.
  Status Confirm() const;
  // Deletes the note and the record of the last refusal.
  void Forget() const;

  // Saves the hashes of the samples beside `copy`, the GGUF file that was converted from these shards.
  // REQUIRES: Confirm has succeeded.
  void NoteCopy(const std::string& copy) const;
  // For each shard, whether the GGUF files `copy` and `other` were converted from different bytes.
  // The result is empty unless NoteCopy has saved equally many samples for both.
  static std::vector<bool> ChangesBetween(const std::string& copy, const std::string& other);

 private:
  struct Shard {
    std::string path;
    std::string stamp;  // A hash of its size and date, which chmod and chown do not change.
    Date date;
    uint64_t bytes = 0;
  };
  // One shard's line in the note.
  struct Noted {
    std::string stamp;
    std::string sample;  // A hash of pieces from all over the file.
    // If the load was in doubt, this shard may already be "ahead": part of a save that had not ended.
    // Shards that are written before this date may then complete that save. Zero: there was no doubt.
    Date::rep ahead_until = 0;
    double blank_share = 0;  // The share of the sampled pieces that are all zeros.
    bool is_frozen = false;  // The last save has changed other shards' bytes, but not this one's.
  };
  // The time between two shards that are neighbours by their dates.
  struct Pause {
    size_t before;  // These two are positions in `shards_`.
    size_t after;
    Date::duration length;
    bool has_index;    // The index was written during the pause.
    bool ends_a_save;  // Neither a slow trainer nor a slow copy explains the pause.
  };

  static Shard Stat(const std::string& path);
  static Noted Sample(const Shard& shard);
  std::vector<Noted> ReadNote() const;  // One line for each shard, or none at all.
  bool HasNotedSamples() const;         // Whether all shards have the bytes of the last load.
  Date LastWrite() const;
  // Whether the first shard is newer than the index but the last is not, as in the middle of a save.
  bool IsOutOfOrder() const;
  std::vector<Pause> Pauses() const;  // Only those that are long or break a trainer's order.
  bool MayBeMixed() const;            // The dates are suspicious, and the bytes are new.
  // The second and the third case of Check.
  Status CheckDates(const std::vector<Noted>& noted) const;
  Status CheckFilled(const std::vector<Noted>& noted) const;
  // Sets `ahead_until` and `is_frozen` in `next`, the lines of the new note. Here and above,
  // `noted` is the result of ReadNote.
  void MarkAhead(const std::vector<Noted>& noted, std::vector<Noted>& next) const;
  // Records the shards that are newer than `stale`, and `sample` if one was refused for its zeros.
  // Returns the error.
  Status Refuse(const Shard& stale, const std::string& reason,
                const std::string& sample = "") const;

  std::string model_;
  std::string note_path_;
  std::vector<Shard> shards_;  // Empty for a model that always passes.
  Shard index_;
};

}  // namespace kvasir

#endif  // KVASIR_CATALOG_SHARD_SET_H_
