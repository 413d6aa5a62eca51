// StoreMailbox: carries requests from the caller of a store to the store's threads, and replies back.
//
// `Queue` holds the waiting requests and decides their order. It needs no lock of its own. It has an
// method `Add` for each kind of request. If Take is used, it also has these two methods:
//
//   std::optional<Job> Next();   // nullopt: no job can start now.
//   bool MustFinish() const;     // It has work that is done even after Close.
//
// Thread: any. The locks are held only briefly, because the engine thread must not wait for a thread
// of low priority that was descheduled.
#ifndef KVASIR_STORE_STORE_MAILBOX_H_
#define KVASIR_STORE_STORE_MAILBOX_H_

#include <optional>
#include <utility>

#include "base/mutex.h"
#include "store/block_store.h"

namespace kvasir {

template <typename Queue>
class StoreMailbox {
 public:
  // Queues a request, and wakes one thread that waits in Take.
  template <typename Request>
  void Post(Request request) {
    With([&](Queue& queue) { queue.Add(std::move(request)); });
    WakeOne();
  }

  // Returns use(queue), which runs under the lock. If that lets jobs start, call WakeOne or
  // WakeAll.
  template <typename Use>
  auto With(const Use& use) {
    MutexLock lock(queue_mutex_);
    return use(queue_);
  }
  void WakeOne() { changed_.NotifyOne(); }
  void WakeAll() { changed_.NotifyAll(); }

  // Waits for the next job. nullopt: the mailbox is closed, and the thread is to end.
  auto Take() {
    MutexLock lock(queue_mutex_);
    while (!closed_ || queue_.MustFinish()) {
      if (auto job = queue_.Next()) return job;
      changed_.Wait(queue_mutex_);
    }
    WakeAll();  // The other threads may have waited for the last job to start.
    return decltype(queue_.Next())();
  }

  // Lets Take return nullopt as soon as the queue's MustFinish is false. Other jobs may stay
  // undone.
  void Close() {
    MutexLock lock(queue_mutex_);
    closed_ = true;
    WakeAll();
  }
  bool closed() const {
    MutexLock lock(queue_mutex_);
    return closed_;
  }

  // Moves replies of the store into the mailbox.
  void Reply(StoreReplies* replies) {
    MutexLock lock(reply_mutex_);
    replies->MoveTo(&replies_);
  }
  // Moves the replies out of the mailbox. If another thread holds the lock, they wait for the next
  // call.
  void Poll(StoreReplies* replies) {
    if (!reply_mutex_.TryLock()) return;
    replies_.MoveTo(replies);
    reply_mutex_.Unlock();
  }

 private:
  mutable Mutex queue_mutex_;
  CondVar changed_;
  Queue queue_ KV_GUARDED_BY(queue_mutex_);
  bool closed_ KV_GUARDED_BY(queue_mutex_) = false;

  Mutex reply_mutex_;
  StoreReplies replies_ KV_GUARDED_BY(reply_mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_STORE_MAILBOX_H_
