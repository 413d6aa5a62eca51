// Which entries of the catalog a user's text means. Thread: any.
#ifndef KVASIR_CATALOG_RESOLVE_H_
#define KVASIR_CATALOG_RESOLVE_H_

#include <optional>
#include <string>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

enum class Naming : uint8_t {
  kOneModel,  // To run it: the text is a whole name. A shared short name means its first source.
  kAllParts,  // To remove them: the text may end before a colon, and must mean one source.
};

// A path may be spelled in any way, also if it is gone. Kvasir's models go before Ollama's.
// Empty if there is none. kInvalidArgument: the text is ambiguous, and the message has the candidates.
StatusOr<std::vector<const LocalModel*>> Resolve(const std::string& text,
                                                 const std::vector<LocalModel>& models,
                                                 Naming naming);

// Resolve for MODEL of a command. nullopt if the text leads to the model by itself, as an existing
// path or a cached repository does, or is not known. `usual_type` is for a repository's name without
// a type; empty means the default.
std::optional<LocalModel> ResolveToRun(const std::string& text, const std::string& usual_type,
                                       const CatalogPlaces& places);

// "; did you mean NAME?" for the nearest of `names`. Empty if none is near, or if one is `typed`.
std::string SuggestKeptName(const std::string& typed, const std::vector<std::string>& names);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_RESOLVE_H_
