// llama-server's POST /infill, with which editors ask for the code between two texts. It has no chats,
// so its Protocol only gives the form of errors and the framing of streams.
// Thread: pure functions; a writer as ReplyWriter says.
#ifndef KVASIR_PROTOCOL_INFILL_INFILL_H_
#define KVASIR_PROTOCOL_INFILL_INFILL_H_

#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "protocol/chat_request.h"
#include "protocol/protocol.h"

namespace kvasir {

extern const Protocol kInfillProtocol;

struct InfillRequest {
  struct File {
    std::string name;
    std::string text;
  };

  GenerationParameters generation;
  std::vector<File> files;  // Other code of the project, the most important last.
  std::string prefix;
  std::string suffix;
  std::string begun;  // The beginning of the middle. The answer continues it.
};

std::optional<ApiError> ParseInfillRequest(std::string_view body, const SchemaContext& context,
                                           InfillRequest* out);

// `truncated`: the prompt lacks a part of the request's texts.
std::unique_ptr<ReplyWriter> MakeInfillWriter(const Generation& generation, bool truncated,
                                              uint32_t context_tokens);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_INFILL_INFILL_H_
