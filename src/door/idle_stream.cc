#include "door/idle_stream.h"

#include "door/routes.h"
#include "protocol/generation.h"
#include "protocol/infill/infill.h"
#include "protocol/messages/messages.h"
#include "protocol/ollama/ollama.h"
#include "protocol/openai/choices_writer.h"
#include "protocol/responses/settings.h"
#include "protocol/sse.h"

namespace kvasir {
namespace {

void Renumber(uint64_t number, std::string* event) {
  constexpr std::string_view kMember = R"("sequence_number":)";
  const size_t at = event->find(kMember);
  if (at == std::string::npos) return;
  const size_t begin = at + kMember.size();
  event->replace(begin, event->find_first_of(",}", begin) - begin, std::to_string(number));
}

// An opening event is dropped, but a message's may end with a library's sources. Empty without those.
std::string PingWithSourcesOf(std::string_view opening) {
  const size_t begin = opening.find(R"(,"sources":)");
  if (!opening.starts_with("event: message_start\n") || begin == std::string_view::npos) return "";
  return SseEvent("ping", fmt::format(R"({{"type":"ping"{}}})",
                                      opening.substr(begin, opening.rfind(']') + 1 - begin)));
}

}  // namespace

// LiteLLM takes every message_delta for the end of the answer. Load tools, which send aiohttp's default
// name, take every chunk for a token. Pings and comments keep both waiting.
bool TakesEmptyEvents(const HttpRequest& request) {
  const std::string* agent = request.headers.Find("User-Agent");
  if (agent == nullptr) return true;
  if (request.path.ends_with("/completions"))
    return !agent->starts_with("Python/") || agent->find(" aiohttp/") == std::string::npos;
  return !agent->starts_with("litellm") || &ProtocolOf(request.path) != &kMessagesProtocol;
}

IdleStream::IdleStream(std::string_view path, std::string_view model, const ReplyOrigin& origin,
                       uint64_t sent)
    : stream_(std::make_unique<EventStream>(ProtocolOf(path).framing)),
      has_lines_(IsOllama(ProtocolOf(path))),
      awaits_opening_(sent == 0) {
  Generation generation;
  generation.prompts.resize(1);
  generation.parameters.repeated_json = DefaultResponseSettings();
  generation.model_name = model;
  generation.random = origin.random;
  generation.created = origin.created;
  if (&ProtocolOf(path) == &kInfillProtocol) {
    writer_ = MakeInfillWriter(generation, /*truncated=*/false, /*context_tokens=*/0);
  } else if (path == "/v1/completions" || path == "/completions") {
    writer_ = std::make_unique<ChoicesWriter>(generation, /*chat=*/false);
  } else {
    writer_ = ProtocolOf(path).make_writer(generation);
  }
  writer_->Open(*stream_);
  if (sent > 0) stream_->Restart(sent);
}

IdleStream::~IdleStream() = default;

std::string IdleStream::NextEvents() {
  writer_->SendEmptyEvent();
  return stream_->Take();
}

std::string IdleStream::Splice(std::string_view bytes) {
  if (has_lines_) return std::string(bytes);
  std::string events;
  std::erase(partial_.append(bytes), '\r');  // A retry may reach a server of another kind.
  std::string_view rest = partial_;
  for (size_t end = 0; (end = rest.find("\n\n")) != std::string_view::npos;) {
    std::string event(rest.substr(0, end + 2));
    rest.remove_prefix(event.size());
    if (awaits_opening_) {
      const bool opens = event.starts_with("event: message_start\n") ||
                         event.starts_with("event: response.created\n");
      awaits_opening_ = !opens && !RemoveFirstRole(&event);
      if (opens) event = PingWithSourcesOf(event);
    }
    if (event.starts_with("event:")) {
      Renumber(stream_->sent(), &event);
      stream_->Restart(stream_->sent() + 1);
    }
    events += event;
  }
  partial_.erase(0, partial_.size() - rest.size());
  return events;
}

}  // namespace kvasir
