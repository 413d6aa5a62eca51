#include "server/model/model_templates.h"

#include <memory>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "gguf/tokenizer_fields.h"
#include "text/chat/go_chat.h"
#include "text/chat/members.h"
#include "text/chat/template_choice.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

struct TemplatesInFile {
  std::optional<std::string_view> jinja;
  std::string_view bos = {}, eos = {};
  bool is_adapters = false;
};

StatusOr<jinja::Value> ReadExamples(const std::string& json) {
  if (json.empty()) return jinja::Value();
  const jinja::Value given = jinja::ParseJson(json).value_or(jinja::Value());
  if (!given.is(jinja::Kind::kSequence) && !given.is(jinja::Kind::kNone)) {
    return InvalidArgument("its 'messages' layer is no JSON array");
  }
  if (given.is(jinja::Kind::kNone) || given.items().empty()) return jinja::Value();
  jinja::ValueList examples;
  for (const jinja::Value& message : given.items()) {
    const std::string role = LowerCase(StringMember(message, "role"));
    if (role.empty()) return InvalidArgument("its 'messages' layer has a message without a role");
    examples.push_back(
        jinja::Value::Dict({{"role", UntrustedString(role)},
                            {"content", UntrustedString(StringMember(message, "content"))}}));
  }
  return jinja::Value::Sequence(std::move(examples));
}

// REQUIRES: out->chat is the file's Jinja template, if it has a working one.
Status ChooseGoOrJinja(const std::string& source, std::string_view bos, ModelTemplates* out) {
  KV_ASSIGN_OR_RETURN(ChatTemplate given, ChatTemplate::ParseGo(source));
  const go::Template& tree = *given.go_template();
  if (out->chat.has_value()) {
    KV_ASSIGN_OR_RETURN(const bool is_own, IsUsersOwn(tree, *out->chat, bos));
    if (!is_own) {
      out->choice = "the Jinja template in the GGUF file, whose format the Go template repeats";
      if (tree.unsupported.ok()) out->spare = std::move(given);
      return OkStatus();
    }
  }
  KV_RETURN_IF_ERROR(tree.unsupported);
  out->choice = out->chat.has_value() ? "the Go template, which differs from the Jinja template"
                                      : "the Go template, for lack of a working Jinja template";
  out->chat = std::move(given);
  out->problem = OkStatus();
  return OkStatus();
}

StatusOr<ModelTemplates> ChooseTemplates(const TemplatesInFile& file, const ModelPreset& preset,
                                         const std::string& own_source) {
  ModelTemplates chosen;
  KV_ASSIGN_OR_RETURN(chosen.examples, ReadExamples(preset.messages));
  std::optional<std::string_view> source = file.jinja;
  if (!own_source.empty()) source = own_source;
  if (source.has_value()) {
    StatusOr<ChatTemplate> parsed = ChatTemplate::Parse(std::string(*source), file.bos, file.eos);
    chosen.problem = parsed.status();
    if (parsed.ok()) chosen.chat = *std::move(parsed);
  }
  const bool may_use_go = own_source.empty() && !file.is_adapters && !preset.has_renderer;
  if (may_use_go && !preset.go_template.empty()) {
    const Status status = ChooseGoOrJinja(preset.go_template, file.bos, &chosen);
    if (status.ok()) return chosen;
    return InvalidArgument(
        "its Go template cannot be rendered: {}; change TEMPLATE in its Modelfile, or give a Jinja "
        "template as --chat-template",
        MessageOf(status));
  }
  if (may_use_go && !source.has_value()) {
    (preset.is_ollamas() ? chosen.chat : chosen.spare) =
        ChatTemplate::ParseGo(std::string(kPlainGoTemplate)).value();
  }
  if (!preset.is_ollamas() || file.is_adapters) return chosen;
  chosen.choice = !own_source.empty()  ? "the Jinja template of --chat-template"
                  : source.has_value() ? "the Jinja template in the GGUF file"
                  : may_use_go         ? "no template, so the model gets the text as it is"
                                       : "no template, so chats need --chat-template";
  return chosen;
}

}  // namespace

StatusOr<ModelTemplates> LoadTemplates(const TextModel& text, const ModelPreset& preset,
                                       const std::string& own_source) {
  return ChooseTemplates(
      {text.chat_template(), text.bos_text(), text.eos_text(), text.has_adapters_template()},
      preset, own_source);
}

StatusOr<ModelTemplates> PreviewTemplates(const GgufFile& file, const ModelPreset& preset,
                                          const std::string& own_source) {
  TemplatesInFile own = {file.FindString("tokenizer.chat_template")};
  if (!preset.go_template.empty()) {  // Only the choice depends on these tokens.
    const TokenizerFields fields = ReadTokenizerFields(file).value_or(TokenizerFields());
    if (fields.bos.has_value()) own.bos = fields.tokens[*fields.bos];
    if (fields.eos.has_value()) own.eos = fields.tokens[*fields.eos];
  }
  return ChooseTemplates(own, preset, own_source);
}

Status CheckTemplates(const ModelPath& model, const std::string& own_source) {
  if (!model.preset.is_ollamas()) return OkStatus();
  const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(model);
  if (!source.ok()) return OkStatus();
  return PreviewTemplates((*source)->gguf(), model.preset, own_source).status();
}

}  // namespace kvasir
