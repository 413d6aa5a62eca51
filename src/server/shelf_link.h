// Lets the children of a multi-model server use their parent's ResponseShelf, over a loopback port.
// Thread: any.
#ifndef KVASIR_SERVER_SHELF_LINK_H_
#define KVASIR_SERVER_SHELF_LINK_H_

#include <list>
#include <memory>
#include <string>

#include "api/stored/response_shelf.h"
#include "base/mutex.h"
#include "base/status.h"

namespace kvasir {

// The previous responses that a parent has read before it relays their requests. A child takes each from
// here, so the store is asked once. No text outlasts its request, or an erasure by its key.
class ReadResponses {
 public:
  void Keep(const std::shared_ptr<void>& request, const std::string& account,
            const std::string& scope, const RecordResult& found);
  // Drops the account's texts, and keeps no new ones while `request` lives.
  void BeginErasure(const std::shared_ptr<void>& request, const std::string& account);
  // Returns the text of one of the ids of `lookup`, if it has any, and removes that id.
  RecordResult Take(RecordRequest* lookup);
  void DropEnded();

 private:
  struct Entry {
    std::weak_ptr<void> request;
    std::string account;
    std::string scope = {};
    RecordResult found = {};  // With one text, or none for an erasure.
  };
  Mutex mutex_;
  std::list<Entry> entries_ KV_GUARDED_BY(mutex_);
};

// Answers those that show `pass`. `read` must outlive the result.
StatusOr<std::unique_ptr<HttpServer>> ShareShelf(const std::shared_ptr<ResponseShelf>& shelf,
                                                 ReadResponses& read, const std::string& pass);
std::unique_ptr<RecordKeeper> LinkToShelf(uint16_t port, const std::string& pass);

}  // namespace kvasir

#endif  // KVASIR_SERVER_SHELF_LINK_H_
