#include "batch/request_file.h"

#include <fcntl.h>
#include <unistd.h>
#include <xxhash.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <nlohmann/json.hpp>
#include <tuple>
#include <utility>

#include "base/counted.h"
#include "base/json.h"
#include "base/json_shape.h"
#include "io/charset.h"
#include "io/log.h"
#include "io/text_file.h"
#include "io/text_lines.h"
#include "route/prompt.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxShownBadLines = 20;
constexpr uint32_t kPrefixChunkBytes = 32;  // About half a block of KV.

struct BatchPath {
  std::string_view path;
  bool has_service_tier = false;
  bool stores = false;
};
constexpr BatchPath kBatchPaths[] = {{"/v1/chat/completions", true},
                                     {"/v1/completions", true},
                                     {"/v1/responses", true, true},
                                     {"/v1/decisions", true},
                                     {"/v1/embeddings"},
                                     {"/v1/rerank"},
                                     {"/v2/rerank"},
                                     {"/rerank"},
                                     {"/classify"}};

StatusOr<Json> ReadRowObject(std::string_view line) {
  KV_RETURN_IF_ERROR(CheckUtf8(line));
  if (!HasSaneShape(line)) return InvalidArgument("is nested too deeply, or has too many values");
  Json row = ReadJson(line);
  if (row.is_object()) return row;
  const char* const advice = "write each request as one JSON object on one line";
  if (!row.is_discarded()) return InvalidArgument("is not a JSON object; {}", advice);
  return InvalidArgument("has invalid JSON at byte {}; {}", FindJsonError(line).value_or(0) + 1,
                         advice);
}

StatusOr<BatchPath> CheckRow(const Json& row) {
  if (TextMember(row, "custom_id").empty())
    return InvalidArgument(R"(needs a "custom_id" that is a string, such as "row-1")");
  if (!row.value("method", Json()).is_null() && row["method"] != "POST")
    return InvalidArgument(R"("method" must be "POST")");
  if (!row.contains("body") || !row["body"].is_object())
    return InvalidArgument(R"(needs a "body" that is a JSON object)");
  const bool is_chat = row.value("url", Json()).is_null();
  if (is_chat && !row["body"].contains("messages"))
    return InvalidArgument(R"(has no "messages", and so needs a "url", such as "/v1/completions")");
  const std::string url = is_chat ? "/v1/chat/completions" : TextMember(row, "url");
  const auto* path = std::ranges::find(kBatchPaths, url, &BatchPath::path);
  // Azure's paths have no version.
  if (path == std::end(kBatchPaths))
    path = std::ranges::find(kBatchPaths, "/v1" + url, &BatchPath::path);
  if (path == std::end(kBatchPaths)) {
    std::string paths;
    for (const BatchPath& each : kBatchPaths) paths.append(" ").append(each.path);
    return InvalidArgument(R"("url" must be one of{}; --url names the server)", paths);
  }
  const Json stream = row["body"].value("stream", Json());
  if (!stream.is_null() && stream != false)
    return InvalidArgument(R"(a batch cannot stream; remove "stream" from the body)");
  return *path;
}

bool WantsText(const Json& body) {
  const bool scores =
      (body.value("echo", Json()) == true && !body.value("logprobs", Json()).is_null()) ||
      !body.value("prompt_logprobs", Json()).is_null();
  const Json limit = body.value("max_completion_tokens", body.value("max_tokens", Json()));
  return limit != 0 && !(scores && limit == 1);
}

// Results have this digest, so it must stay the same in all releases. Only the body's own members
// are sorted: the order within tools and schemas changes prompts and answers.
uint64_t DigestOf(const BatchRow& row, const Json& body) {
  std::vector<std::string> members;
  for (const auto& member : body.items())
    members.push_back(DumpJson(member.key()) + ':' + DumpJson(member.value()));
  std::ranges::sort(members);
  std::string facts = fmt::format("{}\n{}", row.custom_id, row.path);
  for (const std::string& member : members) facts.append("\n").append(member);
  return XXH3_64bits(facts.data(), facts.size());
}

