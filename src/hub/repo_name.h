// RepoName: a model as users name it at a hub, OWNER/REPO[@REVISION][:TYPE].
//
// Thread: pure functions.
#ifndef KVASIR_HUB_REPO_NAME_H_
#define KVASIR_HUB_REPO_NAME_H_

#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

struct RepoName {
  std::string repo;  // OWNER/REPO
  std::string revision = "main";
  std::string type;  // In capitals; empty if none was named.
};

// Returns nullopt for text that is no such name, or that looks like a file, such as x/y.gguf.
// "hf:" in front says that it is a name, whatever it ends with.
// The hub's oldest models also have names without an owner, such as bert-base-uncased.
std::optional<RepoName> ParseRepoName(std::string_view text, bool needs_owner = true);

// Whether a name that a hub has sent can be used below a folder, and in a URL.
bool IsPlainRepoPath(std::string_view path);

// The type in the name of a GGUF file: "UD-Q4_K_XL" for "dir/model-UD-Q4_K_XL-00001-of-00002.gguf".
// If the name has none, all of it without its folder and ending, in capitals.
std::string TypeInFileName(std::string_view path);

}  // namespace kvasir

#endif  // KVASIR_HUB_REPO_NAME_H_
