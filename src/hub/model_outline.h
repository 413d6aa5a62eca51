// ModelOutline: a model without its weights, for judging it before it is downloaded or quantized.
//
// It is a temporary folder of sparse files that have the names, sizes and headers of the real ones.
// ModelSource opens them as usual. Their tensors are zero, apart from the few that hold settings,
// such as RoPE's factors. The destructor removes the folder. Thread: one at a time.
#ifndef KVASIR_HUB_MODEL_OUTLINE_H_
#define KVASIR_HUB_MODEL_OUTLINE_H_

#include <string>

#include "base/status.h"
#include "io/fetch.h"
#include "model/config/quantize_plan.h"

namespace kvasir {

class ModelOutline {
 public:
  // If no temporary folder can be created, folder() is empty, and adding a file fails.
  ModelOutline();
  ~ModelOutline();
  ModelOutline(const ModelOutline&) = delete;
  ModelOutline& operator=(const ModelOutline&) = delete;

  const std::string& folder() const { return folder_; }
  bool Contains(const std::string& path) const {
    return !folder_.empty() && path.starts_with(folder_);
  }

  // Adds the header of the GGUF or safetensors file at `file.url`. Fails like FetchBytes.
  Status AddRemote(const std::string& name, const FetchOptions& file);
  // Adds a file that is on this machine.
  Status AddLink(const std::string& name, const std::string& target);
  // Adds the file that QuantizeModel would write for the hub folder `source`, and returns its path.
  StatusOr<std::string> AddQuantized(const std::string& source, const QuantizeType& type);

 private:
  StatusOr<std::string> PlaceFor(const std::string& name) const;

  std::string folder_;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_MODEL_OUTLINE_H_
