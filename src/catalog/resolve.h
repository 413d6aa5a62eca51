// Finds the entries of the catalog that a model's name or path, as the user has typed it, refers to.
// Thread: any.
#ifndef KVASIR_CATALOG_RESOLVE_H_
#define KVASIR_CATALOG_RESOLVE_H_

#include <optional>
#include <string>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

enum class Naming : uint8_t {
  // To run a model. The text is a whole name. If several entries have it as their short name, it means
  // the one with `owns_short_name`.
  kOneModel,
  // To remove models. The text may end before a colon, so `tuned` means both tuned:Q8_0 and tuned:R8.
  // All matches must have the same source.
  kAllParts,
};

// Returns pointers to the entries of `models` that match, which may be none. A path may be relative
// or go through links, and need not exist any more. Ollama's models match only if none of Kvasir's
// does. With kAllParts, fails with kInvalidArgument if the text is ambiguous; the message lists the
// candidates. With kOneModel, it never fails.
StatusOr<std::vector<const LocalModel*>> Resolve(const std::string& text,
                                                 const std::vector<LocalModel>& models,
                                                 Naming naming);

// Scans the catalog and resolves the MODEL argument of a command. Returns nullopt if the caller should
// use the text as it is: it is an existing path, a URL or a cached repository, or no entry matches.
// `usual_type` is the weight type for a repository that is named without one; empty means the default.
std::optional<LocalModel> ResolveToRun(const std::string& text, const std::string& usual_type,
                                       const CatalogPlaces& places);

// Returns "; did you mean NAME?" with the most similar of `names`, to end an error message. The result
// is empty if none is similar, or if `typed` is among them.
std::string SuggestModelName(const std::string& typed, const std::vector<std::string>& names);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_RESOLVE_H_
