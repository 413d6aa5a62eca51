#include "api/prompt/request_template.h"

#include <algorithm>
#include <set>
#include <string>
#include <string_view>
#include <utility>

#include "text/chat/members.h"
#include "text/chat/template_choice.h"

namespace kvasir {
namespace {

constexpr std::string_view kUsualRoles[] = {"system", "developer", "user", "assistant", "tool"};

// The first message whose role the template does not know. One message is tried for each first word.
std::optional<size_t> FindUnknownRole(const ChatTemplate& parsed, const jinja::Value& messages) {
  if (!messages.is(jinja::Kind::kSequence)) return std::nullopt;
  std::set<std::string_view> tried;
  for (size_t i = 0; i < messages.items().size(); ++i) {
    const std::string_view role = StringMember(messages.items()[i], "role");
    if (std::ranges::count(kUsualRoles, role) > 0) continue;
    const std::string_view word = role.substr(0, role.find(' ', 1));
    if (tried.insert(word).second && !KnowsRole(parsed, messages.items()[i])) return i;
  }
  return std::nullopt;
}

std::optional<ApiError> ChooseByRoles(const ServedModel& model, ChatPromptInput* input) {
  const jinja::Value& messages = input->chat.messages;
  const std::optional<size_t> unknown = FindUnknownRole(model.TemplateOf(*input), messages);
  if (!unknown.has_value()) return std::nullopt;
  if (model.spare_template != nullptr &&
      !FindUnknownRole(*model.spare_template, messages).has_value()) {
    input->own_template = model.spare_template;
    return std::nullopt;
  }
  if (model.takes_other_roles && model.TemplateOf(*input).shown_by_template().other_roles) {
    return std::nullopt;
  }
  const std::string path = fmt::format("messages[{}].role", *unknown);
  return BadField(path,
                  "{} is '{}', which this model's template does not know; it must be system, "
                  "developer, user, assistant or tool",
                  path, StringMember(messages.items()[*unknown], "role"));
}

// For a request's template. As in Ollama, the model's own decides whether it thinks by default.
ChatDefaults DefaultsBeside(const ChatTemplate& models) {
  constexpr std::string_view kSwitch = "enable_thinking";
  ChatDefaults defaults = models.defaults();
  jinja::Value& variables = defaults.variables;
  if (models.answer_format().thoughts.open.empty() || FindMember(variables, kSwitch) != nullptr) {
    return defaults;
  }
  if (!variables.is(jinja::Kind::kDict)) variables = jinja::Value::Dict({});
  variables = variables.With(kSwitch, jinja::Value::Bool(true));
  return defaults;
}

ApiError WrongGoTemplate(const Status& status) {
  return RefusedField("template", "'template' cannot be rendered", status);
}

}  // namespace

std::optional<ApiError> ChooseChatTemplate(const ServedModel& model, ChatPromptInput* input) {
  if (input->own_template != nullptr) return std::nullopt;
  if (!input->go_template.empty()) {
    StatusOr<ChatTemplate> parsed = ChatTemplate::ParseGo(input->go_template, /*is_clients=*/true);
    if (!parsed.ok()) return WrongGoTemplate(parsed.status());
    const Status& unsupported = parsed->go_template()->unsupported;
    if (!unsupported.ok()) return WrongGoTemplate(unsupported);
    if (model.chat_template.has_value()) parsed->set_defaults(DefaultsBeside(*model.chat_template));
    input->own_template = std::make_shared<const ChatTemplate>(*std::move(parsed));
    return std::nullopt;
  }
  if (model.chat_template.has_value()) {
    if (!input->images.empty() && !ShowsImages(*model.chat_template, model.text->images()))
      input->own_template = model.spare_template;
    return input->other_roles ? ChooseByRoles(model, input) : std::nullopt;
  }
  if (input->earlier_tokens.has_value()) input->own_template = model.spare_template;
  if (input->own_template != nullptr) return std::nullopt;
  return BadField(input->field,
                  "This model has no chat template: use /v1/completions, or start the server with "
                  "--chat-template FILE");
}

std::optional<ApiError> ChooseInfillTemplate(const ServedModel& model,
                                             const CompletionRequest& request,
                                             std::shared_ptr<const go::Template>* out) {
  if (!request.go_template.has_value()) return std::nullopt;
  if (!request.go_template->empty()) {
    StatusOr<std::unique_ptr<const go::Template>> parsed = go::ParseTemplate(*request.go_template);
    if (!parsed.ok()) return WrongGoTemplate(parsed.status());
    if (!(*parsed)->unsupported.ok()) return WrongGoTemplate((*parsed)->unsupported);
    if (!(*parsed)->Mentions("Suffix")) {
      return BadField("template", "'template' has no .Suffix, so it would drop 'suffix'");
    }
    *out = *std::move(parsed);
    return std::nullopt;
  }
  const go::Template* own = model.chat_template ? model.chat_template->go_template() : nullptr;
  if (model.spare_template != nullptr && !model.text->infill().has_value()) {
    own = model.spare_template->go_template();
  }
  if (own != nullptr && own->Mentions("Suffix")) *out = {std::shared_ptr<void>(), own};
  return std::nullopt;
}

}  // namespace kvasir
