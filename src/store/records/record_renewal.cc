#include "store/records/record_renewal.h"

#include <algorithm>
#include <cstdint>
#include <map>

namespace kvasir {
namespace {

using ConversationsOfTexts = std::map<int64_t, int64_t>;  // By id; 0 if a text has none.

// Returns the conversation that most of `texts` have, after its other texts have left it. If those
// are the majority, they stay, and the result is a new conversation.
StatusOr<int64_t> ConversationFor(RecordDatabase& database, const ConversationsOfTexts& texts) {
  std::map<int64_t, size_t> counts;
  for (const auto& [id, conversation] : texts) counts[conversation] += conversation != 0 ? 1 : 0;
  const auto [common, count] =
      *std::ranges::max_element(counts, {}, [](const auto& each) { return each.second; });
  std::vector<int64_t> others;
  KV_RETURN_IF_ERROR(database.Do("SELECT id FROM turns WHERE conversation = ?", {common},
                                 [&](const RecordDatabase::Row& row) {
                                   if (!texts.contains(row.Number(0)))
                                     others.push_back(row.Number(0));
                                 }));
  if (others.size() >= count)
    return database.Run("INSERT INTO conversations VALUES (NULL, 0) RETURNING id");
  for (const int64_t id : others) {
    KV_RETURN_IF_ERROR(database.Do(
        "UPDATE records SET expires_at = max(expires_at, (SELECT renewed_until FROM renewed "
        "WHERE id = ?1)) WHERE id = ?1",
        {id}));
    KV_RETURN_IF_ERROR(database.Do("DELETE FROM turns WHERE id = ?", {id}));
  }
  return common;
}

}  // namespace

Status RenewConversation(RecordDatabase& database, const std::vector<std::string>& names,
                         TimeUs expires_at, TimeUs now) {
  ConversationsOfTexts texts;
  const auto add = [&](const RecordDatabase::Row& row) {
    const TimeUs held = std::max(row.Number(1), row.Number(2));
    if (held > now && held < expires_at) texts[row.Number(0)] = row.Number(3);
  };
  for (const std::string& name : names) {
    KV_RETURN_IF_ERROR(
        database.Do("SELECT records.id, expires_at, renewed_until, conversation FROM records "
                    "LEFT JOIN turns ON turns.id = records.id LEFT JOIN conversations ON "
                    "conversations.id = conversation "
                    "WHERE name = ? AND is_tombstone = 0",
                    {name}, add));
  }
  if (texts.empty()) return OkStatus();
  KV_ASSIGN_OR_RETURN(const int64_t target, ConversationFor(database, texts));
  for (const auto& [id, conversation] : texts) {
    if (conversation == target) continue;
    // REPLACE would not run the trigger that removes an empty conversation.
    KV_RETURN_IF_ERROR(database.Do("DELETE FROM turns WHERE id = ?", {id}));
    KV_RETURN_IF_ERROR(database.Do("INSERT INTO turns VALUES (?, ?)", {id, target}));
  }
  return database.Do("UPDATE conversations SET renewed_until = ? WHERE id = ?",
                     {expires_at, target});
}

}  // namespace kvasir
