// Finds the texts for a request to a library, and makes sure that their files are unchanged.
//
// A request waits for up to ten seconds while its document is being read, and then gets 503. It never
// gets an old text, or another document in its place. The wait takes no HTTP worker.
#include <algorithm>
#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "api/handlers.h"
#include "api/prompt/begun_reading.h"
#include "api/prompt/document_choice.h"
#include "api/prompt/document_query.h"
#include "api/prompt/quoted_chat.h"
#include "api/served_library.h"
#include "io/folder_disk.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/openai/schema.h"
#include "protocol/responses/history.h"
#include "text/chat/members.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

// What the wait needs of a request's body.
struct AskedChat {
  std::vector<std::string> questions = {};
  std::optional<std::string> cache_salt = std::nullopt;  // Set if the request may keep KV.
  std::optional<double> timeout_s = std::nullopt;
};

std::vector<std::string> QuestionsOf(const ChatPromptInput& input) {
  std::vector<std::string> questions;
  for (const jinja::Value& message : QuestionsIn(input.chat))
    questions.emplace_back(StringMember(message, "content"));
  return questions;
}

// It has no questions if the body has no chat, or is wrong. The handler reports that.
AskedChat ReadAskedChat(const ApiCall& call) {
  using enum ApiEndpoint;
  const ApiEndpoint endpoint = call.route.endpoint;
  const SchemaContext context = call.schema_context();
  if (call.request().method != "POST" || endpoint == kDetokenize) return {};
  if (endpoint == kTokenize) {
    TokenizeRequest request;
    if (ParseTokenizeRequest(call.body(), context, &request) || !request.chat.has_value())
      return {};
    return {QuestionsOf(*request.chat)};
  }
  if (endpoint == kApplyTemplate) {
    std::string model;
    ChatPromptInput input;
    if (ParseApplyTemplateRequest(call.body(), context, &model, &input)) return {};
    return {QuestionsOf(input)};
  }
  if (endpoint == kKvFind || endpoint == kKvPin || endpoint == kKvUnpin) {
    KvPrefixRequest request;
    if (ParseKvPrefixRequest(call.body(), context, &request) || !request.chat.has_value())
      return {};
    return {QuestionsOf(*request.chat)};
  }
  ChatRequest request;
  if (call.route.protocol->read(call.body(), context, &request)) return {};
  AskedChat asked = {QuestionsOf(request.prompt), std::nullopt, request.generation.timeout_s};
  if (!request.generation.no_store) asked.cache_salt = request.generation.cache_salt;
  return asked;
}

// Owned by the callback that continues it.
class DocumentWait : public std::enable_shared_from_this<DocumentWait> {
 public:
  DocumentWait(const ApiCall& call, void (*handler)(const ApiCall&))
      : call_(call),
        handler_(handler),
        served_(call.service.FindLibrary(call.named_prompt->name)),
        library_(*served_->library()),
        asked_(ReadAskedChat(call)),
        deadline_(std::min(call.Deadline(asked_.timeout_s), SteadyClock().Now() + kWaitUs)) {
    if (call_.history != nullptr) call_.history = &history_.emplace(*call_.history);
    if (asked_.cache_salt.has_value()) call_.generation = NoteUseOfRoot(call_, *asked_.cache_salt);
  }

  void Decide() {
    if (std::optional<ChatReading> begun = ReadingOfBegunAnswer(call_, library_))
      return Finish(*std::move(begun));
    // This comes before the view, which then is at least as new as that listing.
    const bool has_listed = listing_.has_value() && library_.HasListed(*listing_);
    view_ = library_.view();
    Follow(Choose(), has_listed);
  }

 private:
  static constexpr TimeUs kWaitUs = 10'000'000;
  static constexpr std::chrono::milliseconds kPollTime{20};

  // A wrong query searches nothing, and the handler reports it.
  LibraryChoice Choose() const {
    DocumentQuery query;
    if (call_.route.endpoint != ApiEndpoint::kDocuments || ReadDocumentQuery(call_, &query) ||
        query.words.empty())
      return view_->Choose(call_.documents->path, asked_.questions);
    // One more shows whether the list goes on.
    return view_->Search(call_.documents->path, query.words, query.after, query.limit + 1);
  }

