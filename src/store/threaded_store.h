// ThreadedStore: the base class of the KV stores on other machines, which runs their thread.
//
// Callers leave their requests in a mailbox. One thread of low priority runs an event loop. In each
// iteration, called a *turn*, it passes the requests to the subclass, which speaks the protocol. It
// then publishes the subclass's replies, totals and problem to the other threads.
//
// A *root* is the hash that groups a client's KV blocks, and an *owner* stands for several roots
// (store/root_owners.h). To *drop* either is to delete all blocks under it.
//
// Invariant: from DropRoot until the other side has confirmed it, no block under that root or owner
//            is found, loaded or saved here. The drop is repeated as long as it fails, or an
//            earlier write of this server may still arrive (store/late_writes.h). The same holds
//            for the drops that other servers have recorded in a shared folder
//            (store/pending_drops.h).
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
  // Whether the root, or one of its owners, has an unconfirmed drop. A DropRoot shows here only
  // from the next turn on.
  bool IsBeingDropped(const BlockHash& root) const;

  // For the store's thread. The subclass calls BeginWrite and EndWrite around each write of blocks,
  // and NoteLostWrite in between if an attempt gets no answer. `key` is what the write creates.
  // `root` is as in StoreOffer, and not in its stored form. The other two take the result of
  // BeginWrite.
  LateWrites::Write BeginWrite(const BlockHash& root, std::string key);
  void NoteLostWrite(const LateWrites::Write& write);
  void EndWrite(const LateWrites::Write& write);

 protected:
  using Drop = PendingDrops::Order;

  const PendingDrops& drops() const { return drops_; }
  // Lets `count` times as many drops run at once, for a store that carries them out together.
  void SetSweepsInBatch(size_t count) { drops_.SetSweepsInBatch(count); }
  // How the connection is after a turn.
  struct Condition {
    std::string problem;   // For problem() and the log; empty if there is none.
    bool usable = false;   // It takes requests, perhaps in spite of a problem.
    bool tried = false;    // The first attempt to connect has ended, for every server.
    bool refused = false;  // The login or the URL is wrong.
    bool idle = false;     // Nothing that was offered waits to be sent or confirmed.
  };

  // A write that gets no answer may still arrive for `late_write_us`. `endpoint` tells stores with
  // the same URL apart. A store that `is_read_only` leaves its drops to other processes.
  ThreadedStore(const RemoteStoreOptions& options, const BlockCodec& codec, TimeUs late_write_us,
                std::string_view endpoint = "", bool is_read_only = false);

  void Start();
  // Takes up to a second, in which offered blocks are still sent.
  void Stop();
  // Call it after Start. Waits for the first attempt to connect, for a time that depends on the
  // options `may_be_down` and `discovered`. An error says why the store cannot be used. Otherwise
  // problems are logged from here on.
  Status WaitUntilTried();
  void Log(const std::string& line) const { options_.log(line); }
  // Starts a turn soon. Thread: any.
  void Wake() const;
  bool is_stopping() const { return mailbox_.closed(); }

  // These five hand a caller's request to the subclass. It must add a reply to `new_replies_`, now
  // or later, for each load and for each lookup whose ticket is not 0. TakeRecall ends the load
  // with that ticket early. `now` is on the steady clock, as in Turn and AddEvents.
  virtual void Take(const StoreFind& find, TimeUs now) = 0;
  virtual void Take(StoreLoad load, TimeUs now) = 0;
  virtual void TakeRecall(uint64_t ticket) {}
  virtual void Take(StoreOffer offer, TimeUs now) = 0;
  virtual void Take(const StoreErase& erase, TimeUs now) = 0;
  // Removes the blocks under `drop.root`, which is from BlockCodec::StoredRoot, and calls EndDrop
  // once, now or later. Unless `drop.is_whole()`, it removes only `drop.keys`, and leaves the notes
  // of the root's owners, which other blocks need.
  // Several drops run at once, but only one for each root.
  virtual void BeginDrop(const Drop& drop) = 0;
  // Searches for blocks that lack the notes of their owners, and calls EndSearch once, now or
  // later. Several searches run at once.
  virtual void BeginSearch(const std::shared_ptr<OwnerlessSearch>& search) = 0;
  // Does all that can be done without waiting.
  virtual Condition Turn(TimeUs now) = 0;
  // Adds the descriptors to wait for, and returns the time of the next turn if none gets ready.
  virtual TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) = 0;
  // Lets the next turn connect to the servers that are down.
  virtual void EndPauses() = 0;
  // The last call on the store's thread.
  virtual void Leave() {}

  // `confirmed` says that the blocks are deleted; otherwise BeginDrop is called again after a
  // pause. `refusal` is the error with which a server has answered the drop, which then shows in
  // problem(). It is empty if there was none.
  void EndDrop(const Drop& drop, bool confirmed, std::string refusal = "");
  void EndSearch(OwnerlessSearch& search, OwnerlessSearch::Result result);
  // Call it for each root that the `drop` of an owner finds. It gives that root a drop of its own.
  // Only that second drop may delete the root's notes.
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
  std::atomic<bool> must_end_pauses_{false};  // The next turn calls EndPauses.

  // Only the store's thread uses these.
  LateWrites late_writes_;
  std::map<BlockHash, std::string> drop_refusals_;  // By root.
  size_t running_search_count_ = 0;

  mutable Mutex mutex_;
  CondVar published_;
  Condition condition_ KV_GUARDED_BY(mutex_);
  bool opened_ KV_GUARDED_BY(mutex_) = false;      // WaitUntilTried has succeeded.
  bool has_failed_ KV_GUARDED_BY(mutex_) = false;  // At any time since the start.
  bool problem_logged_ KV_GUARDED_BY(mutex_) = false;
  bool refusal_logged_ KV_GUARDED_BY(mutex_) = false;
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);
  // The search that has not begun yet. All callers of SearchOwnerless share it until then.
  std::shared_ptr<OwnerlessSearch> next_search_ KV_GUARDED_BY(mutex_);
  // By root, the drops that the store's thread has not yet added to `drops_`, which writes to a
  // disk.
  std::map<BlockHash, Drop> ordered_drops_ KV_GUARDED_BY(mutex_);
  // When `ordered_drops_` got its first drop or last passed one on. An old time shows a hanging
  // disk.
  TimeUs order_progress_at_ KV_GUARDED_BY(mutex_) = 0;

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_THREADED_STORE_H_
