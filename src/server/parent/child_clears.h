// ChildClears: clears the KV of a parent's models. It wakes only those that keep responses in a store
// of their own.
//
// A model that is ready gets the request. For one that sleeps, a short-lived process erases the saved KV
// (kv_eraser.h); one runs at a time, and SleepingClears finishes what it leaves. An order for a model that is loading or stopping waits.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_SERVER_PARENT_CHILD_CLEARS_H_
#define KVASIR_SERVER_PARENT_CHILD_CLEARS_H_

#include <functional>
#include <list>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "route/children/model_host.h"
#include "server/parent/sleeping_clears.h"
#include "server/parent_link.h"

namespace kvasir {

class ChildClears {
 public:
  struct Order {
    uint32_t engine = 0;
    uint32_t tenant = 0;
    HttpClientRequest request;
    KvClearOrder clear;
    std::function<void(const Json& reply)> done;  // It gets "blocks" and "not_reached".
    bool was_sent = false;
    std::shared_ptr<ModelTicket> ticket = nullptr;
  };

  void Add(Order order);
  void OnTime(ModelHost& host);

 private:
  struct Erasing {
    Order order;
    std::shared_ptr<void> keeps_asleep;
    std::unique_ptr<ChildProcess> process;
    TimeUs kill_at = kNever;
  };

  void Send(ModelHost& host, const Order& order);
  void Erase(const Order& order, ParentLink link, ChildDescriptors* descriptors,
             std::shared_ptr<void> keeps_asleep);
  void HearEraser();

  SleepingClears sleeping_;
  std::list<Order> waiting_;
  std::unique_ptr<Erasing> erasing_;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_CHILD_CLEARS_H_