  void Follow(const LibraryChoice& choice, bool has_listed) {
    using enum LibraryChoice::Kind;
    if (choice.kind == kFailed) return Refuse(choice.reason);
    if (choice.kind != kFound && library_.hangs()) return Refuse(kHangingDisk);
    if (choice.kind == kFirstScan) return RefuseUnread(choice.reason);
    if (const LibraryFile* const unread = UnreadFileOfBatch())
      return Wait("it is still reading " + unread->file.name);
    if (choice.kind == kFound) return Check(choice);
    if (choice.kind == kPending) {
      for (const auto& awaited : choice.files) library_.Want(awaited->file.name);
      return Wait(choice.reason);
    }
    if (choice.kind == kUnknownPath && !has_listed) {  // The file may have come a moment ago.
      if (!listing_.has_value()) listing_ = library_.AskForListing();
      return Wait("it is still listing its folder");
    }
    if (choice.kind == kUnknownPath) {
      return NotFound(
          fmt::format("GET /v1/documents?model={} lists them", call_.named_prompt->name));
    }
    if (choice.kind == kSkipped && call_.route.endpoint != ApiEndpoint::kDocuments)
      return NotFound("its file is skipped, because " + choice.reason);
    Finish(choice.reading);
  }

  bool is_from_batch() const { return call_.request().headers.Find(kBatchField) != nullptr; }

  // A job's results must not depend on how far the conversions have come.
  const LibraryFile* UnreadFileOfBatch() const {
    if (!is_from_batch()) return nullptr;
    const LibraryFiles files = view_->files;  // All of them weigh the words.
    const auto found = std::ranges::find_if(files, &LibraryFile::is_in_first_try);
    return found != files.end() ? found->get() : nullptr;
  }

  // Decides again when the library has another view.
  void Wait(const std::string& reason) {
    if (call_.service.draining()) return call_.Fail(NotAvailable("The server is shutting down"));
    if (SteadyClock().Now() >= deadline_ || !call_.exchange->connected())
      return library_.hangs() ? Refuse(kHangingDisk) : RefuseUnread(reason);
    call_.exchange->OnDeadline(kPollTime, [self = shared_from_this(), reason] {
      const bool has_listed =
          self->listing_.has_value() && self->library_.HasListed(*self->listing_);
      has_listed || self->library_.view() != self->view_ ? self->Decide() : self->Wait(reason);
    });
  }

  // The check's result or its timeout counts, whichever comes first.
  void Check(const LibraryChoice& choice) {
    if (served_->checks_hang()) return Refuse(kHangingDisk);
    const auto owner = std::make_shared<std::shared_ptr<DocumentWait>>(shared_from_this());
    call_.exchange->OnDeadline(std::chrono::milliseconds(LibraryFolder::kPatienceUs / 1000),
                               [owner] {
                                 if (const auto self = std::exchange(*owner, nullptr))
                                   self->Refuse(kHangingDisk);
                               });
    served_->Check(choice.files, [owner, reading = choice.reading, exchange = call_.exchange](
                                     const std::shared_ptr<const LibraryFile>& changed) {
      exchange->Post([owner, reading, changed] {
        if (const auto self = std::exchange(*owner, nullptr)) self->TakeCheck(reading, changed);
      });
    });
  }

  void TakeCheck(const ChatReading& reading, const std::shared_ptr<const LibraryFile>& changed) {
    if (changed == nullptr) return Finish(reading);
    library_.Doubt(changed);
    Wait("it is still reading " + changed->file.name);
  }

  void Finish(ChatReading reading) {
    if (reading.part.has_value() && is_from_batch())
      call_.exchange->reply_headers().Add(kDocumentField, BatchTagsOf(reading));
    NamedDocuments named = *call_.documents;
    named.view = view_;
    named.reading = std::move(reading);
    named.library = served_->library();
    named.clear_count = clear_count_;
    call_.documents = std::make_shared<const NamedDocuments>(std::move(named));

    handler_(call_);
  }

  void Refuse(const std::string& reason) const {
    call_.Fail(LibraryIsUnread(call_.named_prompt->name, reason, &call_.exchange->reply_headers()));
  }

  void RefuseUnread(const std::string& reason) const {
    if (is_from_batch()) call_.exchange->reply_headers().Add(kDocumentField, kDocumentsAreUnread);
    Refuse(reason);
  }

  void NotFound(const std::string& cause) const {
    if (history_.has_value() && !history_->kept_model.empty())
      return call_.Fail(PreviousModelNotFound(history_->kept_model));
    const std::string asked = Excerpt(call_.documents->asked);
    ApiError error = ModelNotFound(asked);
    error.message = fmt::format("There is no document '{}': {}", asked, cause);
    call_.Fail(error);
  }

  ApiCall call_;
  void (*const handler_)(const ApiCall&);
  const std::shared_ptr<ServedLibrary> served_;
  Library& library_;
  const uint64_t clear_count_ = library_.clear_count();
  const AskedChat asked_;
  const TimeUs deadline_;
  std::optional<ResponseHistory> history_;   // The caller's ends with its handler.
  std::shared_ptr<const LibraryView> view_;  // That of the last decision.
  std::optional<Library::Ticket> listing_;
};

}  // namespace

void WithDocument(const ApiCall& call, void (*handler)(const ApiCall&)) {
  if (call.documents == nullptr) return handler(call);
  std::make_shared<DocumentWait>(call, handler)->Decide();
}

}  // namespace kvasir
