#include "door/ollama_routes.h"

#include <algorithm>
#include <ctime>
#include <nlohmann/json.hpp>

#include "base/unix_time.h"
#include "door/model_list.h"
#include "http/parser.h"
#include "http/server.h"
#include "kv/block_hash.h"
#include "protocol/chat_request.h"
#include "protocol/ollama/keep_alive.h"
#include "protocol/ollama/reply.h"
#include "protocol/sse.h"
#include "wire/body_fields.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

// The release whose API is served. Clients compare it with the one that they need.
constexpr const char* kOllamaVersion = "0.24.0";
// Ollama's client shows a time so far away as "Forever".
constexpr int64_t kForeverSeconds = int64_t{100} * 365 * 86'400;

// Null if the member is absent. The value of a long one is discarded.
Json ShortMember(std::string_view body, std::string_view name) {
  const std::string_view text = MemberText(body, name);
  return text.empty() ? Json() : ReadJson(text.size() > 2 * kMaxNameBytes ? "" : text);
}

bool LacksMember(std::string_view body, std::string_view name) {
  const Json value = ShortMember(body, name);
  return value.is_null() || value == "" || value == Json::array();
}

// The entry's card with every member, and each of the right type.
Json WholeCardOf(const Json& entry) {
  Json card = {{"digest", ToHex(DigestOfText(TextMember(entry, "id")))},
               {"size", 0U},
               {"modified", 0U},
               {"expires", static_cast<uint64_t>(std::time(nullptr) + kForeverSeconds)},
               {"family", ""},
               {"quantization", ""},
               {"parameter_count", 0U},
               {"embedding_length", 0U},
               {"capabilities", Json::array({"completion"})},
               {"system", ""},
               {"template", ""},
               {"parameters", Json::object()}};
  const Json given = entry.value(kCardMember, Json());
  for (const auto& [name, value] : card.items()) {
    if (given.contains(name) && given[name].type() == value.type()) value = given[name];
  }
  return card;
}

Json OllamaDetails(const Json& card) {
  const double count = card["parameter_count"];
  return {{"parent_model", ""},
          {"format", "gguf"},
          {"family", card["family"]},
          {"families", Json::array({card["family"]})},
          {"parameter_size",
           count < 1e9 ? fmt::format("{:.2f}M", count / 1e6) : fmt::format("{:.1f}B", count / 1e9)},
          {"quantization_level", card["quantization"]}};
}

std::string FormatOllamaList(const Json& entries, bool only_loaded) {
  Json models = Json::array();
  for (const Json& entry : entries) {
    const ModelState state = ReadModelState(Json::object(), entry);
    if (only_loaded && !state.is_loaded) continue;
    const Json card = WholeCardOf(entry);
    Json model = {{"name", state.name},
                  {"model", state.name},
                  {"size", card["size"]},
                  {"digest", card["digest"]},
                  {"details", OllamaDetails(card)}};
    if (only_loaded) {
      model["expires_at"] = FormatUtcTime(card["expires"]);
      model["size_vram"] = 0;
      model["context_length"] = state.context_tokens;
    } else {
      model["modified_at"] = FormatUtcTime(card["modified"]);
    }
    models.push_back(model);
  }
  return DumpJson({{"models", models}});
}

// Clients search the template for these variables to learn what a model can do. Prompts are not made
// from it. Ollama too shows only the prompt if no Go template makes them.
std::string TemplateOfCapabilities(const Json& capabilities) {
  std::string text = "{{ .Prompt }}";
  for (const Json& capability : capabilities) {
    if (capability == "insert") text += "{{ if .Suffix }}{{ .Suffix }}{{ end }}";
    if (capability == "tools") text += "{{ if .Tools }}{{ .Tools }}{{ end }}";
  }
  return text;
}

