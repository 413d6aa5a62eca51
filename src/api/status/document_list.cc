// GET /v1/documents: lists the documents of a library, or shows one with its text.
#include <algorithm>
#include <charconv>
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/prompt/document_choice.h"
#include "api/served_library.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr size_t kUsualPageDocuments = 100, kMaxPageDocuments = 1000;

std::optional<ApiError> ReadPageSize(const std::string& text, size_t* size) {
  if (text.empty()) return std::nullopt;
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), *size);
  if (error == std::errc() && *end == '\0' && *size >= 1 && *size <= kMaxPageDocuments)
    return std::nullopt;
  return BadField("limit", "'limit' must be a number from 1 to {}", kMaxPageDocuments);
}

Json DocumentJson(const std::string& id, const LibraryFile& file,
                  const ServedLibrary::States& states, bool with_text) {
  Json json = {{"id", id}, {"object", "document"}};
  if (file.state != FileState::kSkipped && !file.answers()) {
    json["state"] = "reading";
    return json;
  }
  const Document& document = *file.document;
  if (file.state == FileState::kSkipped) {
    json["state"] = "skipped";
    json["problem"] = document.problem;
    return json;
  }
  const auto state = states.find(document.name);
  json["state"] =
      NameOfState(state != states.end() ? state->second : PromptStatus::State::kPrefill);
  uint64_t tokens = 0;
  std::string text;
  for (const Document::Part& part : document.parts) {
    tokens += part.tokens;
    if (with_text) text += part.text;
  }
  json["tokens"] = tokens;
  json["parts"] = document.parts.size();
  if (!document.warning.empty()) json["warning"] = document.warning;
  if (with_text) json["text"] = text;
  return json;
}

}  // namespace

void HandleDocuments(const ApiCall& call) {
  if (call.documents == nullptr) {
    return call.Fail(
        BadField("model", "'model' must name a library, as in /v1/documents?model=documents"));
  }
  const std::string& query = call.request().query;
  size_t limit = kUsualPageDocuments;
  if (const auto error = ReadPageSize(QueryValue(query, "limit"), &limit)) return call.Fail(*error);
  const std::string after = QueryValue(query, "after");
  const std::string search = FoldedName(QueryValue(query, "search"));
  const std::string& library = call.named_prompt->name;
  const std::shared_ptr<const ServedLibrary::States> states =
      call.service.FindLibrary(library)->states();
  const std::string& path = call.documents->path;
  Json list = {{"object", "list"}, {"data", Json::array()}, {"has_more", false}};
  for (const std::shared_ptr<const LibraryFile>& file : call.documents->view->Within(path)) {
    if (file->state == FileState::kMissing) continue;
    const std::string& name = file->file.name;
    const std::string id = fmt::format("{}/{}", library, name);
    if (id <= after || FoldedName(name).find(search) == std::string::npos) continue;
    if (list["data"].size() == limit) {
      list["has_more"] = true;
      break;
    }
    list["data"].push_back(DocumentJson(id, *file, *states, /*with_text=*/name == path));
    list["last_id"] = id;
  }
  call.Reply(DumpJson(list));
}

}  // namespace kvasir
