// TextModel: what a model file says about text: the tokenizer, the source of the chat template, and
// how to choose tokens. The file may hold a vocabulary without weights.
// Thread: immutable.
#ifndef KVASIR_ENGINE_LOADING_TEXT_MODEL_H_
#define KVASIR_ENGINE_LOADING_TEXT_MODEL_H_

#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "engine/vector_settings.h"
#include "gguf/file.h"
#include "model/encoder/text_settings.h"
#include "model/vision/image_layout.h"
#include "request/sampling_options.h"
#include "text/infill.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

class TextModel {
 public:
  // kInvalidArgument when the file has no tokenizer that this build supports. `file` is not needed
  // afterwards.
  static StatusOr<std::unique_ptr<TextModel>> Load(const GgufFile& file);

  // What an unmerged adapter replaces.
  struct Changes {
    const TokenizerFields* tokenizer = nullptr;
    std::optional<std::string_view> chat_template;
    const GgufFile* sampling_keys = nullptr;
  };
  // A copy that shares all else with this one, which was loaded from `file`. Fails as Load does.
  StatusOr<std::unique_ptr<TextModel>> With(const Changes& changes, const GgufFile& file) const;

  const Tokenizer& tokenizer() const { return *tokenizer_; }
  // For texts to embed or rank. It differs if the model lowercases only those.
  const Tokenizer& vector_tokenizer() const {
    return lowering_tokenizer_ != nullptr ? *lowering_tokenizer_ : *tokenizer_;
  }

  // The Jinja source in the file; nullopt: the model has no chat template.
  const std::optional<std::string>& chat_template() const { return chat_template_; }
  bool has_adapters_template() const { return has_adapters_template_; }

  // The spelling of BOS and EOS, which templates ask for; empty when there is none.
  const std::string& bos_text() const { return bos_text_; }
  const std::string& eos_text() const { return eos_text_; }

  // As RecommendedSampling returns it.
  const SamplingOptions& sampling() const { return sampling_; }

  // nullopt: the model cannot fill in the middle of a text.
  const std::optional<InfillMarks>& infill() const { return infill_; }

  const VectorSettings& vectors() const { return vectors_; }

  // Null: the model cannot see. The setter is for the time before other threads use this object.
  const ImageSettings* images() const { return images_.has_value() ? &*images_ : nullptr; }
  void set_images(const ImageSettings& images) { images_ = images; }

 private:
  TextModel() = default;
  Status SetTokenizer(const TokenizerFields& fields, const GgufFile& file);

  std::shared_ptr<const Tokenizer> tokenizer_;
  std::shared_ptr<const Tokenizer> lowering_tokenizer_;
  std::optional<std::string> chat_template_;
  bool has_adapters_template_ = false;
  std::string bos_text_;
  std::string eos_text_;
  SamplingOptions sampling_;
  std::optional<InfillMarks> infill_;
  VectorSettings vectors_;
  std::optional<ImageSettings> images_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_TEXT_MODEL_H_
