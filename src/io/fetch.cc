#include "io/fetch.h"

#include <curl/curl.h>
#include <fcntl.h>
#include <openssl/evp.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <memory>
#include <span>
#include <thread>
#include <utility>

#include "base/check.h"
#include "base/counted.h"
#include "base/strings.h"
#include "io/curl_handle.h"
#include "io/fetch_patience.h"
#include "io/log.h"
#include "io/mapped_file.h"
#include "io/whole_file.h"
#include "io/writer_lock.h"

namespace kvasir {
namespace {

using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;

constexpr std::string_view kMagic = "GGUF";
constexpr std::string_view kRecordTitle = "kvasir download 1";
constexpr size_t kMaxFileName = 200;  // Leaves room for ".part.origin".
constexpr size_t kMaxPageBytes = size_t{64} << 20;
// A server that refuses a whole file is asked for ranges, and then for smaller ones.
constexpr uint64_t kMaxRangeBytes = uint64_t{1} << 30;
constexpr uint64_t kMinRangeBytes = uint64_t{4} << 20;
constexpr long kMaxRedirects = 10;
constexpr int kMaxChanges = 3;  // A file that changes more often during one call is given up.
constexpr milliseconds kPoll{100};
// How long to listen for surplus bytes if the server keeps the connection open.
constexpr milliseconds kLinger{200};

template <typename... Args>
Status Error(StatusCode code, fmt::format_string<Args...> format, Args&&... args) {
  return MakeStatus(code, fmt::format(format, std::forward<Args>(args)...));
}

Status FileError(std::string_view what, const std::string& path, int error) {
  StatusCode code = StatusCode::kInternal;
  if (error == ENOSPC || error == EDQUOT || error == EFBIG) code = StatusCode::kResourceExhausted;
  if (error == EACCES || error == EPERM || error == EROFS) code = StatusCode::kPermissionDenied;
  return Error(code, "{}: {}: {}", path, what, std::strerror(error));
}

bool EndsInGguf(std::string_view name) {
  return name.size() > 5 && strncasecmp(name.data() + name.size() - 5, ".gguf", 5) == 0;
}

bool IsGoodFileName(std::string_view name) {
  const auto is_bad = [](char c) {
    return c == '/' || c == '\\' || c == 0x7f || static_cast<unsigned char>(c) < 0x20;
  };
  return !name.empty() && name.size() <= kMaxFileName && name[0] != '.' &&
         !name.ends_with(".part") && !name.ends_with(".origin") &&
         std::none_of(name.begin(), name.end(), is_bad);
}

// What NAME or NAME.part is a copy of; the content of the .origin files.
struct Record {
  std::string url;
  // A strong ETag, else Last-Modified. Empty: the bytes have no single version, so that a part of the
  // file can be continued only with a checksum.
  std::string version;
  std::optional<uint64_t> length;

  bool Contradicts(const Record& other) const {
    return (length && other.length && length != other.length) ||
           (!version.empty() && !other.version.empty() && version != other.version);
  }
};

std::optional<Record> ReadRecord(const std::string& path) {
  std::ifstream file(path);
  std::string key, value;
  if (!std::getline(file, value) || value != kRecordTitle) return {};
  Record record;
  while (file >> key >> std::ws && std::getline(file, value)) {
    if (key == "url") record.url = value;
    if (key == "version") record.version = value;
    if (key == "length") record.length = ParseNumber<uint64_t>(value);
  }
  return record;
}

Status WriteRecord(const std::string& path, const Record& record) {
  std::string text = fmt::format("{}\nurl {}\n", kRecordTitle, record.url);
  if (!record.version.empty()) text += fmt::format("version {}\n", record.version);
  if (record.length) text += fmt::format("length {}\n", *record.length);
  KV_ASSIGN_OR_RETURN(WholeFile file,
                      WholeFile::Create(path, text.size(), WholeFile::Existing::kReplace));
  KV_RETURN_IF_ERROR(file.WriteAt(0, std::as_bytes(std::span(text))));
  return file.Commit();
}

// The files of one download, whose finished file is `path`.
class PartFile {
 public:
  explicit PartFile(std::string path) : path_(std::move(path)), part_(path_ + ".part") {}
  ~PartFile();
  PartFile(const PartFile&) = delete;
  PartFile& operator=(const PartFile&) = delete;

  const std::string& path() const { return path_; }
  const std::string& part() const { return part_; }

  // Opens and locks NAME.part. False: `goes_on` has ended the wait for it. The rest REQUIRES true.
  StatusOr<bool> Open(const std::function<bool()>& goes_on);
  uint64_t bytes() const { return bytes_; }
  // Keeps the first `bytes` bytes, which belong to the file that `record` describes.
  Status Begin(uint64_t bytes, const Record& record);
  Status Append(std::string_view bytes);
  // Gives the finished file its name.
  Status Finish(Record record);
  void Discard() { discard_ = true; }  // In the destructor.

