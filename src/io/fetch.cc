#include "io/fetch.h"

#include <fmt/ranges.h>
#include <openssl/evp.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <memory>
#include <utility>

#include "base/check.h"
#include "base/strings.h"
#include "io/curl_transfer.h"
#include "io/download_name.h"
#include "io/mapped_file.h"

namespace kvasir {
namespace {

constexpr std::string_view kMagic = "GGUF";
// A server that refuses a whole file is asked for ranges, and then for smaller ones.
constexpr uint64_t kMaxRangeBytes = uint64_t{1} << 30;
constexpr uint64_t kMinRangeBytes = uint64_t{4} << 20;
constexpr int kMaxChanges = 3;  // A file that changes more often during one call is given up.

class Fetcher final : public CurlTransfer {
 public:
  using CurlTransfer::CurlTransfer;

  StatusOr<FetchResult> Run();

 private:
  Status CheckOptions();
  StatusOr<std::string> ChooseName();
  Status OpenPart(const std::string& name);
  StatusOr<bool> IsThere() const;
  std::string FreeName(const std::string& name) const {
    return options_.may_rename ? FreeDownloadName(options_.folder, origin_, name) : name;
  }
  const std::string& wanted_sum() const {
    return options_.sha256.empty() ? options_.git_sha1 : options_.sha256;
  }
  const char* sum_name() const { return options_.sha256.empty() ? "SHA-1" : "SHA-256"; }
  StatusOr<std::string> SumOf(const std::string& path) const;
  bool CanResume() const { return !wanted_sum().empty() || !record_.version.empty(); }
  bool IsAnotherFile(DownloadOrigin file) const;
  Status GetMissingBytes();
  Status CompletePart();

  Status Attempt() override;
  StatusOr<bool> AskForMissingBytes();
  Status CheckEnd(bool has_ended) const;
  FetchPatience::Failure NoteFailure() override;
  Status CheckHead() override;
  Status CheckRange(const DownloadOrigin& now);
  Status ForgetVersion();
  Status Changed();
  Status Take(std::string_view bytes) override;
  Status BeginPart();
  Status NotGguf() const;
  bool has_announced_bytes() const override { return received_ == end_; }
  bool has_enough() const override { return only_name_; }
  FetchProgress Progress(const std::string& note) const override {
    return {received_, record_.length, false, note};
  }

  std::string origin_;  // The URL in records. A mirror of the hub does not change it.
  std::unique_ptr<PartFile> part_;
  DownloadOrigin record_;      // The file that is being downloaded.
  uint64_t received_ = 0;      // Its bytes at the start of NAME.part.
  uint64_t best_ = 0;          // The most that received_ has been: only more is progress.
  uint64_t fetched_ = 0;       // Bytes received in this call.
  int changes_ = 0;            // How often the server had another version.
  bool is_patchwork_ = false;  // NAME.part may have bytes of another file.
  uint64_t range_bytes_ = 0;   // The most that one request asks for; 0: no limit.

