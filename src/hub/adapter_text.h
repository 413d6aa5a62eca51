// What the files beside an unmerged PEFT adapter change about text: the tokenizer, the end tokens, the
// chat template and the recommended sampling.
//
// The reader of merged folders reads them (text_files.h). The base's GGUF keys stand in for the files that
// the adapter lacks, so the base needs no folder. Thread: any.
#ifndef KVASIR_HUB_ADAPTER_TEXT_H_
#define KVASIR_HUB_ADAPTER_TEXT_H_

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "gguf/tokenizer_fields.h"

namespace kvasir {

struct AdapterTextFiles {
  // An activated adapter continues the base's prompt, so only its end tokens count.
  static StatusOr<AdapterTextFiles> Read(const std::string& folder, bool is_activated);

  std::map<std::string_view, std::string> contents;  // By name.
  bool is_activated = false;
};

// Each optional member is empty if the base's applies. They point into `header` and into the base.
struct AdapterText {
  std::unique_ptr<const std::string> header;  // A GGUF file with the keys of all that was read.
  std::optional<TokenizerFields> tokenizer;
  std::optional<std::string_view> chat_template;
  std::optional<GgufFile> sampling_keys;

  bool changes_nothing() const { return !tokenizer && !chat_template && !sampling_keys; }
};

// With `has_go_template`, the base may not use its Jinja template, so even an equal one is a change.
StatusOr<AdapterText> ReadAdapterText(AdapterTextFiles files, const GgufFile& base,
                                      bool has_go_template, std::vector<std::string>& warnings);

}  // namespace kvasir

#endif  // KVASIR_HUB_ADAPTER_TEXT_H_