// Each name covers all chunks before it, so a collision is undone by the next one.
std::string PrefixKeyOf(std::string_view body) {
  const RouteRequest request = ReadRouteRequest(body, /*client=*/"", /*streams_by_default=*/false,
                                                /*kv_owner=*/"", kPrefixChunkBytes);
  std::string key;
  key.reserve(2 * request.prompt.chunks.size());
  for (const uint64_t name : request.prompt.chunks)
    key.append({static_cast<char>(name), static_cast<char>(name >> 8)});
  return key;
}

}  // namespace

StatusOr<std::unique_ptr<RequestFile>> RequestFile::Read(const std::string& path,
                                                         const std::string& folder) {
  std::string temporary = folder + "/.kvasir-batch-XXXXXX";
  const int descriptor = ::mkostemp(temporary.data(), O_CLOEXEC);
  if (descriptor < 0)
    return NotFound("{}: cannot be written: {}; choose another -o", folder, std::strerror(errno));
  ::unlink(temporary.c_str());
  std::unique_ptr<RequestFile> file(new RequestFile(descriptor, "a temporary file in " + folder));
  uint64_t bad_count = 0;
  bool has_object = false;  // In a file of plain prompts, one message stands for all lines.
  const auto add = [&](uint64_t number, std::string_view line) -> Status {
    const Status status = file->Add(number, line);
    if (status.code() != StatusCode::kInvalidArgument) return status;
    has_object |= WithoutBlanks(line).starts_with('{') || !file->rows_.empty();
    if (++bad_count <= (has_object ? kMaxShownBadLines : 1))
      LogLine(fmt::format("{}: line {}: {}", InputName(path), number, MessageOf(status)));
    return OkStatus();
  };
  KV_RETURN_IF_ERROR(VisitTextLines(path, add));
  if (bad_count > 0) {
    const std::string example =
        fmt::format(". Each line must be a request like this: {}", kExampleRow);
    return InvalidArgument("{} has {}, so nothing was sent{}", InputName(path),
                           Counted(bad_count, "bad line"), file->rows_.empty() ? example : "");
  }
  if (file->rows_.empty()) return InvalidArgument("{} has no requests", InputName(path));
  return file;
}

Status RequestFile::Add(uint64_t number, std::string_view line) {
  KV_ASSIGN_OR_RETURN(Json object, ReadRowObject(line));
  KV_ASSIGN_OR_RETURN(const BatchPath path, CheckRow(object));
  Json& body = object["body"];
  const Json lora = body.value("lora", Json());
  BatchRow row = {TextMember(object, "custom_id"), path.path,
                  *names_.insert(TextMember(body, "model")).first,
                  *names_.insert(lora.empty() ? "" : DumpJson(lora)).first, number};
  if (const std::optional<size_t> first = Find(row.custom_id)) {
    return InvalidArgument(R"(repeats the "custom_id" {:.100} of line {}; each must be unique)",
                           DumpJson(row.custom_id), rows_[*first].line);
  }
  row.digest = DigestOf(row, body);
  row.wants_text = WantsText(body);
  if (path.has_service_tier && body["service_tier"].is_null()) body["service_tier"] = "flex";
  if (path.stores && body["store"].is_null()) body["store"] = false;
  const std::string text = DumpJson(body);
  row.prefix_key = PrefixKeyOf(text);
  KV_ASSIGN_OR_RETURN(row.body, bodies_.Append(text));
  rows_.push_back(std::move(row));
  by_id_.emplace(rows_.back().custom_id, rows_.size() - 1);
  return OkStatus();
}

std::optional<size_t> RequestFile::Find(std::string_view custom_id) const {
  const auto found = by_id_.find(custom_id);
  return found == by_id_.end() ? std::nullopt : std::optional(found->second);
}

void RequestFile::SortByPrefix(std::vector<size_t>* indexes) const {
  std::ranges::sort(*indexes, {}, [this](size_t index) {
    const BatchRow& row = rows_[index];
    return std::tie(row.model, row.path, row.prefix_key, row.line);
  });
}

}  // namespace kvasir
