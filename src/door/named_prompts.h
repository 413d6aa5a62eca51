// NamedPrompts: texts that are listed as models, and begin each chat that names them (docs/guides/TEAM.md).
//
// The names and groups never change. A prompt is replaced as a whole, and a request keeps the one with
// which it has begun. docs/dev/NAMED_PROMPTS.md has the design. Thread: any.
#ifndef KVASIR_DOOR_NAMED_PROMPTS_H_
#define KVASIR_DOOR_NAMED_PROMPTS_H_

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/json.h"
#include "base/mutex.h"
#include "base/prometheus_text.h"
#include "door/api_keys.h"
#include "protocol/error.h"

namespace kvasir {

inline constexpr size_t kMaxPromptNameBytes = 200;

// What a prompt's files say.
struct PromptText {
  std::string text = {};
  std::string pictures = {};  // How many it has as base64, and where. For messages; empty if none.
};

struct NamedPrompt {
  enum class State : uint8_t {
    kCurrent,  // The text is that of the files.
    kHanging,  // The files do not answer, and the last text stays.
    kFailed,   // The files have no usable text. `text` is empty, and requests get 503.
  };

  std::string name;
  std::string source = {};  // For messages: the line of its section, or the option.
  std::vector<std::string> files = {};
  // If it is set, the prompt is a library of these documents, and its text is their instruction.
  std::string folder = {};
  std::vector<std::string> excluded_paths =
      {};                      // Files to leave out, and folders that it must not have.
  std::string key_group = {};  // Only its members may use the prompt. Empty: every key may.
  std::string model = {};      // As written, until the start replaces it by the model's first name.
  bool ignores_case = false;   // In its name, as Ollama does.

  State state = State::kCurrent;
  std::string problem = {};  // The cause, unless it is current.
  std::string text = {};     // These two are as in PromptText.
  std::string pictures = {};
  std::vector<std::string> replaced_texts = {};  // The last few, for answers that fail over.

  bool IsCalled(std::string_view asked) const;
  // For a library, what follows its name and a slash in `asked`; else nullopt.
  std::optional<std::string_view> PathIn(std::string_view asked) const;
  std::string Tag() const;  // Changes with the text.
  // Makes it current, and keeps the old text among the replaced ones.
  void SetText(PromptText next);
  // The prompt as it was when an answer with this fingerprint began; nullopt if that text is unknown.
  // Such a fingerprint ends with the text's tag.
  std::optional<NamedPrompt> AsOfFingerprint(std::string_view fingerprint) const;
};

// How far the server of a prompt's model has come with its KV.
struct PromptStatus {
  enum class State : uint8_t {
    kPrefill,  // The server computes or loads its KV, or soon will.
    kReady,
    kOnDemand,  // It has no room, so its first question computes it.
  };

  std::string name;
  std::string tag = {};  // The text that the other members are about.
  uint32_t tokens = 0;
  State state = State::kPrefill;
  bool is_pinned = false;
  std::array<uint32_t, 3> document_counts = {};  // By state. A plain prompt is one document.
  uint32_t skipped_count = 0;                    // Files of a library.
  uint32_t seconds_left = 0;                     // Of prefill; 0 if that is unknown.
  std::string problem = {};                      // Why a library cannot answer.
  std::vector<std::string> troubles = {};        // As Library::Troubles.

  uint32_t CountOf(State wanted) const { return document_counts[Index(wanted)]; }
  friend bool operator==(const PromptStatus&, const PromptStatus&) = default;
};

const char* NameOfState(PromptStatus::State state);
// "12 documents ready, 288 waiting and 3 files skipped; about 14 min left"
std::string DescribeDocuments(const PromptStatus& status);

// For a child's message to its parent.
std::string FormatPromptStatus(const PromptStatus& status);
PromptStatus ReadPromptStatus(std::string_view text);

// 400, for a request that names a prompt and is no chat.
ApiError OnlyForChats(const std::string& prompt, const std::string& model);

// 503, for a request that names a failed prompt. The header tells routers that the server itself works.
ApiError PromptHasFailed(const NamedPrompt& prompt, HttpHeaders* reply);

// The same for a library that cannot answer now, with the progress or the cause.
ApiError LibraryIsUnread(const std::string& name, const std::string& problem, HttpHeaders* reply);

// 404, on a server with prompts. It lists no names, because only GET /v1/models knows which prompts a
// client may see, and models alone would lead away from them.
ApiError ModelOrPromptNotFound(std::string_view name);

// False for a router's own question, because the router shows that list to all its clients.
bool WantsPromptsListed(const HttpRequest& request);

class NamedPrompts {
 public:
  using Prompt = std::shared_ptr<const NamedPrompt>;

  explicit NamedPrompts(const std::vector<NamedPrompt>& prompts = {});

  bool empty() const { return empty_; }
  std::vector<Prompt> all() const KV_EXCLUDES(mutex_);
  // Null if no prompt has this name, in any of Ollama's spellings. A library also has the names of
  // all paths within it.
  Prompt Find(std::string_view name) const KV_EXCLUDES(mutex_);
  // What a setup tag covers of them. The tag is public, and names alone could be guessed from it.
  std::vector<std::string> NamesForTag() const;

  // Replaces the prompt of this name, and returns the new one. REQUIRES: there is one.
  Prompt Replace(NamedPrompt prompt) KV_EXCLUDES(mutex_);
  PromptStatus StatusOf(const std::string& name) const KV_EXCLUDES(mutex_);
  void SetStatus(PromptStatus status) KV_EXCLUDES(mutex_);

  // Adds those that `access` allows to the entries of GET /v1/models, which have their models.
  // A router takes only a few megabytes, so it asks for at most one text: ?texts=one&text_of=NAME.
  void AppendEntries(const HttpRequest& request, const PromptAccess& access, Json* entries) const;
  // The counts of those that `access` allows.
  void AppendMetrics(const PromptAccess& access, PrometheusText* text) const;
  // Adds "prompts" to the reply of GET /health, if one is not current or has troubles. It names only
  // those that `access` allows, which is nullopt for a request that lacks a needed key.
  void AddToHealth(const std::optional<PromptAccess>& access, Json* health) const;

 private:
  const bool empty_;
  mutable Mutex mutex_;
  std::vector<Prompt> prompts_ KV_GUARDED_BY(mutex_);
  std::map<std::string, PromptStatus> statuses_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_NAMED_PROMPTS_H_
