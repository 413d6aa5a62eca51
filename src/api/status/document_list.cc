// GET /v1/documents: lists the documents of a library, shows one with its text, or searches their texts.
#include <algorithm>
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/prompt/document_choice.h"
#include "api/prompt/document_query.h"
#include "api/served_library.h"
#include "library/document_name.h"

namespace kvasir {
namespace {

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

// One page of a list.
class DocumentPage {
 public:
  DocumentPage(const ApiCall& call, size_t limit)
      : library_(call.named_prompt->name), limit_(limit) {}

  std::string IdOf(std::string_view name) const { return fmt::format("{}/{}", library_, name); }
  // False if the page is full.
  bool Add(std::string_view name, Json entry) {
    if (list_["data"].size() == limit_) {
      list_["has_more"] = true;
      return false;
    }
    list_["data"].push_back(std::move(entry));
    list_["last_id"] = IdOf(name);
    return true;
  }
  const Json& list() const { return list_; }

 private:
  const std::string library_;
  const size_t limit_;
  Json list_ = {{"object", "list"}, {"data", Json::array()}, {"has_more", false}};
};

void ListFiles(const ApiCall& call, const DocumentQuery& query, DocumentPage* page) {
  const std::shared_ptr<const ServedLibrary::States> states =
      call.service.FindLibrary(call.named_prompt->name)->states();
  const std::string& path = call.documents->path;
  for (const std::shared_ptr<const LibraryFile>& file : call.documents->view->Within(path)) {
    const std::string& name = file->file.name;
    if (file->state == FileState::kMissing || name <= query.after ||
        FoldedName(name).find(query.search) == std::string::npos)
      continue;
    if (!page->Add(name,
                   DocumentJson(page->IdOf(name), *file, *states, /*with_text=*/name == path)))
      return;
  }
}

}  // namespace

void HandleDocuments(const ApiCall& call) {
  if (call.documents == nullptr) {
    return call.Fail(
        BadField("model", "'model' must name a library, as in /v1/documents?model=documents"));
  }
  DocumentQuery query;
  if (const std::optional<ApiError> error = ReadDocumentQuery(call, &query))
    return call.Fail(*error);
  DocumentPage page(call, query.limit);
  if (query.words.empty()) {
    ListFiles(call, query, &page);
  } else {
    for (const Quote& found : call.documents->reading.sources)
      page.Add(found.part.document->name, SourceJson(found.AsSource()));
  }
  call.Reply(DumpJson(page.list()));
}

}  // namespace kvasir
