#include "launch/agents.h"

#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cstdlib>
#include <map>
#include <nlohmann/json.hpp>
#include <set>
#include <string_view>

#include "base/check.h"
#include "base/json.h"
#include "io/home_path.h"

namespace kvasir {
namespace {

// Agents would send even their requests for this machine to the user's proxy.
void ExemptFromProxy(const std::string& host, AgentSettings* settings) {
  const std::string proxy = FirstVariable(
      {"http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"});
  std::string hosts = FirstVariable({"no_proxy", "NO_PROXY"});
  if (proxy.empty() || hosts == "*") return;
  hosts += (hosts.empty() ? "" : ",") + host;
  for (const char* name : {"no_proxy", "NO_PROXY"}) settings->variables.emplace_back(name, hosts);
}

// Claude Code has a variable for each other provider, and its releases add more. So an inherited one
// of that form counts as a provider unless it is known to be something else.
Agent WithoutOtherProviders(Agent claude) {
  const std::string prefix = "CLAUDE_CODE_USE_";
  std::set<std::string> names = {
      "ANTHROPIC_AWS", "ANTHROPIC_GOOGLE_CLOUD", "BEDROCK", "FOUNDRY", "GATEWAY", "MANTLE",
      "VERTEX"};
  for (char** entry = environ; *entry != nullptr; ++entry) {
    std::string_view name = *entry;
    name = name.substr(0, name.find_first_not_of("ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"));
    if (name.starts_with(prefix)) names.emplace(name.substr(prefix.size()));
  }
  for (const char* name : {"COWORK_PLUGINS", "NATIVE_FILE_SEARCH", "POWERSHELL_TOOL"})
    names.erase(name);
  for (const std::string& name : names) claude.pattern.variables.emplace_back(prefix + name, "");
  return claude;
}

// The "env" of Claude Code's settings files outranks the environment, so the file repeats it. Auto
// mode needs a check on Anthropic's servers; --permission-mode would also replace a stricter mode.
Agent ClaudeCode() {
  return {"claude",
          "npm install -g @anthropic-ai/claude-code",
          49152,
          {.variables = {{"ANTHROPIC_BASE_URL", "<url>"},
                         {"ANTHROPIC_AUTH_TOKEN", "<key>"},
                         {"ANTHROPIC_API_KEY", ""},
                         {"ANTHROPIC_MODEL", "<model>"},
                         {"ANTHROPIC_DEFAULT_FABLE_MODEL", "<model>"},
                         {"ANTHROPIC_DEFAULT_OPUS_MODEL", "<model>"},
                         {"ANTHROPIC_DEFAULT_SONNET_MODEL", "<model>"},
                         {"ANTHROPIC_DEFAULT_HAIKU_MODEL", "<model>"},
                         {"ANTHROPIC_SMALL_FAST_MODEL", "<model>"},
                         {"CLAUDE_CODE_SUBAGENT_MODEL", "<model>"},
                         {"ANTHROPIC_UNIX_SOCKET", ""},
                         {"ENABLE_CLAUDEAI_MCP_SERVERS", "false"},
                         // Otherwise it rewrites "opus" to "opus[1m]" in the user's settings.
                         {"CLAUDE_CODE_DISABLE_1M_CONTEXT", "1"},
                         {"CLAUDE_CODE_MAX_CONTEXT_TOKENS", "<context>"},
                         {"CLAUDE_CODE_MAX_OUTPUT_TOKENS", "<max_output>"},
                         {"CLAUDE_STREAM_IDLE_TIMEOUT_MS", "<timeout>000"},
                         {"API_TIMEOUT_MS", "<timeout>000"}},
           .arguments = {},
           .file_option = "--settings",
           .file_text = R"({"permissions":{"disableAutoMode":"disable"},"apiKeyHelper":"",)"
                        R"("env":<variables>})"}};
}

// The values are TOML, which reads JSON's strings. With its default retries, Codex would give a
// restarted server only 30 s to load the model.
Agent Codex() {
  return {"codex",
          "npm install -g @openai/codex",
          32768,
          {.variables = {{"KVASIR_AGENT_KEY", "<key>"}},
           .arguments = {"-c", "model=<model:json>",
                         "-c", "review_model=<model:json>",
                         "-c", "features.apps=false",
                         "-c", "model_context_window=<context>",
                         "-c", "model_auto_compact_token_limit=<compact_at>",
                         "-c", "model_provider=\"kvasir\"",
                         "-c", "model_providers.kvasir.name=\"Kvasir\"",
                         "-c", "model_providers.kvasir.base_url=<v1_url:json>",
                         "-c", "model_providers.kvasir.wire_api=\"responses\"",
                         "-c", "model_providers.kvasir.env_key=\"KVASIR_AGENT_KEY\"",
                         "-c", "model_providers.kvasir.stream_max_retries=100",
                         "-c", "model_providers.kvasir.stream_idle_timeout_ms=<timeout>000"},
           .file_option = "",
           .file_text = ""}};
}

// Vibe adds this provider and model to those of the user. With a login, it would take Mistral's models
// for small jobs, narration and web searches. The login itself stays, because it also fetches the
// restrictions of the user's organization.
Agent MistralVibe() {
  return {"vibe",
          "uv tool install mistral-vibe",
          32768,
          {.variables = {{"KVASIR_AGENT_KEY", "<key>"},
                         {"VIBE_PROVIDERS", R"([{"name":"kvasir","api_base":<v1_url:json>,)"
                                            R"("api_key_env_var":"KVASIR_AGENT_KEY"}])"},
                         {"VIBE_MODELS",
                          R"({"kvasir":{"alias":"kvasir","provider":"kvasir","name":<model:json>,)"
                          R"("display_name":<model:json>,"supports_images":<vision>,)"
                          R"("max_context_length":<context>,)"
                          R"("auto_compact_threshold":<compact_at>}})"},
                         {"VIBE_ACTIVE_MODEL", "kvasir"},
                         {"VIBE_ALLOWED_MODELS", "[<model_pattern:json>]"},
                         {"VIBE_UTILITY_MODELS__TITLE", "active"},
                         {"VIBE_UTILITY_MODELS__SMART_APPROVE", "active"},
                         {"VIBE_VISION_MODEL", R"({"alias":"kvasir","provider":"kvasir",)"
                                               R"("name":<model:json>,"supports_images":true})"},
                         {"VIBE_DISABLED_TOOLS", "<disabled_tools>"},
                         {"VIBE_ENABLE_CONNECTORS", "false"},
                         {"VIBE_NARRATOR_ENABLED", "false"},
                         {"VIBE_OTEL_REDACTION", "strict"},
                         {"VIBE_API_TIMEOUT", "<timeout>"},
                         {"VIBE_API_STREAM_IDLE_TIMEOUT", "<timeout>"}},
           .arguments = {},
           .file_option = "",
           .file_text = ""},
          {"mistral-small-latest", "mistral-vibe-cli-fast", "mistral-vibe-cli-latest"}};
}

// Vibe's regular expression for exactly this name. The group keeps white space at its end.
std::string VibePatternFor(std::string_view name) {
  std::string pattern = "re:(?-i:";
  for (const char c : name) {
    if (std::ispunct(static_cast<unsigned char>(c)) != 0) pattern += '\\';
    pattern += c;
  }
  return pattern + ")";
}

std::string DisabledVibeTools() {
  Json tools = ReadJson(FirstVariable({"VIBE_DISABLED_TOOLS"}));
  if (!tools.is_array()) tools = Json::array();
  tools.push_back("web_search");
  return DumpJson(tools);
}

// A project's .env file outranks the OPENAI_ variables, but not these settings. Under Python 3.13,
// installers pick a release that is years old. By default, aider ranks its repository map anew for
// each question, and the map stands so early in the prompt that little of the cache is reused.
Agent Aider() {
  return {"aider",
          "uv tool install --python 3.12 aider-chat",
          8192,
          {.variables = {{"AIDER_OPENAI_API_KEY", "<key>"}},
           .arguments = {"--openai-api-base", "<v1_url>", "--set-env", "OPENAI_BASE_URL=<v1_url>",
                         "--model", "<openai_model>", "--weak-model", "<openai_model>",
                         "--editor-model", "<openai_model>", "--timeout", "<timeout>",
                         "--map-refresh", "files"},
           .file_option = "--model-metadata-file",
           .file_text = R"({<openai_model:json>:{"litellm_provider":"openai","mode":"chat",)"
                        R"("max_input_tokens":<context>,"max_output_tokens":<max_output>,)"
                        R"("supports_vision":<vision>}})"}};
}

// Values are not searched for further names, so a model's name stays text.
std::string Filled(std::string_view pattern, const std::map<std::string, std::string>& values) {
  std::string text;
  for (size_t open = pattern.find('<'); open != std::string::npos; open = pattern.find('<')) {
    const std::string_view name = pattern.substr(open + 1, pattern.find('>') - open - 1);
    const auto value = values.find(std::string(name.substr(0, name.find(':'))));
    KV_CHECK(value != values.end());
    text += pattern.substr(0, open);
    text += name.ends_with(":json") ? DumpJson(value->second) : value->second;
    pattern.remove_prefix(open + name.size() + 2);
  }
  return text.append(pattern);
}

}  // namespace

std::vector<Agent> KnownAgents() {
  return {WithoutOtherProviders(ClaudeCode()), Codex(), MistralVibe(), Aider()};
}

AgentSettings SettingsFor(const Agent& agent, const Endpoint& endpoint, const OfferedModel& model) {
  const uint64_t context = model.context_tokens;
  std::map<std::string, std::string> values = {
      {"url", endpoint.url},
      {"v1_url", endpoint.url + "/v1"},
      {"key", endpoint.key.empty() ? "none" : endpoint.key},
      {"model", model.name},
      {"model_pattern", VibePatternFor(model.name)},
      {"disabled_tools", DisabledVibeTools()},
      {"openai_model", "openai/" + model.name},
      {"vision", model.has_vision ? "true" : "false"},
      {"context", std::to_string(context)},
      // Claude Code keeps this much of the context free. Its own 32,000 would not fit a small one.
      {"max_output", std::to_string(std::min<uint64_t>(context / 8, 32000))},
      // Leaves room for a tool's result and the summary. Vibe accepts no later point.
      {"compact_at", std::to_string(context * 3 / 4)},
      // Seconds to prefill the whole context at 10 tokens/s, between an hour and a day.
      {"timeout", std::to_string(std::clamp<uint64_t>(context / 10, 3600, 86400))}};
  AgentSettings settings = agent.pattern;
  for (auto& [name, value] : settings.variables) value = Filled(value, values);
  if (!endpoint.loopback_host.empty()) ExemptFromProxy(endpoint.loopback_host, &settings);
  Json variables;
  for (const auto& [name, value] : settings.variables) variables[name] = value;
  for (std::string& argument : settings.arguments) argument = Filled(argument, values);
  values["variables"] = DumpJson(variables);
  settings.file_text = Filled(settings.file_text, values);
  return settings;
}

}  // namespace kvasir
