// The files with which sentence-transformers describes a model for embeddings or reranking, as GGUF
// keys (gguf/vector_keys.h): modules.json, the config.json of each module, sentence_bert_config.json
// and config_sentence_transformers.json. Thread: pure functions.
#ifndef KVASIR_HUB_VECTOR_FILES_H_
#define KVASIR_HUB_VECTOR_FILES_H_

#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "gguf/metadata.h"
#include "hub/family.h"

namespace kvasir {

// Whether a path in a repository may be one of those files.
bool IsVectorFile(std::string_view path);

// The text of a file of the folder; nullopt if it has none of this name.
using ReadFolderText = std::function<StatusOr<std::optional<std::string_view>>(const std::string&)>;

// Returns whether the files describe a model for embeddings. What is wrong with them or is not
// supported becomes a key as well, because it must not keep the model from generating.
bool WriteVectorKeys(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys);

// The same for an encoder, whose Dense and LayerNorm modules join `views`. If they give scores, the
// model classifies. What is not supported is an error here.
Status AddEncoderModules(const ReadFolderText& read, const ReadFolderText& read_bytes,
                         FolderModel& model, GgufMetadata& keys,
                         std::map<std::string, TensorView>& views);

}  // namespace kvasir

#endif  // KVASIR_HUB_VECTOR_FILES_H_
