#include "batch/result_file.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <cerrno>
#include <chrono>
#include <cstring>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>
#include <span>
#include <thread>
#include <utility>

#include "base/json.h"
#include "io/file_lock.h"
#include "io/log.h"
#include "io/terminal.h"
#include "io/text_lines.h"
#include "io/whole_file.h"
#include "wire/body_fields.h"

namespace kvasir {
namespace {

constexpr std::string_view kResultStart = R"({"id":"batch_req_)";

std::string ResultIdOf(const BatchRow& row) { return fmt::format("batch_req_{:016x}", row.digest); }

// The member "kvasir". Its tags are those of this reply, which another engine does not give.
Json OriginOf(const BatchRow& row, const RowResult& result, const AnsweringModel& model) {
  Json origin = {{"model", model.name}, {"weights", model.weights}};
  if (!result.ok()) return origin;
  AnsweringModel tagged;
  tagged.SetTags(result.tags, row.lora);
  const auto add = [&origin](const char* name, std::string_view value) {
    if (!value.empty()) origin[name] = value;
  };
  add("answers", tagged.answers);
  add("adapter", tagged.adapters[std::string(row.lora)]);
  add("lora", row.lora);
  add("omitted", result.omitted);
  add("document", result.document);
  return origin;
}

AnswerFlaws FlawsOfResult(const BatchRow& row, std::string_view body, std::string_view omitted) {
  AnswerFlaws flaws = row.wants_text ? AnswerFlaws::In(body) : AnswerFlaws();
  flaws.lacks_input = !body.empty() && !omitted.empty();
  return flaws;
}

std::string FormatResult(const BatchRow& row, const RowResult& result,
                         const AnsweringModel& model) {
  const std::string response =
      fmt::format(R"({{"status_code":{},"request_id":{},"body":{}}})", result.status,
                  DumpJson(result.request_id), result.ok() ? result.body : "null");
  const Json error =
      result.ok() ? Json() : Json{{"code", result.error_code}, {"message", result.error_message}};
  return fmt::format(R"({{"id":"{}","custom_id":{},"response":{},"error":{},"kvasir":{}}})",
                     ResultIdOf(row), DumpJson(row.custom_id),
                     result.status == 0 ? "null" : response, DumpJson(error),
                     DumpJson(OriginOf(row, result, model)));
}

// A kill leaves the beginning of a result, and a power failure may leave zeros.
bool MayBeTorn(std::string_view line) {
  line = line.substr(0, line.find_last_not_of('\0') + 1);
  return kResultStart.starts_with(line.substr(0, kResultStart.size())) &&
         FindJsonError(line).has_value();
}

}  // namespace

StatusOr<std::unique_ptr<ResultFile>> ResultFile::Open(const std::string& path,
                                                       const RequestFile& requests) {
  const int descriptor = ::open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0666);
  if (descriptor < 0) return NotFound("{}: cannot be written: {}", path, std::strerror(errno));
  std::unique_ptr<ResultFile> file(new ResultFile(descriptor, path, requests));
  KV_RETURN_IF_ERROR(file->Lock());
  KV_RETURN_IF_ERROR(file->ReadEarlier());
  return file;
}

// Only watching a lease shows whether its job on another machine has died.
bool ResultFile::AwaitLease(bool has_lock) {
  if (lease_.TryTake(has_lock, SteadyClock().Now())) return true;
  LogLine(path_ + ": another `kvasir batch` may still write to it; waiting for up to a minute");
  const TimeUs deadline = SteadyClock().Now() + FileLease::kSilenceUs;
  for (TimeUs now = 0; now < deadline && !Interrupted().load();) {
    std::this_thread::sleep_for(std::chrono::milliseconds(200));
    now = SteadyClock().Now();
    if (lease_.TryTake(has_lock, now)) return true;
  }
  return false;
}

Status ResultFile::Lock() {
  const int file = file_.descriptor();
  const LockAttempt attempt = TryLockExclusively(file);
  const bool has_lock = attempt == LockAttempt::kTaken;
  const bool excludes_all = has_lock && LockReachOf(file) != LockReach::kUncertain;
  if (attempt != LockAttempt::kBusy && (excludes_all || AwaitLease(has_lock)) &&
      IsFileAt(file, path_))
    return OkStatus();
  return InvalidArgument("{}: another `kvasir batch` writes to it; wait, or choose another -o",
                         path_);
}