 private:
  Status CheckLock() const;

  const std::string path_;
  const std::string part_;
  WriterLock lock_{part_, WriterLock::Target::kFile};
  int descriptor_ = -1;
  uint64_t bytes_ = 0;
  bool discard_ = false;
  Clock::time_point checked_at_;
};

PartFile::~PartFile() {
  if ((discard_ || bytes_ == 0) && lock_.IsHeld()) {
    unlink(part_.c_str());
    unlink((part_ + ".origin").c_str());
  }
}

StatusOr<bool> PartFile::Open(const std::function<bool()>& goes_on) {
  const int error = lock_.Take(goes_on);
  if (error == EWOULDBLOCK) return false;
  if (error != 0) return FileError("cannot open", part_, error);
  descriptor_ = lock_.descriptor();
  bytes_ = static_cast<uint64_t>(std::max<off_t>(0, lseek(descriptor_, 0, SEEK_END)));
  return true;
}

Status PartFile::CheckLock() const {
  if (lock_.IsHeld()) return OkStatus();
  return Error(StatusCode::kDataLoss,
               "{}: another process has removed or taken over this download; repeat the command",
               part_);
}

// Shortens the file before it writes the record: if the process is killed in between, no bytes are
// left beside a wrong record.
Status PartFile::Begin(uint64_t bytes, const Record& record) {
  KV_RETURN_IF_ERROR(CheckLock());
  if (ftruncate(descriptor_, static_cast<off_t>(bytes)) != 0 ||
      lseek(descriptor_, static_cast<off_t>(bytes), SEEK_SET) < 0) {
    return FileError("cannot shorten", part_, errno);
  }
  bytes_ = bytes;
  return WriteRecord(part_ + ".origin", record);
}

Status PartFile::Append(std::string_view bytes) {
  // After a suspension, this may be another process's finished file.
  if (const Clock::time_point now = Clock::now(); now - checked_at_ > std::chrono::seconds(1)) {
    checked_at_ = now;
    KV_RETURN_IF_ERROR(CheckLock());
  }
  while (!bytes.empty()) {
    const ssize_t written = write(descriptor_, bytes.data(), bytes.size());
    if (written < 0 && errno == EINTR) continue;
    if (written < 0) return FileError("cannot write", part_, errno);
    bytes.remove_prefix(static_cast<size_t>(written));
    bytes_ += static_cast<uint64_t>(written);
  }
  return OkStatus();
}

Status PartFile::Finish(Record record) {
  record.length = bytes_;
  if (fsync(descriptor_) != 0) return FileError("cannot flush", part_, errno);
  KV_RETURN_IF_ERROR(CheckLock());
  unlink((path_ + ".origin").c_str());  // It describes the file that is replaced now.
  if (rename(part_.c_str(), path_.c_str()) != 0) return FileError("cannot rename", part_, errno);
  KV_RETURN_IF_ERROR(WriteRecord(path_ + ".origin", record));  // Flushes the folder, too.
  unlink((part_ + ".origin").c_str());
  return OkStatus();
}

class Fetcher {
 public:
  explicit Fetcher(const FetchOptions& options) : options_(options) {}
  Fetcher(const Fetcher&) = delete;
  Fetcher& operator=(const Fetcher&) = delete;

  StatusOr<FetchResult> Run();
  StatusOr<HubPage> Page(const std::string& path);
  StatusOr<FilePiece> Piece(uint64_t offset, uint64_t count);

 private:
  Status CheckOptions();
  StatusOr<std::string> ChooseName();
  std::optional<std::string> EarlierName() const;
  Status OpenPart(const std::string& name);
  StatusOr<bool> IsThere() const;
  std::string FreeName(const std::string& name) const;
  const std::string& wanted_sum() const {
    return options_.sha256.empty() ? options_.git_sha1 : options_.sha256;
  }
  const char* sum_name() const { return options_.sha256.empty() ? "SHA-1" : "SHA-256"; }
  StatusOr<std::string> SumOf(const std::string& path) const;
  bool CanResume() const { return !wanted_sum().empty() || !record_.version.empty(); }
  bool IsAnotherFile(Record file) const;
  Status GetMissingBytes();
  Status CompletePart();

  void SetUpCurl();
  Status AskUntilDone();
  FetchPatience::Failure KindOfFailure(uint64_t fetched_before, int changes_before) const;
  Status GiveUp(const Status& failure, int failure_count) const;
  Status AskInRangesIfRefused();
  Status AskWithOrWithoutToken();
  Status Ask();
  size_t OnBody(std::string_view bytes);
  int OnProgress();
  Status CheckHead();
  Status CheckRange(const Record& now);
  Status CheckPiece(long code, const Record& now);
  Status Refusal(long code);
  Status ForgetVersion();
  Status Changed();
  Status Take(std::string_view bytes);
  Status BeginPart();
  Status NotGguf() const;
  Status Explain(CURLcode code) const;
  std::string Header(const char* name) const;
  std::string Here() const;

