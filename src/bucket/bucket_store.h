// BucketStore: KV blocks in an S3 bucket, in packs (bucket/pack.h).
//
// PackIndex finds, PackLoader loads, PackWriter saves and BucketSweeper clears. The bucket's
// lifecycle rule evicts. The store always answers: a block that does not arrive in time is missing,
// and a block that cannot be sent is dropped.
// Thread: as store/block_store.h says.
#ifndef KVASIR_BUCKET_BUCKET_STORE_H_
#define KVASIR_BUCKET_BUCKET_STORE_H_

#include <poll.h>

#include <atomic>
#include <cstddef>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"
#include "bucket/aws_settings.h"
#include "bucket/bucket_sweeper.h"
#include "bucket/pack_index.h"
#include "bucket/pack_loader.h"
#include "bucket/pack_writer.h"
#include "bucket/s3_client.h"
#include "store/threaded_store.h"

namespace kvasir {

class BucketStore final : public ThreadedStore {
 public:
  struct Options {
    BucketAddress address;
    AwsCredentials credentials;
    bool read_only = false;    // Empty credentials imply it.
    size_t staging_bytes = 0;  // For blocks that wait for their upload.
  };

  // Tries the bucket, which takes a few seconds if it does not answer. `remote` says when that is
  // an error; its URL is not used.
  static StatusOr<std::unique_ptr<BucketStore>> Open(RemoteStoreOptions remote, Options options,
                                                     const BlockCodec& codec);
  ~BucketStore() override { Stop(); }

  bool is_bucket() const override { return true; }
  bool is_read_only() const override { return read_only_; }
  void Flush() override;
  void DropRoot(const BlockHash& root) override;
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override;
  std::vector<std::shared_ptr<const OwnerlessSearch>> SearchOwnerless() override;

 private:
  BucketStore(const RemoteStoreOptions& remote, const Options& options, const BlockCodec& codec,
              std::shared_ptr<BlockBuffers> staging);

  // Everything below runs on the store's thread.
  void Take(const StoreFind& find, TimeUs now) override;
  void Take(StoreLoad load, TimeUs now) override { loader_.Load(std::move(load)); }
  void Take(StoreOffer offer, TimeUs now) override;
  void Take(const StoreErase& erase, TimeUs now) override {}  // Only responses are erased singly.
  void BeginDrop(const Drop& drop) override;
  void BeginSearch(const std::shared_ptr<OwnerlessSearch>& search) override;
  Condition Turn(TimeUs now) override;
  TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) override;
  void EndPauses() override { client_.EndPause(); }
  void CheckSettings();
  std::string WhatItRetains() const;  // Thread: any.

  const BucketAddress address_;
  const bool read_only_;
  S3Client client_;
  PackIndex index_;
  PackLoader loader_;
  PackWriter writer_;
  BucketSweeper sweeper_;
  std::atomic<bool> flushes_{false};
  bool has_checked_settings_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_BUCKET_BUCKET_STORE_H_