std::string FormatOllamaShow(const Json& entry) {
  const ModelState state = ReadModelState(Json::object(), entry);
  Json card = WholeCardOf(entry);
  const std::string family = card["family"], system = card["system"];
  std::string modelfile = fmt::format("FROM {}\n", state.name), parameters;
  if (!system.empty()) modelfile += fmt::format("SYSTEM \"\"\"{}\"\"\"\n", system);
  // Clients size their prompts by it, and the Modelfile's has no effect.
  if (card["parameters"].erase("num_ctx") > 0 && state.context_tokens > 0)
    card["parameters"]["num_ctx"] = state.context_tokens;
  for (const auto& [name, values] : card["parameters"].items()) {
    for (const Json& value : values) {  // A single value is a range of one.
      modelfile += fmt::format("PARAMETER {} {}\n", name, DumpJson(value));
      parameters +=
          fmt::format("{}{:30} {}", parameters.empty() ? "" : "\n", name, DumpJson(value));
    }
  }
  if (state.sees_images) card["capabilities"].push_back("vision");
  Json shown = {{"modelfile", modelfile},
                {"template", TemplateOfCapabilities(card["capabilities"])},
                {"details", OllamaDetails(card)},
                {"model_info",
                 {{"general.architecture", family},
                  {"general.parameter_count", card["parameter_count"]},
                  {family + ".context_length", state.context_tokens},
                  {family + ".embedding_length", card["embedding_length"]}}},
                {"tensors", Json::array()},
                {"capabilities", card["capabilities"]},
                {"modified_at", FormatUtcTime(card["modified"])}};
  if (card["template"] != "") shown["template"] = card["template"];  // It makes the prompts.
  if (!parameters.empty()) shown["parameters"] = parameters;
  if (!system.empty()) shown["system"] = system;
  return DumpJson(shown);
}

OllamaAnswer AnswerAboutOllamaModel(const HttpRequest& request, const std::string& name,
                                    const Json& entries) {
  if (name.empty()) return {BadField("model", "'model' is missing; GET /api/tags lists the names")};
  const Json* const entry = FindModelEntry(entries, name);
  if (entry == nullptr) {
    ApiError error = ModelNotFound(name);
    error.message = fmt::format(
        "The model '{}' is not offered, and requests download nothing; run `kvasir pull "
        "OWNER/REPO` on the server's machine. `ollama list` shows the offered names",
        Excerpt(name));
    return {error};
  }
  if (request.path == "/api/show") return {.body = FormatOllamaShow(*entry)};
  constexpr const char* kPulled = R"({"status":"success"})";
  if (ShortMember(request.body, "stream") == false) return {.body = kPulled};
  return {.body = kJsonLines.frame({}, kPulled), .content_type = kJsonLines.content_type};
}

}  // namespace

OllamaAsk OllamaAskOf(std::string_view path, std::string_view body) {
  const bool is_chat = path == "/api/chat";
  if (!is_chat && path != "/api/generate") return OllamaAsk::kNothing;
  if (!is_chat && !LacksMember(body, "suffix")) return OllamaAsk::kCompletion;
  if (!LacksMember(body, is_chat ? "messages" : "prompt")) {
    return !is_chat && ShortMember(body, "raw") == true ? OllamaAsk::kCompletion : OllamaAsk::kChat;
  }
  if (ReadBodyFields(body).value_or(BodyFields()).model.empty()) return OllamaAsk::kChat;
  return OllamaKeepAliveOf(path, body) == 0 ? OllamaAsk::kUnload : OllamaAsk::kLoad;
}

std::optional<TimeUs> OllamaKeepAliveOf(std::string_view path, std::string_view body) {
  if (!path.starts_with("/api/")) return std::nullopt;
  const Json time = ShortMember(body, "keep_alive");
  if (time.is_string()) return ParseKeepAlive(time.get<std::string>());
  return time.is_number() ? ParseKeepAlive(DumpJson(time)) : std::nullopt;
}

std::string OllamaModelOf(std::string_view body) {
  const Json name = ShortMember(body, LacksMember(body, "model") ? "name" : "model");
  return name.is_string() ? name.get<std::string>() : "";
}

std::string FormatOllamaLoad(std::string_view path, const std::string& model, OllamaAsk ask) {
  return FormatOllamaDone(path == "/api/chat" ? OllamaForm::kChat : OllamaForm::kText, model,
                          std::time(nullptr), ask == OllamaAsk::kLoad ? "load" : "unload");
}

OllamaAnswer AnswerOllamaRoute(const HttpRequest& request, const std::string& model,
                               const Json& entries) {
  const std::string& path = request.path;
  if (path == "/api/version") return {.body = DumpJson({{"version", kOllamaVersion}})};
  if (path == "/api/tags" || path == "/api/ps")
    return {.body = FormatOllamaList(entries, /*only_loaded=*/path == "/api/ps")};
  if (path == "/api/show" || path == "/api/pull")
    return AnswerAboutOllamaModel(request, model, entries);
  return {BadField("",
                   "{} is not supported, because requests never change the server's models; use "
                   "`kvasir pull`, `kvasir rm`, or Ollama itself",
                   Excerpt(path))};
}

}  // namespace kvasir
