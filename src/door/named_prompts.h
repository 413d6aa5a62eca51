// NamedPrompts: texts that are listed as models, and begin each chat that names them (docs/guides/TEAM.md).
//
// The names and groups never change. A text is replaced as a whole, and a request keeps the one with
// which it has begun. Thread: any.
#ifndef KVASIR_DOOR_NAMED_PROMPTS_H_
#define KVASIR_DOOR_NAMED_PROMPTS_H_

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/json.h"
#include "base/mutex.h"
#include "door/api_keys.h"
#include "protocol/error.h"

namespace kvasir {

struct NamedPrompt {
  std::string name;
  std::string source = {};  // The line of its section, for messages.
  std::vector<std::string> files = {};
  std::string key_group = {};  // Only its members may use the prompt. Empty: every key may.
  std::string model = {};      // As written, until the start replaces it by the model's first name.
  std::string text = {};

  std::string Tag() const;  // Changes with the text.
};

struct PromptStatus {
  enum class State : uint8_t {
    kPrefill,  // The server computes or loads its KV, or soon will.
    kReady,
    kOnDemand,  // The first question of each user computes it.
  };

  std::string name;
  std::string tag = {};  // The text that the other members are about.
  uint32_t tokens = 0;
  State state = State::kPrefill;
  bool is_pinned = false;

  friend bool operator==(const PromptStatus&, const PromptStatus&) = default;
};

// For a child's message to its parent.
std::string FormatPromptStatus(const PromptStatus& status);
PromptStatus ReadPromptStatus(std::string_view text);

// 400, for a request that names a prompt and is no chat.
ApiError OnlyForChats(const std::string& prompt, const std::string& model);

// False for a router's own question, because the router shows that list to all its clients.
bool WantsPromptsListed(const HttpRequest& request);

class NamedPrompts {
 public:
  using Prompt = std::shared_ptr<const NamedPrompt>;

  explicit NamedPrompts(const std::vector<NamedPrompt>& prompts = {});

  bool empty() const { return empty_; }
  std::vector<Prompt> all() const KV_EXCLUDES(mutex_);
  // Null if no prompt has this name, in any of Ollama's spellings.
  Prompt Find(std::string_view name) const;
  // What a setup tag covers of them. The tag is public, and names alone could be guessed from it.
  std::vector<std::string> NamesForTag() const;

  // Replaces the prompt of this name. REQUIRES: there is one.
  void Replace(NamedPrompt prompt) KV_EXCLUDES(mutex_);
  PromptStatus StatusOf(const std::string& name) const KV_EXCLUDES(mutex_);
  void SetStatus(PromptStatus status) KV_EXCLUDES(mutex_);

  // Adds those that `access` allows to the entries of GET /v1/models, which have their models.
  void AppendEntries(const HttpRequest& request, const PromptAccess& access, Json* entries) const;

 private:
  const bool empty_;
  mutable Mutex mutex_;
  std::vector<Prompt> prompts_ KV_GUARDED_BY(mutex_);
  std::map<std::string, PromptStatus> statuses_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_NAMED_PROMPTS_H_
