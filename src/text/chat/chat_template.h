// ChatTemplate: a model's Jinja template, which turns a conversation into a prompt. A model from
// Ollama may have a Go template instead (go_chat.h).
//
// Jinja's result equals that of apply_chat_template of Hugging Face tokenizers: jinja2's immutable
// sandbox with trim_blocks, lstrip_blocks, loop controls, tojson as json.dumps(ensure_ascii=False),
// raise_exception, strftime_now and generation blocks. docs/dev/TOKENIZERS.md lists the
// differences. The class does no I/O and reads no clock.
//
// The prompt knows where its text comes from (text/traced_text.h). Text of the template and the BOS
// and EOS strings are trusted: they may become control tokens. Text of messages, tools and other
// variables is not, whatever filters it passes, and neither are numbers, JSON punctuation and
// dates. There are two exceptions. A role that is exactly one of kKnownRoles is trusted, because
// templates build control tokens such as <|user|> from it. And if a Go template only passes the
// last question on, the prompt is trusted like that of a plain completion.
//
// Thread: immutable once parsed; Render may run on any number of threads at once.
// Source: Hugging Face transformers documentation, "Chat templates"; jinja2 documentation.
#ifndef KVASIR_TEXT_CHAT_CHAT_TEMPLATE_H_
#define KVASIR_TEXT_CHAT_CHAT_TEMPLATE_H_

#include <cstddef>
#include <ctime>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/chat/answer_format.h"
#include "text/chat/effort.h"
#include "text/chat/past_reasoning.h"
#include "text/chat/schema_fit.h"
#include "text/chat/shown_by_template.h"
#include "text/chat/tool_arguments.h"
#include "text/jinja/runtime.h"
#include "text/traced_text.h"

namespace kvasir {

namespace jinja {
struct Template;
}
namespace go {
struct Template;
}

inline constexpr std::string_view kKnownRoles[] = {
    "system", "developer", "user",    "assistant",   "model",
    "tool",   "function",  "ipython", "observation",
};

// One rendering's input: values as ParseJson (text/jinja/json.h) makes them.
struct ChatInput {
  jinja::Value messages;                      // A list of dicts, each with a string "role".
  jinja::Value tools = jinja::Value::None();  // A list, or none.
  jinja::Value variables;                     // A dict of further variables, or undefined.
  bool add_generation_prompt = true;
  std::optional<std::tm> now;  // For strftime_now; see ParseIsoTime.
  // Whether messages and tools are brought into a form that this template shows to the model
  // (history_fit.h, schema_fit.h). apply_chat_template leaves them as they are.
  bool adapt_tools = true;
  Effort effort = {};   // `variables` take precedence.
  StopCheck stop = {};  // Render returns Cancelled once this returns true.
  // Needed if the messages have marks of images (image_marks.h): what the template writes for one.
  // The prompt has the marks in its place. REQUIRES: adapt_tools.
  std::string_view image_marker = {};
  // Whether earlier turns keep their reasoning. A switch in `variables` takes precedence.
  std::optional<bool> preserve_reasoning = {};
  bool adds_bos = true;  // When it is tokenized, if the model has BOS and the text lacks it.
  std::string_view date_text =
      {};  // Unless it is empty, the template prints it in place of the date.

  bool has_tools() const { return tools.is(jinja::Kind::kSequence) && !tools.items().empty(); }
};

// What a command's options set for every conversation. All that a ChatInput says takes precedence.
struct ChatDefaults {
  jinja::Value variables;      // A dict, or undefined.
  int64_t budget_tokens = -1;  // As in Effort.
  bool preserve_reasoning = false;
  std::optional<std::tm> date = {};  // The exception: it replaces ChatInput::now.
};

// What Render had to do because the template refused the fitted input.
struct RenderFallbacks {
  SchemaForm schemas = SchemaForm::kShown;
  bool transcript = false;
};

// What one rendering may use; beyond it Render returns ResourceExhausted.
using ChatTemplateLimits = jinja::Limits;

class ChatTemplate {
 public:
  // `bos_token` and `eos_token` are the strings of the vocabulary. Renders a few small
  // conversations to learn what the template shows to the model. Errors name the line and
  // the construct: "line 3: 'for' without 'endfor'".
  static StatusOr<ChatTemplate> Parse(std::string source, std::string_view bos_token = "",
                                      std::string_view eos_token = "");
  // The same for a Go template. It writes the header of the answer whatever add_generation_prompt is.
  // One that a client has sent never gets more than LimitsOfClients (go_chat.h).
  static StatusOr<ChatTemplate> ParseGo(std::string source, bool is_clients = false);

