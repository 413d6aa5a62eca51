// ThreadedStore: the thread of a store on another machine.
//
// Callers leave their requests in the mailbox. One thread of low priority passes them to the subclass,
// which speaks the protocol, and publishes its replies, totals and problem after each turn.
//
// Invariant: from DropRoot until the other side has confirmed it, nothing under that root or the
//            roots that it owns is found, loaded or offered here. The order is repeated as long
//            as it fails, or a write of this server may still arrive (store/late_writes.h).
//            The drops of other servers on this disk hide their roots too (store/pending_drops.h).
// Thread:    as store/block_store.h says. The virtual methods of the subclass run on the store's
//            thread, so its constructor must end with Start and its destructor begin with Stop.
#ifndef KVASIR_STORE_THREADED_STORE_H_
#define KVASIR_STORE_THREADED_STORE_H_

#include <poll.h>

#include <atomic>
#include <cstddef>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <variant>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "io/url.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/late_writes.h"
#include "store/pending_drops.h"
#include "store/remote_store.h"
#include "store/store_mailbox.h"

namespace kvasir {

class ThreadedStore : public BlockStore {
 public:
  Kind kind() const final { return Kind::kRemote; }
  std::string address() const final { return WithoutLogin(options_.url); }
  void Find(StoreFind find) final;
  void Load(StoreLoad load) final;
  void Recall(uint64_t ticket) final;
  void Offer(StoreOffer offer) final;
  void Erase(StoreErase erase) final { Post(std::move(erase)); }
  void Poll(StoreReplies* replies) final { mailbox_.Poll(replies); }
  void DropRoot(const BlockHash& root) override;
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override;
  std::vector<std::shared_ptr<const OwnerlessSearch>> SearchOwnerless() override;
  bool Recover() final;
  StoreNumbers numbers() const final;
  std::string problem() const final;
  // As DropRoot, for a clear of an earlier Unix time.
  void DropRootAsOf(const BlockHash& root, TimeUs at);
  bool IsBeingDropped(const BlockHash& root) const;

  // For the store's thread. Each write of blocks lies between the first and the last of these calls.
  LateWrites::Write BeginWrite(const BlockHash& root, std::string key);
  void NoteLostWrite(const LateWrites::Write& write);
  void EndWrite(const LateWrites::Write& write);

 protected:
  using Drop = PendingDrops::Order;

  const PendingDrops& drops() const { return drops_; }
  void SetSweepsInBatch(size_t count) { drops_.SetSweepsInBatch(count); }
  // How the connection is after a turn.
  struct Condition {
    std::string problem;
    bool usable = false;
    bool tried = false;    // Every server has answered or failed.
    bool refused = false;  // The login or the URL is wrong.
    bool idle = false;     // Nothing that was offered waits to be sent or confirmed.
  };

  // A write that gets no answer may still arrive for `late_write_us`. The last two arguments
  // are as for PendingDrops.
  ThreadedStore(const RemoteStoreOptions& options, const BlockCodec& codec, TimeUs late_write_us,
                std::string_view endpoint = "", bool is_read_only = false);

  void Start();
  // Takes up to a second, in which offered blocks are still sent.
  void Stop();
  // Waits for the first attempt to connect, as far as the options ask for that. An error says why
  // the store cannot be used. Otherwise problems are logged from here on.
  Status WaitUntilTried();
  void Log(const std::string& line) const { options_.log(line); }
  // Starts a turn soon. Thread: any.
  void Wake() const;
  bool is_stopping() const { return mailbox_.closed(); }

  virtual void Take(const StoreFind& find, TimeUs now) = 0;
  virtual void Take(StoreLoad load, TimeUs now) = 0;
  virtual void TakeRecall(uint64_t ticket) {}
  virtual void Take(StoreOffer offer, TimeUs now) = 0;
  virtual void Take(const StoreErase& erase, TimeUs now) = 0;
  // Removes the blocks under a root as the codec names it, and calls EndDrop once, now or later.
  // Unless the drop is whole, it removes only its keys, and no notes that other blocks need.
  // Several drops run at once, but only one for each root.
  virtual void BeginDrop(const Drop& drop) = 0;
  // Calls EndSearch once, now or later. Several searches run at once.
  virtual void BeginSearch(const std::shared_ptr<OwnerlessSearch>& search) = 0;
  // Does all that can be done without waiting.
  virtual Condition Turn(TimeUs now) = 0;
  // Adds the descriptors to wait for, and returns the time of the next turn if none gets ready.
  virtual TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) = 0;
  // Lets the next turn connect to the servers that are down.
  virtual void EndPauses() = 0;
  // The last call on the store's thread.
  virtual void Leave() {}

  // `refusal` is what a server has said against the drop; empty if none was reached.
  void EndDrop(const Drop& drop, bool confirmed, std::string refusal = "");
  void EndSearch(OwnerlessSearch& search, OwnerlessSearch::Result result);
  // `drop` has found a root that its own root owns. Only that root's drop deletes its notes.
  void DropOwned(const Drop& drop, const BlockHash& stored_root);
  const RootOwners& owners() const { return *options_.owners; }

  const BlockCodec codec_;
  StoreReplies new_replies_;  // These two are shown to other threads after each turn.
  StoreNumbers totals_;

 private:
  using Message = std::variant<StoreFind, StoreLoad, StoreOffer, StoreErase>;
  // Needs no limit: loads and offers hold buffers, of which there are few.
  struct Inbox {
    std::vector<Message> messages;
    std::vector<uint64_t> recalls;  // Tickets of loads.
    void Add(Message message) { messages.push_back(std::move(message)); }
  };

  void Post(Message message);
  void Run();
  void KeepOrderedDrops();
  std::optional<UnconfirmedDrop> UnconfirmedDropOf(const BlockHash& stored) const;
  void StartDrops(TimeUs now);
  void TakeSearches();
  std::vector<BlockHash> StoredRootAndOwners(const BlockHash& root) const;
  void RefreshDrops(const std::vector<Message>& messages);
  void Deliver(Message message, TimeUs now);
  void Publish(Condition condition);
  void LogChange() KV_EXCLUDES(mutex_);
  void WaitForEvents(TimeUs now);

  const RemoteStoreOptions options_;
  StoreMailbox<Inbox> mailbox_;
  const Descriptor wake_;  // An eventfd, because the thread also waits for sockets.
  PendingDrops drops_;
  std::atomic<bool> hurries_{false};  // Recover was called.

  // Only the store's thread uses these.
  LateWrites late_writes_;
  std::map<BlockHash, std::string> drop_refusals_;  // By root.
  size_t running_search_count_ = 0;

  mutable Mutex mutex_;
  CondVar published_;
  Condition condition_ KV_GUARDED_BY(mutex_);
  bool opened_ KV_GUARDED_BY(mutex_) = false;
  bool has_failed_ KV_GUARDED_BY(mutex_) = false;
  bool problem_logged_ KV_GUARDED_BY(mutex_) = false;
  bool refusal_logged_ KV_GUARDED_BY(mutex_) = false;
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);
  std::shared_ptr<OwnerlessSearch> next_search_ KV_GUARDED_BY(mutex_);  // Its callers share it.
  // The drops that wait for the store's thread, which writes their marks. By root.
  std::map<BlockHash, Drop> ordered_drops_ KV_GUARDED_BY(mutex_);
  TimeUs order_progress_at_ KV_GUARDED_BY(mutex_) = 0;  // When the first has come or one has left.

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_THREADED_STORE_H_
