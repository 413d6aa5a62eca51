// KeysInForce: decides which keys work while the key file is edited, invalid or absent.
//
// Only a valid file starts a key or changes its settings. Any other file can only end keys. An ended key
// stays in the list as a disabled one. So the list never becomes empty, which would open the server; an
// admin still finds the account; and the end of a router's key makes no other key a router.
// Thread: one at a time.
#ifndef KVASIR_DOOR_KEYS_IN_FORCE_H_
#define KVASIR_DOOR_KEYS_IN_FORCE_H_

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "door/key_file.h"

namespace kvasir {

class KeysInForce {
 public:
  // An editor may remove or empty the file before it writes it.
  static constexpr TimeUs kAwaitFileUs = 5'000'000;

  enum class FileState : uint8_t {
    kValid,
    kRefused,
    kAwaited,  // It is missing, unreadable or has no bytes, and its keys go on.
    kLost,     // It has been so for kAwaitFileUs.
  };

  // `given` has the values of --api-key. `keys` are those of the start, from ReadKeys.
  KeysInForce(std::vector<std::string> given, std::string file_name, std::vector<KeyEntry> keys)
      : given_(std::move(given)), file_name_(std::move(file_name)), keys_(std::move(keys)) {}

  // Takes what a reading of the file has given at the time `now`.
  void Update(StatusOr<std::string> bytes, TimeUs now);

  const std::vector<KeyEntry>& keys() const { return keys_; }
  FileState state() const { return state_; }
  // Then Update must be repeated, even if the file has not changed.
  bool is_absent() const { return state_ == FileState::kAwaited || state_ == FileState::kLost; }
  // Begins with the file's name. Empty if the file is valid.
  const std::string& problem() const { return problem_; }

 private:
  // A key goes on if a line or --api-key still gives it its settings, and no line disables it.
  void EndKeysWithoutLine(const std::vector<KeyLine>& lines);

  const std::vector<std::string> given_;
  const std::string file_name_;
  std::vector<KeyEntry> keys_;
  FileState state_ = FileState::kValid;
  std::string problem_;
  TimeUs absent_since_ = 0;  // Counts only if is_absent.
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEYS_IN_FORCE_H_