  // False if the user wants to stop.
  bool Report(const std::string& note = "") const {
    return !options_.progress || options_.progress({received_, record_.length, false, note});
  }
  Status Sleep(milliseconds time) const;
  static Status Stopped() { return MakeStatus(StatusCode::kCancelled, "stopped"); }

  const FetchOptions& options_;
  Url url_;             // Where the requests go.
  std::string origin_;  // The URL in records. A mirror of the hub does not change it.
  bool to_hub_ = false;
  std::optional<std::string> page_;  // Set if the answer goes here, and not to a file.
  struct {
    uint64_t offset = 0;
    uint64_t count = 0;  // 0: the whole file is wanted.
    uint64_t file_bytes = 0;
    uint64_t skipped = 0;  // Bytes of the answer before the piece.
  } piece_;
  const CurlHandle curl_ = NewCurl();
  char curl_error_[CURL_ERROR_SIZE] = "";

  std::unique_ptr<PartFile> part_;
  Record record_;              // The file that is being downloaded.
  uint64_t received_ = 0;      // Its bytes at the start of NAME.part.
  uint64_t best_ = 0;          // The most that received_ has been: only more is progress.
  uint64_t fetched_ = 0;       // Bytes received in this call.
  int changes_ = 0;            // How often the server had another version.
  bool is_patchwork_ = false;  // NAME.part may have bytes of another file.
  std::chrono::seconds retry_after_{0};
  uint64_t range_bytes_ = 0;  // The most that one request asks for; 0: no limit.

