// Lets an answer that fails over keep the texts that its library has given it.
//
// The next server may have further files, and would choose other quotes. So the bookmarks name each
// quote by its document, that text's digest and its place. They hold none of the text.
// Thread: any.
#ifndef KVASIR_API_PROMPT_BEGUN_READING_H_
#define KVASIR_API_PROMPT_BEGUN_READING_H_

#include <optional>

#include "api/call.h"
#include "library/chat_reading.h"

namespace kvasir {

class Library;

// What an answer that fails over has begun with, even if the files have changed since. nullopt for any
// other call, and if this server does not know one of the texts.
std::optional<ChatReading> ReadingOfBegunAnswer(const ApiCall& call, const Library& library);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_BEGUN_READING_H_