Status ResultFile::ReadEarlier() {
  std::ifstream lines(path_);
  uint64_t end = 0, number = 1;
  bool lacks_line_end = false;
  for (std::string line; std::getline(lines, line); ++number) {
    const std::string_view text = WithoutBlanks({line.data(), line.find_last_not_of('\r') + 1});
    if (!text.empty() &&
        !NoteEarlier(text, end + static_cast<uint64_t>(text.data() - line.data()))) {
      if (lines.eof() && MayBeTorn(line)) break;
      return InvalidArgument("{}: line {} is not a result of `kvasir batch`; choose another -o{}",
                             path_, number, number > 1 ? ", or delete that line" : "");
    }
    if (is_mixed_) {
      return InvalidArgument(
          "{}: line {} is from another model or other settings than earlier lines; keep only the "
          "lines of one, or choose another -o",
          path_, number);
    }
    lacks_line_end = lines.eof();
    end += line.size() + (lacks_line_end ? 0 : 1);
  }
  if (!lines.eof()) return Internal("{}: cannot be read: {}", path_, std::strerror(errno));
  if (!surplus_.empty() && !shares_id_)
    return InvalidArgument("{}: has the results of other requests; choose another -o", path_);
  KV_RETURN_IF_ERROR(file_.CutAt(end));
  return file_.Append(lacks_line_end ? "\n" : "").status();
}

bool ResultFile::NoteEarlier(std::string_view line, uint64_t offset) {
  // The parser would take a zero byte for the end.
  if (!line.ends_with('}') || FindJsonError(line).has_value()) return false;
  const std::string_view own = MemberText(line, "kvasir");
  const std::string custom_id = UnquotedMember(line, "custom_id");
  if (own.empty() || custom_id.empty()) return false;
  const std::optional<size_t> index = requests_.Find(custom_id);
  shares_id_ |= index.has_value();
  if (MemberText(line, "error") != "null") return true;
  const bool is_current =
      index.has_value() && UnquotedMember(line, "id") == ResultIdOf(requests_.rows()[*index]);
  AnsweringModel model = {UnquotedMember(own, "model"), UnquotedMember(own, "weights")};
  model.SetTags(UnquotedMember(own, "answers") + " " + UnquotedMember(own, "adapter"),
                UnquotedMember(own, "lora"));
  model.SetDocument(UnquotedMember(own, "document"));
  AnsweringModel& known =
      is_current ? models_[requests_.rows()[*index].model] : former_models_[model.name];
  is_mixed_ |= !known.answers.empty() && !model.answers.empty() && !known.CheckIs(model).ok();
  known.Learn(model);

  const FileExtent extent = {offset, line.size()};
  FileExtent replaced = extent;
  if (is_current) {
    const AnswerFlaws flaws =
        FlawsOfResult(requests_.rows()[*index], MemberText(MemberText(line, "response"), "body"),
                      MemberText(own, "omitted"));
    replaced = std::exchange(latest_[*index], {extent, true, flaws}).line;
  } else if (!index.has_value()) {
    replaced = std::exchange(surplus_[custom_id], extent);
  }
  if (replaced.bytes > 0) replaced_.push_back(replaced);
  return true;
}

Status ResultFile::Add(size_t row, const RowResult& result, const AnsweringModel& model) {
  KV_RETURN_IF_ERROR(file_.CheckUnchanged());
  KV_ASSIGN_OR_RETURN(const FileExtent line,
                      file_.Append(FormatResult(requests_.rows()[row], result, model) + '\n'));
  latest_[row] = {{line.offset, line.bytes - 1},
                  result.ok(),
                  FlawsOfResult(requests_.rows()[row], result.body, result.omitted)};
  return OkStatus();
}

std::string ResultFile::replaced_path() const {
  for (uint64_t number = 1;; ++number) {
    std::string path = fmt::format("{}.replaced-{}", path_, number);
    if (struct stat taken = {}; ::lstat(path.c_str(), &taken) != 0) return path;
  }
}

Status ResultFile::Finish() const {
  KV_RETURN_IF_ERROR(file_.CheckUnchanged());
  if (!replaced_.empty()) KV_RETURN_IF_ERROR(WriteLines(replaced_, replaced_path()));
  std::vector<FileExtent> lines;
  lines.reserve(latest_.size() + surplus_.size());
  for (const Entry& entry : latest_) lines.push_back(entry.line);
  for (const auto& [id, line] : surplus_) lines.push_back(line);
  return WriteLines(lines, path_);
}

Status ResultFile::WriteLines(std::span<const FileExtent> lines, const std::string& path) const {
  struct stat before = {};
  if (::fstat(file_.descriptor(), &before) != 0)
    return Internal("{}: cannot be read: {}", path_, std::strerror(errno));
  KV_ASSIGN_OR_RETURN(
      WholeFile copy,
      WholeFile::Create(path, /*bytes=*/0, WholeFile::Existing::kReplace, before.st_mode & 0777));
  uint64_t end = 0;
  for (const FileExtent extent : lines) {
    KV_ASSIGN_OR_RETURN(std::string line, file_.Read(extent));
    line += '\n';
    KV_RETURN_IF_ERROR(copy.WriteAt(end, std::as_bytes(std::span(line))));
    end += line.size();
  }
  return copy.Commit();
}

}  // namespace kvasir
