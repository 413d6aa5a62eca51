#include "protocol/responses/tools.h"

#include <algorithm>
#include <map>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "protocol/steady_prompt.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

using jinja::Value;

bool IsHostedToolType(std::string_view type) {
  return type != "function" && type != "custom" && type != "namespace";
}

class OfferedTools {
 public:
  explicit OfferedTools(ChatPromptInput* out) : out_(*out) {}

  // Adds the member "tools" of `owner`, which has the path `path` with a dot at its end.
  std::optional<ApiError> Add(const std::string& path, const Value& owner) {
    const Value* const tools = FindMember(owner, "tools");
    if (tools != nullptr && !tools->is_sequence(jinja::SequenceType::kList)) {
      return BadField(path + "tools", "'{}tools' must be an array", path);
    }
    const bool in_namespace = !path.empty() && StringMember(owner, "type") == "namespace";
    Origin origin = {.may_repeat = path.empty()};
    if (in_namespace) {
      origin.name_space = StringMember(owner, "name");
      origin.about = StringMember(owner, "description");
    }
    if (origin.name_space.size() > kMaxNamespaceBytes) {
      return BadField(path + "name", "{}name has more than {} bytes", path, kMaxNamespaceBytes);
    }
    for (size_t i = 0; tools != nullptr && i < tools->items().size(); ++i) {
      const std::string at = fmt::format("{}tools[{}]", path, i);
      if (auto error = AddTool(at, tools->items()[i], origin)) return error;
    }
    return std::nullopt;
  }

  // Adds the tools that the member "tools" of a "configuration_update" defines.
  std::optional<ApiError> AddDefined(const std::string& path, const Value& changes) {
    for (const char* list : {"replace", "add"}) {
      const std::span<const Value> entries = ArrayMember(changes, list);
      for (size_t i = 0; i < entries.size(); ++i) {
        const Value* const tool = FindMember(entries[i], "definition");
        if (tool == nullptr) continue;
        const std::string at = fmt::format("{}tools.{}[{}].definition", path, list, i);
        if (auto error = AddTool(at, *tool, {})) return error;
      }
    }
    return std::nullopt;
  }

  size_t count() const { return origins_.size(); }

  // A tool keeps its name unless another has it too. Those from `own_count` on are the history's.
  void Finish(size_t own_count) {
    // The description of a namespace is shown once, at the same tool in any order of the tools.
    std::map<std::string_view, std::string_view> first_names;
    for (const Origin& origin : origins_) {
      std::string_view& first = first_names.emplace(origin.name_space, origin.name).first->second;
      first = std::min(first, origin.name);
    }
    for (size_t i = 0; i < origins_.size(); ++i) {
      const Origin& origin = origins_[i];
      std::string name(origin.name);
      if (!origin.name_space.empty()) {
        if (namespaces_by_name_[origin.name].size() > 1) {
          name = QualifiedName(origin.name_space, origin.name);
        }
        const bool first = first_names[origin.name_space] == origin.name;
        PlaceInNamespace(name, origin.name_space, first ? origin.about : "", &functions_[i]);
      }
      // The item that has loaded a tool shows it, but only in the client's own form.
      if (origin.custom || name != origin.name) {
        out_.deferred_tools.erase(name);
      } else if (i >= own_count) {
        out_.deferred_tools.emplace(name, Value::None());
      }
      if (!origin.custom && origin.name_space.empty()) continue;
      out_.aliases[name] = {std::string(origin.name), std::string(origin.name_space),
                            origin.custom};
    }
    if (!functions_.empty()) out_.chat.tools = Value::Sequence(std::move(functions_));
  }

 private:
  static constexpr size_t kMaxNamespaceBytes = 128;  // Each of its tools repeats the name.

  struct Origin {
    std::string_view name = {};
    std::string_view name_space = {};
    std::string_view about = {};  // The description of the namespace.
    bool custom = false;
    bool may_repeat = false;  // The request's own list is shown as it is.
  };

  std::optional<ApiError> AddTool(const std::string& path, const Value& tool, Origin origin) {
    const std::string_view type = StringMember(tool, "type");
    if (type.empty()) return BadField(path + ".type", "{}.type must be a string", path);
    if (type == "namespace") return Add(path + '.', tool);
    if (IsHostedToolType(type)) {
      out_.adjustments.made.set(Adjustments::kHostedTool);
      return std::nullopt;
    }
    origin.name = StringMember(tool, "name");
    origin.custom = type == "custom";
    const bool is_new = namespaces_by_name_[origin.name].insert(origin.name_space).second;
    if (!is_new && !origin.may_repeat) return std::nullopt;
    origins_.push_back(origin);
    return origin.custom ? ReadCustomTool(path, tool, &functions_)
                         : ReadFunction(path, tool, "parameters", &functions_);
  }

  static void PlaceInNamespace(std::string_view name, std::string_view name_space,
                               std::string_view about, Value* tool) {
    const Value* const function = FindMember(*tool, "function");
    if (function == nullptr) return;
    const std::string_view own = StringMember(*function, "description");
    const std::string description = fmt::format("{}{}(Part of {}{}{})", own, own.empty() ? "" : " ",
                                                name_space, about.empty() ? "" : ": ", about);
    const Value named = function->With("name", UntrustedString(name));
    if (!named.is(jinja::Kind::kDict)) return;
    *tool = tool->With("function", named.With("description", UntrustedString(description)));
  }

  ChatPromptInput& out_;
  jinja::ValueList functions_;
  std::vector<Origin> origins_;  // One for each function.
  std::map<std::string_view, std::set<std::string_view>> namespaces_by_name_;
};

}  // namespace

std::optional<ApiError> ReadResponsesTools(const Value& body, ChatPromptInput* out) {
  OfferedTools tools(out);
  if (auto error = tools.Add("", body)) return error;
  const size_t own_count = tools.count();
  ReadDeferredTools(body, out);
  const std::span<const Value> items = ArrayMember(body, "input");
  for (size_t i = 0; i < items.size(); ++i) {
    const std::string_view type = StringMember(items[i], "type");
    const Value* const listed = FindMember(items[i], "tools");
    if (listed == nullptr) continue;
    const std::string path = fmt::format("input[{}].", i);
    std::optional<ApiError> error;
    if (type == "additional_tools" || type == "tool_search_output")
      error = tools.Add(path, items[i]);
    if (type == "configuration_update") error = tools.AddDefined(path, *listed);
    if (error.has_value()) return error;
  }
  tools.Finish(own_count);
  return std::nullopt;
}

std::optional<ApiError> CheckHasOwnTool(const Value& body, const ChatPromptInput& prompt) {
  if (!prompt.chat.tools.is(jinja::Kind::kNone)) return std::nullopt;
  if (!prompt.chat.messages.is(jinja::Kind::kSequence)) return std::nullopt;  // It is too large.
  for (const Value& message : prompt.chat.messages.items()) {
    if (StringMember(message, "role") == "assistant") return std::nullopt;
  }
  const std::span<const Value> tools = ArrayMember(body, "tools");
  for (size_t i = 0; i < tools.size(); ++i) {
    const std::string_view type = StringMember(tools[i], "type");
    if (!IsHostedToolType(type)) continue;
    ApiError error = UnsupportedField(fmt::format("tools[{}].type", i),
                                      fmt::format("the hosted tool '{}'", type));
    error.message += "; put its results into 'input', or offer it as a function";
    return error;
  }
  return std::nullopt;
}

}  // namespace kvasir
