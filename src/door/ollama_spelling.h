// Spellings that Ollama accepts, brought into the one form that routers and servers read.
// Thread: pure functions.
#ifndef KVASIR_DOOR_OLLAMA_SPELLING_H_
#define KVASIR_DOOR_OLLAMA_SPELLING_H_

#include <span>
#include <string>
#include <string_view>

namespace kvasir {

// Removes doubled and final slashes from a path below /api. For HttpServer::Options::rewrite_path.
void NormalizeOllamaPath(std::string* path);

// Writes the names of Ollama's members in lower case, if the body is for a path below /api. The names
// of options, arguments and properties stay, as in Ollama. So do Kvasir's own: another spelling of
// "cache_salt" must not replace a router's mark. O(length).
void NormalizeOllamaBody(std::string_view path, std::span<char> body);

}  // namespace kvasir

#endif  // KVASIR_DOOR_OLLAMA_SPELLING_H_
