// ChatReader: chooses a chat's document, and the quotes before its questions.
//
// A chat has no state on the server, so the questions are replayed. docs/dev/NAMED_PROMPTS.md has the
// rules, and their measurements.
// Invariant: while the document stays, a further question changes no earlier turn's quotes, apart from
//            dropping many of the oldest at once. So those turns stay cached.
// Thread:    one at a time. Cost: ranks at most 256 questions.
#ifndef KVASIR_LIBRARY_CHAT_READER_H_
#define KVASIR_LIBRARY_CHAT_READER_H_

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "library/chat_reading.h"
#include "library/document_index.h"
#include "library/named_files.h"
#include "library/stemmer.h"

namespace kvasir {

class ChatReader {
 public:
  // `path` is as for DocumentIndex::Rank, and `files` are those within it. All must outlive the reader.
  ChatReader(const DocumentIndex& index, std::string_view path, LibraryFiles files);

  // REQUIRES: it is the first call.
  StatusOr<ChatReading> Read(std::span<const std::string> questions);
  // A file that a question names, but that has no text yet; else null. The reading lacks it.
  const std::shared_ptr<const LibraryFile>& unread_file() const { return unread_file_; }

 private:
  // How clearly a question has a subject, and so how firmly it holds the chat's document.
  enum class Match : uint8_t { kVague, kWeak, kStrong };

  // What a question finds, whatever came before it.
  struct Finding {
    Ranking ranking = {};
    Match match = Match::kVague;
    bool refers_back = false;
    std::vector<RankedPassage> named = {};  // The best passage of each document that it names.
    std::string note = {};
  };
  struct Turn {
    const Finding* finding = nullptr;  // Null if the question was not ranked.
    bool has_chosen = false;           // It has found the document as a first question does.
  };

  Status RankQuestions(std::span<const std::string> questions);
  StatusOr<Finding> Find(std::string_view question);
  StatusOr<bool> IsInAText(std::string_view name) const;
  void AddNamedFile(const NamedFiles::Mention& mention, Finding* finding);
  bool ChoosesAnew(const Finding& finding) const;
  std::optional<ChosenPart> PartFor(const Finding& finding) const;
  ChatReading::Turn QuotesOf(const Turn& turn) const;
  std::vector<RankedPassage> OtherPassagesOf(const Turn& turn) const;
  std::vector<Quote> SourcesOf(std::span<const Turn> turns, const ChatReading& reading) const;

  const DocumentIndex& index_;
  const std::string_view path_;
  const Stemmer stemmer_;
  NamedFiles named_files_;
  std::optional<ChosenPart> usual_part_;  // The first, if the path names a document.
  std::shared_ptr<const LibraryFile> unread_file_;
  std::map<std::string_view, Finding> findings_;  // By the question.
  std::optional<ChosenPart> part_;                // These three follow the replay.
  Match hold_ = Match::kVague;
  bool has_subject_ = false;  // A question was not vague, even if it has found nothing.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CHAT_READER_H_
