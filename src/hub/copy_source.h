// CopySource: one line of the note that says which paths give a quantized copy.
//
// Its form is "WEIGHTS CONFIG [CONTENT][@FIRST@NOTED[@STATE[,kept][,EARLIER]...]] FOLDER".
// Older notes lack the parts in brackets. Thread: any.
#ifndef KVASIR_HUB_COPY_SOURCE_H_
#define KVASIR_HUB_COPY_SOURCE_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

namespace kvasir {

struct CopySource {
  enum class State : uint8_t {
    kUnknown,  // The line is a repository's, or of release 0.7.0 or earlier.
    kNew,
    kRan,     // The copy has computed finite logits.
    kFailed,  // The copy has computed NaN or infinite logits.
  };

  static std::optional<CopySource> Parse(const std::string& line);
  std::string Line() const;

  bool is_unproven() const { return state == State::kNew || state == State::kFailed; }

  std::string version = {};  // The first two words.
  std::string content = {};
  std::string folder = {};
  int64_t first_ns = 0;    // When the folder got its first copy of this type.
  int64_t noted_ns = 0;    // When the folder last got these weights.
  bool has_times = false;  // Otherwise the dates of the files stand in for them.
  State state = State::kUnknown;
  bool is_kept = false;                   // Only `kvasir rm` takes the copy from this folder.
  std::vector<std::string> earlier = {};  // The folder's previous contents, the oldest first.
};

}  // namespace kvasir

#endif  // KVASIR_HUB_COPY_SOURCE_H_
