#include "door/ollama_spelling.h"

#include <gtest/gtest.h>

#include <optional>
#include <string>
#include <utility>

#include "door/ollama_routes.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

std::string NormalizedBody(std::string body, std::string_view path = "/api/chat") {
  NormalizeOllamaBody(path, body);
  return body;
}

TEST(OllamaSpelling, OnlyPathsBelowApiLoseSlashes) {
  for (const auto& [given, wanted] :
       {std::pair("//api///chat//", "/api/chat"), std::pair("/api/tags/", "/api/tags"),
        std::pair("//v1/models/", "//v1/models/"), std::pair("/", "/")}) {
    std::string path = given;
    NormalizeOllamaPath(&path);
    EXPECT_EQ(path, wanted);
  }
}

TEST(OllamaSpelling, OnlyOllamasOwnMembersChangeTheirCase) {
  EXPECT_EQ(NormalizedBody(R"({"MODEL": "M", "Messages": [{}, {"Role": "User", "Tool_Calls": [
      {"Function": {"Name": "F", "Arguments": {"Name": 1}}}]}], "Options": {"Seed": 1}})"),
            R"({"model": "M", "messages": [{}, {"role": "User", "tool_calls": [
      {"function": {"name": "F", "arguments": {"Name": 1}}}]}], "options": {"Seed": 1}})");
  EXPECT_EQ(NormalizedBody(R"({"Tools": [{"Function": {"Parameters": {"Properties": {
      "Type": {"Type": "string"}}}}}], "Format": {"Type": 1}, "Cache_Salt": "a"})"),
            R"({"tools": [{"function": {"parameters": {"properties": {
      "Type": {"type": "string"}}}}}], "format": {"Type": 1}, "Cache_Salt": "a"})");
  EXPECT_EQ(NormalizedBody(R"({"Model": "M"})", "/v1/completions"), R"({"Model": "M"})");
}

TEST(OllamaSpelling, ABodyThatIsCutAnywhereKeepsAllButItsCase) {
  const std::string body = R"({"Messages": [{"Content": "a\"}", "": 1}], "Raw": true})";
  const std::string whole = NormalizedBody(body);
  for (size_t size = 0; size < body.size(); ++size) {
    const std::string part = NormalizedBody(body.substr(0, size));
    for (size_t i = 0; i < size; ++i) EXPECT_TRUE(part[i] == body[i] || part[i] == whole[i]);
  }
}

TEST(OllamaSpelling, ANameMayHaveItsDefaultParts) {
  for (const char* name :
       {"tiny", "library/tiny", "https://registry.ollama.ai/library/tiny:latest"})
    EXPECT_TRUE(IsSameModelName(name, "tiny:latest", false)) << name;
  EXPECT_TRUE(IsSameModelName("Registry.Ollama.AI/Me/Tiny:LATEST", "me/tiny:latest", true));
  EXPECT_FALSE(IsSameModelName("Tiny", "tiny:latest", false));
  for (const char* name : {"tiny:1b", "me/tiny", "hf.co/library/tiny", ""})
    EXPECT_FALSE(IsSameModelName(name, "tiny:latest", true)) << name;
}

TEST(OllamaSpelling, KeepAliveIsSecondsOrADuration) {
  const auto time_of = [](const std::string& value) {
    return OllamaKeepAliveOf("/api/embed", R"({"keep_alive": )" + value + "}");
  };
  for (const char* zero : {"0", "0.0", "-0", R"("0")", R"("0m0s")", R"("-0s")"})
    EXPECT_EQ(time_of(zero), 0) << zero;
  for (const char* same : {"5400", "5.4e3", R"("1h30m")", R"("+1.5h")", R"("5400000ms")"})
    EXPECT_EQ(time_of(same), 5'400'000'000) << same;
  for (const char* never : {"-1", R"("-1m")", "1e300", R"("9999999h")"})
    EXPECT_EQ(time_of(never), kNever) << never;
  for (const char* wrong :
       {"null", "true", "[0]", R"("")", R"("0d")", R"("m")", R"("1h3")", R"("nan")", R"("--1")"})
    EXPECT_EQ(time_of(wrong), std::nullopt) << wrong;
  EXPECT_EQ(OllamaKeepAliveOf("/v1/completions", R"({"keep_alive": 0})"), std::nullopt);
}

}  // namespace
}  // namespace kvasir
