// Conversion: one run of a file's converter, on a thread of its own.
//
// Its destructor ends the converter. It waits only for a moment, because the file's disk may hang.
// Thread: any one.
#ifndef KVASIR_LIBRARY_CONVERSION_H_
#define KVASIR_LIBRARY_CONVERSION_H_

#include <cstddef>
#include <memory>
#include <optional>

#include "base/clock.h"
#include "io/job_thread.h"
#include "library/document_maker.h"
#include "library/library_view.h"

namespace kvasir {

class Conversion {
 public:
  // It reads the file again, so that the files that wait for their turn take no memory.
  Conversion(std::shared_ptr<const DocumentMaker> maker, std::shared_ptr<const LibraryFile> file,
             size_t hash_of_bytes, TimeUs now);
  ~Conversion();

  TimeUs begun_at() const { return begun_at_; }
  bool has_ended() const;
  // nullopt if the file no longer had those bytes. REQUIRES: it has ended.
  std::optional<MadeDocument> result() const;

 private:
  struct Run;

  const TimeUs begun_at_;
  const std::shared_ptr<Run> run_;
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERSION_H_