  // The current attempt, and its current request.
  uint64_t fetched_before_ = 0;
  int changes_before_ = 0;
  bool only_name_ = false;       // The answer's headers are enough.
  std::optional<uint64_t> end_;  // Where in the file the announced bytes end.
  std::string start_;     // The first bytes, until there are enough to recognise a GGUF file.
  bool writing_ = false;  // It is one, and bytes go to NAME.part.
};

StatusOr<FetchResult> Fetcher::Run() {
  KV_RETURN_IF_ERROR(CheckOptions());
  KV_ASSIGN_OR_RETURN(const std::string name, ChooseName());
  KV_RETURN_IF_ERROR(OpenPart(name));
  // A download from another URL may have taken the name during the wait.
  if (options_.name.empty() && FreeName(name) != name) KV_RETURN_IF_ERROR(OpenPart(FreeName(name)));
  if (!options_.force) {
    KV_ASSIGN_OR_RETURN(const bool there, IsThere());
    if (there) return FetchResult{part_->path(), 0, 0, true};
  }
  if (received_ > 0) Report(fmt::format("continuing at byte {}", received_));
  KV_RETURN_IF_ERROR(CompletePart());
  KV_RETURN_IF_ERROR(part_->Finish(record_));
  return FetchResult{part_->path(), received_, fetched_, false};
}

// OK if NAME.part is the whole file, with the wanted checksum.
Status Fetcher::CompletePart() {
  for (bool is_first_round = true;; is_first_round = false) {
    KV_RETURN_IF_ERROR(GetMissingBytes());
    if (wanted_sum().empty()) return OkStatus();
    KV_ASSIGN_OR_RETURN(const std::string sum, SumOf(part_->part()));
    if (EqualsIgnoreCase(sum, wanted_sum())) return OkStatus();
    if (!is_patchwork_ || !is_first_round) {
      part_->Discard();
      return MakeStatus(StatusCode::kDataLoss,
                        "{}: the {} of the downloaded file is {}, not {}; it is not kept",
                        url_.WithoutQuery(), sum_name(), sum, wanted_sum());
    }
    Report(fmt::format("{}: the resumed file has the wrong {}; downloading all of it again",
                       url_.WithoutQuery(), sum_name()));
    record_ = {origin_, "", std::nullopt};
    received_ = best_ = 0;
    KV_RETURN_IF_ERROR(part_->Begin(0, record_));
  }
}

Status Fetcher::GetMissingBytes() {
  if (received_ > 0 && received_ == record_.length) return OkStatus();
  const Status status = AskUntilDone();
  if (status.ok() || status.code() == StatusCode::kDataLoss || received_ == 0 || !CanResume())
    return status;
  return MakeStatus(status.code(), "{}; {}{} bytes are kept, the same command goes on from there",
                    MessageOf(status), received_,
                    record_.length ? fmt::format(" of {}", *record_.length) : "");
}

Status Fetcher::CheckOptions() {
  KV_ASSIGN_OR_RETURN(origin_, AimAtUrl());
  if (!options_.name.empty()) KV_RETURN_IF_ERROR(CheckDownloadName(options_.name));
  const std::string& sum = options_.sha256;
  const bool hex = sum.find_first_not_of("0123456789abcdefABCDEF") == std::string::npos;
  if (!sum.empty() && (sum.size() != 64 || !hex)) {
    return InvalidArgument("'{}' is not a SHA-256 sum: want 64 hexadecimal digits", sum);
  }
  return OkStatus();
}

StatusOr<std::string> Fetcher::ChooseName() {
  if (!options_.name.empty()) return options_.name;
  if (const auto earlier = EarlierDownloadName(options_.folder, origin_)) return *earlier;
  const auto name_in = [](const std::string& path) {
    return SafeFileName(PercentDecoded(path.substr(path.rfind('/') + 1)));
  };
  if (EndsInGguf(url_.path)) return FreeName(name_in(url_.path));
  // An address such as /download?id=7: the headers of the answer may name the file.
  only_name_ = true;
  KV_RETURN_IF_ERROR(AskUntilDone());
  only_name_ = false;
  std::string name = SafeFileName(DispositionFileName(Header("Content-Disposition")));
  if (name.empty()) name = name_in(Here());
  return FreeName(name.empty() ? "model.gguf" : name);
}

// Waits for other processes, and finds out whether NAME.part can be continued.
Status Fetcher::OpenPart(const std::string& name) {
  part_ = std::make_unique<PartFile>(options_.folder + "/" + name);
  std::string note = fmt::format("{}: another process is downloading it, waiting", part_->path());
  KV_ASSIGN_OR_RETURN(const bool open, part_->Open(options_.folder, [&] {
    return Report(std::exchange(note, ""));
  }));
  if (!open) return Stopped();
  const std::optional<DownloadOrigin> record = ReadOrigin(part_->part() + ".origin");
  const uint64_t bytes = part_->bytes();
  if (!record || bytes > record->length.value_or(bytes)) return OkStatus();
  // A version means nothing at another URL, such as that of the repository's next commit.
  const std::string version = record->url == origin_ ? record->version : "";
  if (version.empty() && wanted_sum().empty()) return OkStatus();
  record_ = {origin_, version, record->length};
  received_ = best_ = bytes;
  is_patchwork_ = bytes > 0;
  return OkStatus();
}

// Whether the finished file is there already. An error if another file has its name.
StatusOr<bool> Fetcher::IsThere() const {
  const std::string& path = part_->path();
  std::error_code error;
  const uint64_t bytes = std::filesystem::file_size(path, error);
  if (error) return false;
  if (!wanted_sum().empty()) {
    KV_ASSIGN_OR_RETURN(const std::string sum, SumOf(path));
    if (EqualsIgnoreCase(sum, wanted_sum())) return true;
    return InvalidArgument("{}: is there already, but its {} is {}, not {}; --force replaces it",
                           path, sum_name(), sum, wanted_sum());
  }
  std::optional<DownloadOrigin> record = ReadOrigin(path + ".origin");
  if (!record && part_->bytes() == 0 && record_.length == bytes) {
    // A process was killed in PartFile::Finish, between renaming the file and writing its record.
    record = record_;
    KV_RETURN_IF_ERROR(WriteOrigin(path + ".origin", record_));
  }
  if (record && record->url == origin_ && record->length == bytes) return true;
  return InvalidArgument(
      "{}: is there already, and may be another file than {}; --name chooses another name, "
      "--force replaces it",
      path, url_.WithoutQuery());
}

StatusOr<std::string> Fetcher::SumOf(const std::string& path) const {
  constexpr size_t kPieceBytes = size_t{4} << 20;
  KV_ASSIGN_OR_RETURN(const MappedFile file, MappedFile::Open(path));
  const std::unique_ptr<EVP_MD_CTX, void (*)(EVP_MD_CTX*)> context(EVP_MD_CTX_new(),
                                                                   &EVP_MD_CTX_free);
  const bool is_git = options_.sha256.empty();
  KV_CHECK_EQ(EVP_DigestInit_ex(context.get(), is_git ? EVP_sha1() : EVP_sha256(), nullptr), 1);
  const size_t total = file.bytes().size();
  if (is_git) {
    const std::string start = fmt::format("blob {}", total);  // With its zero byte.
    KV_CHECK_EQ(EVP_DigestUpdate(context.get(), start.c_str(), start.size() + 1), 1);
  }
  for (size_t at = 0; at < total; at += kPieceBytes) {
    const size_t size = std::min(kPieceBytes, total - at);
    KV_CHECK_EQ(EVP_DigestUpdate(context.get(), file.bytes().data() + at, size), 1);
    if (options_.progress && !options_.progress({at + size, total, true, ""})) return Stopped();
  }
  unsigned char digest[EVP_MAX_MD_SIZE];
  unsigned int digest_bytes = 0;
  KV_CHECK_EQ(EVP_DigestFinal_ex(context.get(), digest, &digest_bytes), 1);
  return fmt::format("{:02x}", fmt::join(digest, digest + digest_bytes, ""));
}

// The hub answers 400 to a request for hundreds of gigabytes, so it is then asked for ranges.
Status Fetcher::Attempt() {
  fetched_before_ = fetched_;
  changes_before_ = changes_;
  while (true) {
    const StatusOr<bool> has_ended = AskForMissingBytes();
    Status status = has_ended.ok() ? CheckEnd(*has_ended) : has_ended.status();
    if (status.ok()) return status;
    const long code = http_status();
    if ((code == 400 || code == 413) && range_bytes_ != kMinRangeBytes) {
      range_bytes_ = range_bytes_ == 0 ? kMaxRangeBytes : range_bytes_ / 16;
    } else if (range_bytes_ == 0 || code != 206 || !has_ended.ok() || !has_announced_bytes()) {
      return status;
    }
  }
}

StatusOr<bool> Fetcher::AskForMissingBytes() {
  writing_ = false;
  end_.reset();
  start_.clear();
  std::string range;
  if (received_ > 0) range = fmt::format("{}-", received_);
  if (range_bytes_ > 0) range = fmt::format("{}-{}", received_, received_ + range_bytes_ - 1);
  return Ask(range, received_ > 0 && wanted_sum().empty() ? record_.version : "");
}

// OK if the file is whole after a request.
Status Fetcher::CheckEnd(bool has_ended) const {
  const uint64_t arrived = writing_ ? received_ : start_.size();
  const bool is_whole = record_.length ? arrived == record_.length : has_ended;
  if (!is_whole) return CutOff();
  return writing_ || only_name_ ? OkStatus() : NotGguf();
}

FetchPatience::Failure Fetcher::NoteFailure() {
  using enum FetchPatience::Failure;
  // The attempt that finds another version of the file does not count.
  const bool has_advanced = received_ > best_ || changes_ > changes_before_;
  best_ = std::max(best_, received_);
  if (!CanResume()) received_ = 0;
  if (has_advanced) return kAfterProgress;
  // If a server sends the same bytes again and again, waiting for the network would not help.
  return fetched_ == fetched_before_ ? CurlTransfer::NoteFailure() : kWithoutProgress;
}

// Whether the body that follows has the missing bytes, or the whole file.
Status Fetcher::CheckHead() {
  const long code = http_status();
  DownloadOrigin now = {origin_, Header("ETag"), ParseNumber<uint64_t>(Header("Content-Length"))};
  if (!now.version.starts_with('"')) now.version = Header("Last-Modified");
  if ((received_ > 0 || range_bytes_ > 0) && code == 206)
    return only_name_ ? OkStatus() : CheckRange(now);
  if (received_ > 0 && code == 416) return Changed();  // The file is shorter now.
  if (code != 200) return Refusal();
  if (only_name_) return OkStatus();
  if (!now.length && wanted_sum().empty()) {
    return MakeStatus(
        StatusCode::kDataLoss,
        "{}: the server does not say how long the file is, so that a missing end would "
        "not be noticed; with --sha256 it can be downloaded",
        Here());
  }
  if (IsAnotherFile(now)) KV_RETURN_IF_ERROR(ForgetVersion());
  record_ = now;
  received_ = 0;
  is_patchwork_ = false;
  end_ = now.length;
  return OkStatus();
}

// A checksum replaces the version, because some CDNs send another ETag with each answer.
bool Fetcher::IsAnotherFile(DownloadOrigin file) const {
  if (!wanted_sum().empty()) file.version.clear();
  return file.Contradicts(record_);
}

// For an answer to a request for the bytes after received_.
Status Fetcher::CheckRange(const DownloadOrigin& now) {
  const std::string range = Header("Content-Range");
  unsigned long long first = 0, last = 0, total = 0;
  const int fields = std::sscanf(range.c_str(), "bytes %llu-%llu/%llu", &first, &last, &total);
  DownloadOrigin file = {now.url, now.version, std::nullopt};
  if (fields == 3) file.length = total;
  if (IsAnotherFile(file)) return Changed();
  const uint64_t bytes = last - first + 1;
  const bool needs_length = range_bytes_ > 0 && !record_.length;
  if (fields < (needs_length ? 3 : 2) || first != received_ || last < first ||
      last >= file.length.value_or(UINT64_MAX) || now.length.value_or(bytes) != bytes) {
    return MakeStatus(
        StatusCode::kDataLoss,
        "{}: asked for the bytes from {} on, but the server sends Content-Range '{}' and "
        "Content-Length {}",
        Here(), received_, range, Header("Content-Length"));
  }
  if (!record_.length) record_.length = file.length;
  end_ = last + 1;
  if (received_ == 0) {
    record_ = {now.url, now.version, record_.length};
    is_patchwork_ = false;
    return OkStatus();  // Take looks at the first bytes.
  }
  const bool is_same_version = !now.version.empty() && now.version == record_.version;
  if (!wanted_sum().empty() && !is_same_version) {
    record_.version.clear();  // A later call without the checksum must not trust these bytes.
    is_patchwork_ = true;
  }
  return BeginPart();
}

// The server has another version of the file than the one that has arrived in part.
Status Fetcher::ForgetVersion() {
  record_ = DownloadOrigin();
  received_ = best_ = 0;
  if (++changes_ <= kMaxChanges) return OkStatus();
  return MakeStatus(StatusCode::kDataLoss, "{}: the file changes while it is fetched", Here());
}

// As ForgetVersion, for an answer that does not have the new version from its beginning.
Status Fetcher::Changed() {
  KV_RETURN_IF_ERROR(ForgetVersion());
  return MakeStatus(StatusCode::kUnavailable, "{}: the file has changed on the server", Here());
}

Status Fetcher::Take(std::string_view bytes) {
  if (!writing_ && !options_.must_be_gguf) KV_RETURN_IF_ERROR(BeginPart());
  if (!writing_) {
    // A page that asks to log in must not replace a part that is worth keeping.
    start_.append(bytes);
    if (start_.size() < kMagic.size()) return OkStatus();
    if (!start_.starts_with(kMagic)) return NotGguf();
    KV_RETURN_IF_ERROR(BeginPart());
    bytes = start_;
  }
  if (end_ && received_ + bytes.size() > *end_) {
    part_->Discard();
    return MakeStatus(
        StatusCode::kDataLoss,
        "{}: the server sends more than the {} bytes it announced; none of them are kept", Here(),
        *end_);
  }
  const Status status = part_->Append(bytes);
  fetched_ += part_->bytes() - received_;
  received_ = part_->bytes();
  if (received_ > 0) options_.has_begun->store(true);
  return status;
}

// The bytes that follow can be written.
Status Fetcher::BeginPart() {
  std::error_code error;
  const std::filesystem::space_info space = std::filesystem::space(options_.folder, error);
  const uint64_t missing = record_.length.value_or(received_) - received_;
  if (!error && space.capacity > 0 && missing > space.available) {
    return ResourceExhausted("{}: {} more bytes are needed, but the disk has only {} free",
                             options_.folder, missing, space.available);
  }
  writing_ = true;
  return part_->Begin(received_, record_);
}

Status Fetcher::NotGguf() const {
  if (start_.empty()) return InvalidArgument("{}: the file is empty", Here());
  std::string shown = start_.substr(0, 16);
  std::replace_if(
      shown.begin(), shown.end(), [](char c) { return c < 0x20 || c > 0x7e; }, '?');
  return InvalidArgument("{}: is not a GGUF file: it begins with '{}', its type is '{}'", Here(),
                         shown, Header("Content-Type"));
}

}  // namespace

StatusOr<FetchResult> Fetch(const FetchOptions& options) { return Fetcher(options).Run(); }

}  // namespace kvasir
