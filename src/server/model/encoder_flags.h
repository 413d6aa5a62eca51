// The options about a model's encoder of images, and loading it as they say.
//
// A model that cannot have its encoder still works for text. Then one line of the log says why.
#ifndef KVASIR_SERVER_MODEL_ENCODER_FLAGS_H_
#define KVASIR_SERVER_MODEL_ENCODER_FLAGS_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/status.h"
#include "hub/model_source.h"

namespace kvasir {

class LoadedModel;
enum class EncoderType : uint8_t;

struct EncoderFlags {
  std::string path;  // Empty: the model's own encoder, if it has one.
  bool off = true;   // False in the commands that read images.
  uint32_t max_rows = 0;
  std::string type = "auto";

  bool asks_for_r8() const { return type == "R8" || type == "r8"; }
};

// An encoder whose settings fit to the model. None of its files is open.
struct EncoderPlan {
  std::string path;
  EncoderType type = {};
  uint32_t max_rows = 0;    // For one picture.
  uint64_t bytes = 0;       // Its weights, and the working memory of the largest picture.
  uint32_t whole_rows = 0;  // The model must compute so many rows in one step; 0: any number.
  std::string family;
  uint32_t layer_count = 0;
  uint32_t deep_layer_count = 0;  // The first layers of the model, after which images add rows.
};

// nullopt if the flags leave it out, or if the model has none. `text` is the opened `model`.
StatusOr<std::optional<EncoderPlan>> PlanEncoder(const EncoderFlags& flags, const ModelPath& model,
                                                 const ModelSource& text, uint32_t workers);

Status LoadEncoder(const EncoderPlan& plan, LoadedModel& model);

// Logs that the model runs without images, unless `why` is OK.
void WarnOfNoImages(const Status& why);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_ENCODER_FLAGS_H_
