// QuotaRoom: evicts cached KV when a file system's quota is full, so that more important files fit.
//
// Stored responses and the files that record a clear cannot be computed again, but KV can. A quota
// covers all of a user's folders on a file system. So each disk cache of the process registers
// itself here, and writers of those files call Write, which shrinks the caches until the write
// succeeds.
// Thread: any.
#ifndef KVASIR_STORE_QUOTA_ROOM_H_
#define KVASIR_STORE_QUOTA_ROOM_H_

#include <functional>
#include <string>

namespace kvasir {

class QuotaRoom {
 public:
  // Both functions run on the thread that calls Write, under a lock of the whole process. So they
  // must not call Write themselves.
  struct Cache {
    std::string directory;
    std::function<bool()> shrink;        // Evicts some blocks. False if it will evict no more.
    std::function<void()> note_success;  // Called when a refused write has succeeded after all.
  };

  // Calls `write`, which returns 0 or an errno. While that is EDQUOT, shrinks a cache on the file
  // system of `directory`, and calls it again. Returns its last result.
  static int Write(const std::string& directory, const std::function<int()>& write);

  explicit QuotaRoom(Cache cache);  // Registers the cache for the life of this object.
  ~QuotaRoom();
  QuotaRoom(const QuotaRoom&) = delete;
  QuotaRoom& operator=(const QuotaRoom&) = delete;

 private:
  const Cache cache_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_QUOTA_ROOM_H_