  // The current request.
  bool only_name_ = false;       // The answer's headers are enough.
  bool head_seen_ = false;       // CheckHead was called.
  Status status_;                // Why it was ended, if this was not libcurl's decision.
  std::optional<uint64_t> end_;  // Where in the file the announced bytes end.
  std::string start_;     // The first bytes, until there are enough to recognise a GGUF file.
  bool writing_ = false;  // It is one, and bytes go to NAME.part.
  Clock::time_point last_byte_;
};

StatusOr<FetchResult> Fetcher::Run() {
  KV_RETURN_IF_ERROR(CheckOptions());
  SetUpCurl();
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
    if (strcasecmp(sum.c_str(), wanted_sum().c_str()) == 0) return OkStatus();
    if (!is_patchwork_ || !is_first_round) {
      part_->Discard();
      return Error(StatusCode::kDataLoss,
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
  return Error(status.code(), "{}; {}{} bytes are kept, the same command goes on from there",
               MessageOf(status), received_,
               record_.length ? fmt::format(" of {}", *record_.length) : "");
}

StatusOr<HubPage> Fetcher::Page(const std::string& path) {
  const std::string& endpoint = options_.hub.endpoint;
  KV_ASSIGN_OR_RETURN(url_, options_.hub.UrlOf(path));
  to_hub_ = true;
  page_.emplace();
  SetUpCurl();
  KV_RETURN_IF_ERROR(AskUntilDone());
  // <URL>; rel="next". A mirror may leave the hub's own address in it.
  const std::string link = Header("Link");
  const size_t end = link.find(">; rel=\"next\"");
  const size_t begin = link.rfind("/api/", end);
  if (end == std::string::npos) return HubPage{*std::move(page_), ""};
  if (begin == std::string::npos) return InvalidArgument("{}: names a strange next page", endpoint);
  return HubPage{*std::move(page_), link.substr(begin, end - begin)};
}

StatusOr<FilePiece> Fetcher::Piece(uint64_t offset, uint64_t count) {
  KV_RETURN_IF_ERROR(CheckOptions());
  page_.emplace();
  piece_.offset = offset;
  piece_.count = count;
  SetUpCurl();
  KV_RETURN_IF_ERROR(AskUntilDone());
  return FilePiece{page_->substr(piece_.skipped), piece_.file_bytes};
}

Status Fetcher::CheckOptions() {
  if (!LooksLikeUrl(options_.url)) {
    return InvalidArgument("{}: want OWNER/REPO, or a URL: http://, https:// or hf:OWNER/REPO/FILE",
                           options_.url);
  }
  KV_ASSIGN_OR_RETURN(url_, ParseHttpUrl(options_.url));
  origin_ = url_.text;
  to_hub_ = options_.url.starts_with("hf:");
  if (to_hub_) {
    KV_ASSIGN_OR_RETURN(url_, options_.hub.UrlOf(url_.path));
  }
  if (!options_.name.empty() && !IsGoodFileName(options_.name)) {
    return InvalidArgument(
        "the name '{}' cannot be used: want a file name without a path, of at most {} bytes, that "
        "does not begin with a dot or end in .part or .origin",
        options_.name, kMaxFileName);
  }
  const std::string& sum = options_.sha256;
  const bool hex = sum.find_first_not_of("0123456789abcdefABCDEF") == std::string::npos;
  if (!sum.empty() && (sum.size() != 64 || !hex)) {
    return InvalidArgument("'{}' is not a SHA-256 sum: want 64 hexadecimal digits", sum);
  }
  return OkStatus();
}

StatusOr<std::string> Fetcher::ChooseName() {
  if (!options_.name.empty()) return options_.name;
  if (const auto earlier = EarlierName()) return *earlier;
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

// `name`, or with may_rename another one if it is taken. All parts of a model get the same prefix.
std::string Fetcher::FreeName(const std::string& name) const {
  const std::string path = options_.folder + "/" + name;
  std::error_code error;
  const bool taken = (std::filesystem::file_size(path + ".part", error) > 0 && !error) ||
                     access(path.c_str(), F_OK) == 0;
  if (!options_.may_rename || !taken) return name;
  // Another process may be fetching the same URL. It writes the records in this order.
  for (const char* ending : {".part.origin", ".origin"}) {
    if (ReadRecord(path + ending).value_or(Record()).url == origin_) return name;
  }
  const size_t end = EndsInGguf(url_.path) ? origin_.rfind('/', origin_.find('?')) : origin_.size();
  unsigned char sum[EVP_MAX_MD_SIZE];
  KV_CHECK_EQ(EVP_Digest(origin_.data(), end, sum, nullptr, EVP_sha256(), nullptr), 1);
  return SafeFileName(fmt::format("{:02x}{:02x}{:02x}-{}", sum[0], sum[1], sum[2], name));
}

// The name under which this URL was downloaded before, whole or in part.
std::optional<std::string> Fetcher::EarlierName() const {
  for (const Download& download : ListDownloads(options_.folder)) {
    const std::filesystem::path path = download.path;
    if (download.url == origin_)
      return (download.finished() ? path.filename() : path.stem()).string();
  }
  return {};
}

// Waits for other processes, and finds out whether NAME.part can be continued.
Status Fetcher::OpenPart(const std::string& name) {
  std::error_code error;
  std::filesystem::create_directories(options_.folder, error);
  if (error) return FileError("cannot create the folder", options_.folder, error.value());
  part_ = std::make_unique<PartFile>(options_.folder + "/" + name);
  std::string note = fmt::format("{}: another process is downloading it, waiting", part_->path());
  KV_ASSIGN_OR_RETURN(const bool open,
                      part_->Open([&] { return Report(std::exchange(note, "")); }));
  if (!open) return Stopped();
  const std::optional<Record> record = ReadRecord(part_->part() + ".origin");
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
    if (strcasecmp(sum.c_str(), wanted_sum().c_str()) == 0) return true;
    return InvalidArgument("{}: is there already, but its {} is {}, not {}; --force replaces it",
                           path, sum_name(), sum, wanted_sum());
  }
  std::optional<Record> record = ReadRecord(path + ".origin");
  if (!record && part_->bytes() == 0 && record_.length == bytes) {
    // A process was killed in PartFile::Finish, between renaming the file and writing its record.
    record = record_;
    KV_RETURN_IF_ERROR(WriteRecord(path + ".origin", record_));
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
  std::string hex;
  for (unsigned int i = 0; i < digest_bytes; ++i) hex += fmt::format("{:02x}", digest[i]);
  return hex;
}

void Fetcher::SetUpCurl() {
  CURL* const curl = curl_.get();
  const auto set = [curl](CURLoption option, auto value) {
    KV_CHECK_EQ(curl_easy_setopt(curl, option, value), CURLE_OK);
  };
  set(CURLOPT_URL, url_.text.c_str());
  set(CURLOPT_ERRORBUFFER, curl_error_);
  set(CURLOPT_HTTP_VERSION, long{CURL_HTTP_VERSION_1_1});
  set(CURLOPT_FORBID_REUSE, 1L);
#if CURL_AT_LEAST_VERSION(7, 87, 0)
  set(CURLOPT_QUICK_EXIT, 1L);  // Otherwise Ctrl-C would wait for a name server that is silent.
#endif
  set(CURLOPT_FOLLOWLOCATION, 1L);
  set(CURLOPT_MAXREDIRS, kMaxRedirects);
  // An address that begins with https never leads to plain http.
  set(CURLOPT_REDIR_PROTOCOLS_STR, url_.tls ? "https" : "http,https");
  set(CURLOPT_CONNECTTIMEOUT_MS,
      static_cast<long>(std::min(milliseconds(15'000), options_.idle_timeout).count()));
  to_hub_ = to_hub_ || (url_.tls && ("." + url_.server().host).ends_with(".huggingface.co"));
  if (to_hub_ && !options_.hub.token.empty()) {
    // libcurl does not send it on to other hosts.
    set(CURLOPT_HTTPAUTH, CURLAUTH_BEARER);
    set(CURLOPT_XOAUTH2_BEARER, options_.hub.token.c_str());
  }
  // libcurl stops reading where Content-Length says. The end of a file is ours to find, so that a
  // server which sends more than it announced is noticed.
  constexpr auto on_header = [](char* line, size_t size, size_t count, void* handle) {
    if (std::string_view(line, size * count).starts_with("HTTP/")) {
      long code = 0;
      curl_easy_getinfo(handle, CURLINFO_RESPONSE_CODE, &code);
      curl_easy_setopt(handle, CURLOPT_IGNORE_CONTENT_LENGTH, code / 100 == 2 ? 1L : 0L);
    }
    return size * count;
  };
  constexpr auto on_body = [](char* bytes, size_t size, size_t count, void* self) {
    return static_cast<Fetcher*>(self)->OnBody({bytes, size * count});
  };
  constexpr auto on_progress = [](void* self, curl_off_t, curl_off_t, curl_off_t, curl_off_t) {
    return static_cast<Fetcher*>(self)->OnProgress();
  };
  set(CURLOPT_HEADERDATA, static_cast<void*>(curl));
  set(CURLOPT_HEADERFUNCTION, +on_header);
  set(CURLOPT_WRITEDATA, static_cast<void*>(this));
  set(CURLOPT_WRITEFUNCTION, +on_body);
  set(CURLOPT_XFERINFODATA, static_cast<void*>(this));
  set(CURLOPT_XFERINFOFUNCTION, +on_progress);
  set(CURLOPT_NOPROGRESS, 0L);
}

// Repeats Ask until it succeeds, fails for good, or fails too often without progress.
Status Fetcher::AskUntilDone() {
  if (to_hub_ && options_.hub.offline) {
    return NotFound("{}: is not on this machine, and HF_HUB_OFFLINE forbids downloads",
                    url_.WithoutQuery());
  }
  FetchPatience patience(options_.retries);
  while (true) {
    retry_after_ = std::chrono::seconds(0);
    const uint64_t fetched_before = fetched_;
    const int changes_before = changes_;
    const Status status = AskInRangesIfRefused();
    if (status.code() != StatusCode::kUnavailable &&
        status.code() != StatusCode::kDeadlineExceeded) {
      return status;
    }
    const std::optional<milliseconds> pause =
        patience.PauseAfter(KindOfFailure(fetched_before, changes_before), retry_after_);
    if (!pause) return GiveUp(status, patience.failure_count());
    best_ = std::max(best_, received_);
    if (!CanResume()) received_ = 0;
    const std::string note = fmt::format("{}; trying again in {:.1f} s", MessageOf(status),
                                         std::chrono::duration<double>(*pause).count());
    if (options_.logs_waits && retry_after_.count() > 0) {
      LogLine(note);
    } else {
      Report(note);
    }
    KV_RETURN_IF_ERROR(Sleep(*pause));
  }
}

// The arguments are fetched_ and changes_ from before the failed attempt.
FetchPatience::Failure Fetcher::KindOfFailure(uint64_t fetched_before, int changes_before) const {
  using enum FetchPatience::Failure;
  // The attempt that finds another version of the file does not count.
  if (received_ > best_ || changes_ > changes_before) return kAfterProgress;
  // If a server sends the same bytes again and again, waiting for the network would not help.
  return options_.has_begun->load() && fetched_ == fetched_before ? kOutage : kWithoutProgress;
}

Status Fetcher::GiveUp(const Status& failure, int failure_count) const {
  std::string message(MessageOf(failure));
  if (retry_after_.count() > 0)
    message += fmt::format("; the server asks to wait for {} s", retry_after_.count());
  if (retry_after_ > FetchPatience::kMaxAskedPause) return ResourceExhausted("{}", message);
  if (failure_count == 0) return MakeStatus(failure.code(), message);
  return Error(failure.code(), "{}; given up after {} without progress", message,
               Counted(static_cast<uint64_t>(failure_count), "attempt"));
}

// The hub answers 400 to a request for hundreds of gigabytes.
Status Fetcher::AskInRangesIfRefused() {
  while (true) {
    Status status = AskWithOrWithoutToken();
    if (status.ok() || page_) return status;
    long code = 0;
    curl_easy_getinfo(curl_.get(), CURLINFO_RESPONSE_CODE, &code);
    if ((code == 400 || code == 413) && range_bytes_ != kMinRangeBytes) {
      range_bytes_ = range_bytes_ == 0 ? kMaxRangeBytes : range_bytes_ / 16;
    } else if (range_bytes_ == 0 || code != 206 || !status_.ok() || received_ != end_) {
      return status;
    }
  }
}

// The hub refuses a token that has expired even for files that need none.
Status Fetcher::AskWithOrWithoutToken() {
  const Status status = Ask();
  long code = 0;
  curl_easy_getinfo(curl_.get(), CURLINFO_RESPONSE_CODE, &code);
  if (code != 401 || !to_hub_ || options_.hub.token.empty()) return status;
  curl_easy_setopt(curl_.get(), CURLOPT_XOAUTH2_BEARER, nullptr);
  const Status without = Ask();
  curl_easy_getinfo(curl_.get(), CURLINFO_RESPONSE_CODE, &code);
  return code == 401 ? status : without;
}

// One request, redirects included, for the bytes that are missing. OK if the file is whole then.
Status Fetcher::Ask() {
  status_ = OkStatus();
  head_seen_ = writing_ = false;
  end_.reset();
  start_.clear();
  last_byte_ = Clock::now();
  curl_error_[0] = '\0';
  curl_slist* headers = curl_slist_append(nullptr, "Connection: close");
  std::string range;
  if (received_ > 0) range = fmt::format("{}-", received_);
  if (received_ > 0 && wanted_sum().empty()) {
    headers = curl_slist_append(headers, fmt::format("If-Range: {}", record_.version).c_str());
  }
  if (range_bytes_ > 0) range = fmt::format("{}-{}", received_, received_ + range_bytes_ - 1);
  if (piece_.count > 0)
    range = fmt::format("{}-{}", piece_.offset, piece_.offset + piece_.count - 1);
  curl_easy_setopt(curl_.get(), CURLOPT_HTTPHEADER, headers);
  curl_easy_setopt(curl_.get(), CURLOPT_RANGE, range.empty() ? nullptr : range.c_str());
  const CURLcode code = curl_easy_perform(curl_.get());
  curl_slist_free_all(headers);
  if (code == CURLE_OK) OnBody({});  // The headers of an answer without a body count as well.
  if (!status_.ok() || (only_name_ && head_seen_)) return status_;
  const uint64_t arrived = writing_ ? received_ : start_.size();
  const bool whole = record_.length ? arrived == record_.length : code == CURLE_OK;
  if (!whole) return Explain(code);
  if (page_) page_ = std::move(start_);
  return writing_ || page_ ? OkStatus() : NotGguf();
}

size_t Fetcher::OnBody(std::string_view bytes) {
  last_byte_ = Clock::now();
  if (!std::exchange(head_seen_, true)) status_ = CheckHead();
  if (only_name_) return CURL_WRITEFUNC_ERROR;
  if (status_.ok()) status_ = Take(bytes);
  if (piece_.count > 0 && start_.size() == end_) return CURL_WRITEFUNC_ERROR;  // It is complete.
  return status_.ok() ? bytes.size() : CURL_WRITEFUNC_ERROR;
}

// Called at least once a second. Nonzero ends the request.
int Fetcher::OnProgress() {
  const Clock::duration silence = Clock::now() - last_byte_;
  if (!Report()) {
    status_ = Stopped();
  } else if ((page_ ? start_.size() : received_) == end_) {
    return silence > kLinger ? 1 : 0;
  } else if (silence > options_.idle_timeout) {
    status_ = Error(StatusCode::kDeadlineExceeded, "{}: no progress for {} ms", Here(),
                    options_.idle_timeout.count());
  }
  return status_.ok() ? 0 : 1;
}

// Whether the body that follows has the missing bytes, or the whole file.
Status Fetcher::CheckHead() {
  long code = 0;
  curl_easy_getinfo(curl_.get(), CURLINFO_RESPONSE_CODE, &code);
  Record now = {origin_, Header("ETag"), ParseNumber<uint64_t>(Header("Content-Length"))};
  if (!now.version.starts_with('"')) now.version = Header("Last-Modified");
  if (piece_.count > 0 && (code == 200 || code == 206)) return CheckPiece(code, now);
  if ((received_ > 0 || range_bytes_ > 0) && code == 206)
    return only_name_ ? OkStatus() : CheckRange(now);
  if (received_ > 0 && code == 416) return Changed();  // The file is shorter now.
  if (code != 200) return Refusal(code);
  if (only_name_) return OkStatus();
  if (page_) record_ = Record();
  if (!now.length && wanted_sum().empty() && !page_) {
    return Error(StatusCode::kDataLoss,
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
bool Fetcher::IsAnotherFile(Record file) const {
  if (!wanted_sum().empty()) file.version.clear();
  return file.Contradicts(record_);
}

// For an answer to a request for the bytes after received_.
Status Fetcher::CheckRange(const Record& now) {
  const std::string range = Header("Content-Range");
  unsigned long long first = 0, last = 0, total = 0;
  const int fields = std::sscanf(range.c_str(), "bytes %llu-%llu/%llu", &first, &last, &total);
  Record file = {now.url, now.version, std::nullopt};
  if (fields == 3) file.length = total;
  if (IsAnotherFile(file)) return Changed();
  const uint64_t bytes = last - first + 1;
  const bool needs_length = range_bytes_ > 0 && !record_.length;
  if (fields < (needs_length ? 3 : 2) || first != received_ || last < first ||
      last >= file.length.value_or(UINT64_MAX) || now.length.value_or(bytes) != bytes) {
    return Error(StatusCode::kDataLoss,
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

// A server that ignores ranges sends the file from its start.
Status Fetcher::CheckPiece(long code, const Record& now) {
  unsigned long long first = 0, last = 0, total = now.length.value_or(0);
  const bool is_known =
      code == 200 || std::sscanf(Header("Content-Range").c_str(), "bytes %llu-%llu/%llu", &first,
                                 &last, &total) == 3;
  const uint64_t end = std::min<uint64_t>(piece_.offset + piece_.count, total);
  if (!is_known || first > piece_.offset || end <= piece_.offset || end - first > kMaxPageBytes) {
    return Unimplemented("{}: the server does not send the bytes from {} on", Here(),
                         piece_.offset);
  }
  piece_.file_bytes = total;
  piece_.skipped = piece_.offset - first;
  record_.length = end_ = end - first;
  return OkStatus();
}

// The server has another version of the file than the one that has arrived in part.
Status Fetcher::ForgetVersion() {
  record_ = Record();
  received_ = best_ = 0;
  if (++changes_ <= kMaxChanges) return OkStatus();
  return Error(StatusCode::kDataLoss, "{}: the file changes while it is fetched", Here());
}

// As ForgetVersion, for an answer that does not have the new version from its beginning.
Status Fetcher::Changed() {
  KV_RETURN_IF_ERROR(ForgetVersion());
  return Error(StatusCode::kUnavailable, "{}: the file has changed on the server", Here());
}

Status Fetcher::Refusal(long code) {
  const std::string what = fmt::format("{}: HTTP {}", Here(), code);
  if (code == 408 || code == 429 || code >= 500) {
    curl_off_t seconds = 0;
    curl_easy_getinfo(curl_.get(), CURLINFO_RETRY_AFTER, &seconds);
    std::string advice;
    if (code == 429 && to_hub_) {
      seconds = std::max<curl_off_t>(seconds, SecondsOfRateLimit(Header("RateLimit")));
      advice = options_.hub.token.empty() ? "; the hub's rate limit is higher with HF_TOKEN"
                                          : "; the hub's rate limit is reached";
    }
    retry_after_ = std::chrono::seconds(seconds);
    return MakeStatus(StatusCode::kUnavailable, what + advice);
  }
  if (to_hub_) {
    const Status status =
        options_.hub.Refusal(code, Header("X-Error-Code"), Header("X-Error-Message"));
    if (!status.ok()) return WithPrefix(status, what);
  }
  if (code == 401 || code == 403) {
    return Error(StatusCode::kPermissionDenied,
                 "{}: access denied; restricted models on Hugging Face need HF_TOKEN", what);
  }
  if (code == 404 || code == 410) return NotFound("{}: there is no such file", what);
  if (code / 100 == 3) return InvalidArgument("{}: a redirect without a Location", what);
  return InvalidArgument("{}: not an answer to a download", what);
}

Status Fetcher::Take(std::string_view bytes) {
  if (page_) {
    start_.append(piece_.count > 0 ? bytes.substr(0, *end_ - start_.size()) : bytes);
    if (start_.size() <= kMaxPageBytes) return OkStatus();
    return InvalidArgument("{}: the answer has more than {} bytes", Here(), kMaxPageBytes);
  }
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
    return Error(StatusCode::kDataLoss,
                 "{}: the server sends more than the {} bytes it announced; none of them are kept",
                 Here(), *end_);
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

// What libcurl's error means, and whether trying again can help.
Status Fetcher::Explain(CURLcode code) const {
  const std::string reason = curl_error_[0] != '\0' ? curl_error_ : curl_easy_strerror(code);
  switch (code) {
    case CURLE_OK:
    case CURLE_PARTIAL_FILE:
      return Error(StatusCode::kUnavailable, "{}: the connection was closed amid the response",
                   Here());
    case CURLE_COULDNT_CONNECT: {
      long error = 0;
      curl_easy_getinfo(curl_.get(), CURLINFO_OS_ERRNO, &error);
      return Error(StatusCode::kUnavailable, "{}: {}", reason,
                   std::strerror(static_cast<int>(error)));
    }
    case CURLE_PEER_FAILED_VERIFICATION:
      return Error(StatusCode::kPermissionDenied, "{}: its certificate is not trusted: {}", Here(),
                   reason);
    case CURLE_SSL_CONNECT_ERROR:
      return Error(StatusCode::kUnavailable, "{}: no TLS connection: {}", Here(), reason);
    case CURLE_TOO_MANY_REDIRECTS:
      return InvalidArgument("{}: more than {} redirects, perhaps in a loop", url_.WithoutQuery(),
                             kMaxRedirects);
    case CURLE_UNSUPPORTED_PROTOCOL:
      return InvalidArgument("{}: {}", url_.WithoutQuery(),
                             url_.tls ? "redirects from https to http, which is refused"
                                      : "redirects elsewhere, but only http and https are allowed");
    case CURLE_SSL_CACERT_BADFILE:  // SSL_CERT_FILE.
    case CURLE_URL_MALFORMAT:
      return InvalidArgument("{}: {}", url_.WithoutQuery(), reason);
    default:
      return Error(StatusCode::kUnavailable, "{}: {}", Here(), reason);
  }
}

std::string Fetcher::Header(const char* name) const {
  curl_header* header = nullptr;
  const CURLHcode code = curl_easy_header(curl_.get(), name, 0, CURLH_HEADER, -1, &header);
  return code == CURLHE_OK ? header->value : "";
}

// The address of the last request after redirects, without its query: signed links are secrets.
std::string Fetcher::Here() const {
  const char* url = nullptr;
  curl_easy_getinfo(curl_.get(), CURLINFO_EFFECTIVE_URL, &url);
  const std::string text = url == nullptr ? url_.text : url;
  return text.substr(0, text.find('?'));
}

Status Fetcher::Sleep(milliseconds time) const {
  for (; time.count() > 0; time -= kPoll) {
    if (!Report()) return Stopped();
    std::this_thread::sleep_for(std::min(time, kPoll));
  }
  return OkStatus();
}

}  // namespace

StatusOr<FetchResult> Fetch(const FetchOptions& options) { return Fetcher(options).Run(); }

StatusOr<HubPage> AskHub(const std::string& path, const FetchOptions& options) {
  return Fetcher(options).Page(path);
}

StatusOr<FilePiece> FetchBytes(const FetchOptions& options, uint64_t offset, uint64_t count) {
  return Fetcher(options).Piece(offset, count);
}

std::vector<Download> ListDownloads(const std::string& folder) {
  std::vector<Download> downloads;
  std::error_code error;
  for (std::filesystem::directory_iterator it(folder, error), end; !error && it != end;
       it.increment(error)) {
    if (it->path().extension() != ".origin") continue;
    const std::optional<Record> record = ReadRecord(it->path());
    const std::filesystem::path path = std::filesystem::path(it->path()).replace_extension();
    std::error_code missing;
    const uint64_t bytes = std::filesystem::file_size(path, missing);
    if (record) downloads.push_back({path, record->url, missing ? 0 : bytes});
  }
  std::sort(downloads.begin(), downloads.end(),
            [](const Download& a, const Download& b) { return a.path < b.path; });
  return downloads;
}

std::string SafeFileName(std::string_view name) {
  name = name.substr(name.find_last_of("/\\") + 1);  // All of it if there is no slash.
  name = name.substr(std::min(name.find_first_not_of(".- "), name.size()));
  if (name.empty()) return {};
  std::string safe(name);
  for (char& c : safe) {
    const bool good = (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
    if (!good && std::string_view("._+=@-").find(c) == std::string_view::npos) c = '_';
  }
  if (!EndsInGguf(safe)) safe += ".gguf";
  if (safe.size() > kMaxFileName) safe.replace(0, safe.size() - kMaxFileName + 1, "_");
  return safe;
}

std::string DispositionFileName(std::string_view header) {
  const std::string lower = LowerCase(header);
  // filename*=UTF-8''a%20b.gguf goes before filename="a b.gguf".
  if (const size_t at = lower.find("filename*="); at != std::string::npos) {
    const std::string_view value = header.substr(at, header.find(';', at) - at);
    return PercentDecoded(value.substr(value.rfind('\'') + 1));
  }
  const size_t at = lower.find("filename=");
  if (at == std::string::npos) return {};
  const std::string_view value = header.substr(at + 9);
  if (!value.starts_with('"')) return std::string(value.substr(0, value.find_first_of("; ")));
  std::string name;
  for (size_t i = 1; i < value.size() && value[i] != '"'; ++i) {
    if (value[i] == '\\' && i + 1 < value.size()) ++i;
    name += value[i];
  }
  return name;
}

}  // namespace kvasir
