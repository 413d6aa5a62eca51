// The ImportSource for a Redis, a Valkey or one of their clusters. docs/dev/RECORDS.md has its keys.
#include <fmt/ranges.h>

#include <algorithm>
#include <set>
#include <utility>

#include "store/import/import_source.h"

namespace kvasir {
namespace {

constexpr const char* kRedisMarkKey = "kvasir:imported";
constexpr std::string_view kRecordKeyStart = "kvasir:{";

std::string RedisRecordKey(std::string_view name, std::string_view kind) {
  return fmt::format("{}{}}}:{}", kRecordKeyStart, name, kind);
}

// For a text that was not read, or whose header is damaged.
Record UnknownHeader(const std::string& name) { return {name, "", "", "", 0, kNever}; }

class RedisSource final : public ImportSource {
 public:
  explicit RedisSource(std::shared_ptr<RespPeer> redis) : redis_(std::move(redis)) {}

  StatusOr<std::vector<ListedRecord>> List() override { return ListKeys(/*reads_texts=*/true); }
  StatusOr<std::vector<ListedRecord>> ListNames() override { return ListKeys(false); }

  StatusOr<ImportLedger> ReadLedger() override { return ImportLedger(); }  // It is never a target.

  StatusOr<std::vector<Record>> Read(std::span<const std::string> names) override {
    return Get(names, "text");
  }

  // Each text has a second key, by which clears have found it.
  Status Remove(std::span<const Record> texts) override {
    std::vector<RespPeer::Call> calls;
    for (const Record& text : texts) {
      const std::string index =
          fmt::format("of:{}:{}", fmt::join(text.ClearNames(), ":"), text.stamp);
      calls.push_back(
          {redis_.get(),
           {"UNLINK", RedisRecordKey(text.name, "text"), RedisRecordKey(text.name, index)}});
    }
    return Run(calls);
  }

  StatusOr<std::string> ReadMark() override {
    KV_ASSIGN_OR_RETURN(RespReply reply, redis_->Ask({"GET", kRedisMarkKey}));
    return std::move(reply.text);
  }

  // A full Redis refuses SET, except in a script that has already written.
  Status WriteMark(const std::string& mark) override {
    constexpr const char* kReplace =
        "redis.call('UNLINK', KEYS[1]) return redis.call('SET', KEYS[1], ARGV[1])";
    const auto value = std::make_shared<std::string>(mark);
    std::vector<RespPeer::Call> calls = {{redis_.get(), {"SET", kRedisMarkKey}, value}};
    Status status = Run(calls);
    if (!MessageOf(status).starts_with("OOM")) return status;
    calls = {{redis_.get(), {"EVAL", kReplace, "1", kRedisMarkKey}, value}};
    return Run(calls);
  }

  std::string mark_name() const override { return fmt::format("the key {}", kRedisMarkKey); }

 private:
  static Status Run(std::span<RespPeer::Call> calls) {
    RespPeer::Run(calls);
    const auto failed = std::ranges::find_if(calls, &RespPeer::Call::failed);
    return failed == calls.end() ? OkStatus() : Internal("{}", failed->reply.text);
  }

  // The keys of texts and tombstones, on all masters.
  StatusOr<std::set<std::string>> Scan() {
    std::set<std::string> keys;
    KV_ASSIGN_OR_RETURN(const std::vector<ServerAddress> masters, redis_->Masters());
    for (const ServerAddress& master : masters) {
      std::string cursor = "0";
      do {
        KV_ASSIGN_OR_RETURN(
            const RespReply page,
            redis_->Ask({"SCAN", cursor, "MATCH", RedisRecordKey("*", "t*"), "COUNT", "1000"},
                        master));
        if (page.elements.size() != 2) return Internal("its reply to SCAN is malformed");
        cursor = page.elements[0].text;
        for (const RespReply& key : page.elements[1].elements) keys.insert(key.text);
      } while (cursor != "0");
    }
    return keys;
  }

  StatusOr<std::vector<Record>> Get(std::span<const std::string> names, std::string_view kind) {
    std::vector<RespPeer::Call> calls;
    for (const std::string& name : names)
      calls.push_back({redis_.get(), {"GET", RedisRecordKey(name, kind)}});
    KV_RETURN_IF_ERROR(Run(calls));
    std::vector<Record> records;
    for (size_t i = 0; i < calls.size(); ++i) {
      const std::optional<Record> record = Record::Decode(calls[i].reply.text);
      if (record.has_value() && record->name == names[i] &&
          record->is_tombstone() == (kind == "tombstone")) {
        records.push_back(*record);
      } else if (kind == "text" && calls[i].reply.type != RespReply::Type::kNothing) {
        records.push_back(UnknownHeader(names[i]));
      }
    }
    return records;
  }

  StatusOr<std::vector<ListedRecord>> ListKeys(bool reads_texts) {
    KV_ASSIGN_OR_RETURN(const std::set<std::string> keys, Scan());
    std::vector<ListedRecord> listed;
    for (const std::string_view kind : {"text", "tombstone"}) {
      std::vector<std::string> unread;
      for (const std::string& key : keys) {
        const std::string name = key.substr(kRecordKeyStart.size(), kRecordNameDigits);
        if (key != RedisRecordKey(name, kind)) continue;
        if (kind == "text" && !reads_texts) {
          listed.push_back({.header = UnknownHeader(name), .is_text = true});
        } else {
          unread.push_back(name);
        }
      }
      for (const std::span<const std::string> names : InBatches(unread)) {
        KV_ASSIGN_OR_RETURN(std::vector<Record> records, Get(names, kind));
        for (Record& record : records) {
          const uint64_t bytes = std::exchange(record.sealed, {}).size();
          listed.push_back({.header = record, .is_text = kind == "text", .bytes = bytes});
        }
      }
    }
    return listed;
  }

  const std::shared_ptr<RespPeer> redis_;
};

}  // namespace

std::unique_ptr<ImportSource> OpenRedisSource(std::shared_ptr<RespPeer> redis) {
  return std::make_unique<RedisSource>(std::move(redis));
}

}  // namespace kvasir