  ChatTemplate(ChatTemplate&&) noexcept;
  ChatTemplate& operator=(ChatTemplate&&) noexcept;
  ~ChatTemplate();

  // The prompt. Errors: messages, tools or variables of the wrong form, a refusal by the template
  // (raise_exception), a fault in the template ("line 12: ..."), or a limit that was reached.
  // After a refusal, it tries simpler schemas and then a transcript, each within `limits`.
  // If it is certain without a second rendering, `header_at` gets the size that the text would have
  // without the header of the answer (add_generation_prompt).
  StatusOr<TracedText> Render(const ChatInput& input, const ChatTemplateLimits& limits = {},
                              RenderFallbacks* fallbacks = nullptr,
                              std::optional<size_t>* header_at = nullptr) const;

  // REQUIRES: no other thread uses the template yet.
  void set_defaults(ChatDefaults defaults) { defaults_ = std::move(defaults); }
  const ChatDefaults& defaults() const { return defaults_; }
  // How many tokens of thoughts the answer to `input` may have. Negative: no limit.
  int64_t BudgetFor(const ChatInput& input) const {
    return input.effort.budget_tokens.value_or(defaults_.budget_tokens);
  }

  // The time that the template is told.
  const std::optional<std::tm>& TimeFor(const ChatInput& input) const {
    return defaults_.date.has_value() ? defaults_.date : input.now;
  }
  // Whether the prompt of `input` may differ from day to day.
  bool MayPrintToday(const ChatInput& input) const;

  const std::string& source() const { return source_; }
  const go::Template* go_template() const { return go_tree_.get(); }  // Null for Jinja.
  const AnswerFormat& answer_format() const { return answer_format_; }
  ToolArgumentForm tool_argument_form() const { return shown_by_template_.arguments; }
  const ShownByTemplate& shown_by_template() const { return shown_by_template_; }
  // IgnoresUser (template_choice.h). Always false for a Go template.
  bool ignores_user() const { return ignores_user_; }

 private:
  ChatTemplate();

  // Learns what the template shows, and the format of its answers.
  void Probe();
  // nullopt: it is left to the template.
  std::optional<bool> PreservesReasoning(const ChatInput& input) const;
  // Both render `messages` in place of those of `input`.
  StatusOr<TracedText> RenderFitted(const ChatInput& input, const jinja::Value& messages,
                                    SchemaForm schemas, const ChatTemplateLimits& limits,
                                    size_t* last_statement_at = nullptr) const;
  StatusOr<TracedText> RenderAsGiven(const ChatInput& input, const jinja::Value& messages,
                                     const jinja::Value& tools, const ChatTemplateLimits& limits,
                                     size_t* last_statement_at = nullptr) const;
  StatusOr<TracedText> RenderGo(const ChatInput& input, const jinja::Value& messages,
                                const jinja::Value& tools, jinja::Runtime& runtime) const;

  std::string source_;
  AnswerFormat answer_format_;
  std::string bos_token_;
  std::string eos_token_;
  std::unique_ptr<const jinja::Template> tree_;
  std::unique_ptr<const go::Template> go_tree_;  // In place of `tree_`.
  EffortWords effort_words_ = kEffortLevels;
  ShownByTemplate shown_by_template_;
  PastReasoning past_reasoning_;
  ChatDefaults defaults_;
  bool is_clients_ = false;
  bool ignores_user_ = false;
  bool ends_with_header_ = false;  // Its last statement writes the answer's header, and no more.
};

// Reads "2026-01-02T03:04:05", "2026-01-02 03:04:05" or "2026-01-02", and fills in the day of the
// week and of the year.
StatusOr<std::tm> ParseIsoTime(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CHAT_TEMPLATE_H_
