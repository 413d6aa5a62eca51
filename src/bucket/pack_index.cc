#include "bucket/pack_index.h"

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "base/unix_time.h"

namespace kvasir {
namespace {

constexpr TimeUs kListingLifeUs = 60'000'000, kEmptyListingLifeUs = 1'000'000;
constexpr TimeUs kRenewalAgeUs = TimeUs{24} * 3600 * 1'000'000;

}  // namespace

struct PackIndex::Search {
  StoreFind find;
  FindDone done;
  StoreReplies::Found found;
  std::vector<bool> is_visited;  // [block] The folder that is named after it has been listed.
  std::vector<std::string> old_packs = {};
  size_t awaited = 1;  // Visits, and one more until all runs are begun.
};

void PackIndex::Find(const StoreFind& find, FindDone done) {
  const size_t count = find.names.size();
  const auto search = std::make_shared<Search>(Search{
      find, std::move(done), {find.ticket, std::vector<uint8_t>(count)}, std::vector<bool>(count)});
  for (size_t run = find.first - find.first % kRunBlocks; run < count; run += kRunBlocks) {
    Visit(search, run);
  }
  EndVisit(*search);
}

// Lists the folder that is named after a block, and then searches the block's run.
void PackIndex::Visit(const std::shared_ptr<Search>& search, size_t block) {
  const StoreFind& find = search->find;
  const size_t run = block - block % kRunBlocks;
  const bool is_needed = find.needed > 0 && run + kRunBlocks + find.needed > find.names.size();
  ++search->awaited;
  search->is_visited[block] = true;
  List(FolderAt(find, block), is_needed, [this, search, run](bool is_listed) {
    search->found.failed |= !is_listed;
    if (is_listed) MatchRun(search, run);
    EndVisit(*search);
  });
}

std::string PackIndex::FolderAt(const StoreFind& find, size_t block) const {
  return PackFolder(codec_.StoredRoot(find.root), codec_.StoredName(find.names[block], 0));
}

void PackIndex::EndVisit(Search& search) {
  if (--search.awaited > 0) return;
  std::vector<uint8_t>& groups = search.found.groups;
  while (!groups.empty() && groups.back() == 0) groups.pop_back();
  search.done(std::move(search.found), search.old_packs);
}

// Follows the folders of a run, each time to the first block that none of them has. It starts again
// after each listing, because blocks may have been staged meanwhile. Folders that were chosen from
// an older state could not be reached.
void PackIndex::MatchRun(const std::shared_ptr<Search>& search, size_t run) {
  const StoreFind& find = search->find;
  const size_t end = std::min(find.names.size(), run + kRunBlocks);
  std::array<bool, kRunBlocks> is_matched{};
  std::array<size_t, kRunBlocks> homes{};
  for (size_t block = run;;) {
    if (!search->is_visited[block]) return Visit(search, block);
    const std::string folder = FolderAt(find, block);
    size_t next = end;
    for (size_t i = block; i < end; ++i) {
      if (is_matched[i - run]) continue;
      homes[i - run] = block;
      is_matched[i - run] = MatchBlock(*search, i, folder);
      if (!is_matched[i - run]) next = std::min(next, i);
    }
    if (next == block || next == end) break;
    // Blocks that continue a staged pack join it. Otherwise each decoded block would cost a listing.
    const auto last = static_cast<uint32_t>(next - 1 - run);
    const BlockHash stored = codec_.StoredName(find.names[next - 1], 0);
    const auto is_continued = [&](const Pack* pack) {
      return pack->end() == last + 1 && pack->Holds(0, last, stored);
    };
    if (std::ranges::any_of(StagedIn(folder), is_continued)) break;
    block = next;
  }
  for (size_t i = run; i < end; ++i) SetHome(*search, i, homes[i - run]);
}

// Whether a saved or staged pack in the folder has one of the block's groups.
bool PackIndex::MatchBlock(Search& search, size_t block, const std::string& folder) {
  const auto index = static_cast<uint32_t>(block % kRunBlocks);
  const std::shared_ptr<Folder> listed = Remembered(folder);
  const std::vector<const Pack*> staged = StagedIn(folder);
  search.found.groups[block] = 0;
  if (listed == nullptr || (listed->packs.empty() && staged.empty())) return false;
  const TimeUs now = UnixTimeUs();
  bool is_staged = false;
  for (uint32_t group = 0; group < kMaxKvGroups && group < search.find.group_count; ++group) {
    const BlockHash stored = codec_.StoredName(search.find.names[block], group);
    const auto holds = [&](const Pack& pack) { return pack.Holds(group, index, stored); };
    is_staged |= std::ranges::any_of(staged, [&](const Pack* pack) { return holds(*pack); });
    const auto pack = std::ranges::find_if(listed->packs, holds);
    if (pack == listed->packs.end()) continue;
    search.found.groups[block] |= static_cast<uint8_t>(1 << group);
    if (pack->written_at > now - kRenewalAgeUs) continue;
    pack->written_at = now;
    search.old_packs.push_back(pack->key());
  }
  return is_staged || search.found.groups[block] != 0;
}

std::vector<const Pack*> PackIndex::StagedIn(const std::string& folder) const {
  std::vector<const Pack*> packs;
  for (auto [each, end] = staged_.equal_range(folder); each != end; ++each) {
    packs.push_back(each->second);
  }
  return packs;
}

// Values are loaded without a Find for each piece, so their pieces must stay in the folders of their
// runs. They are only touched, by a Find without a ticket.
void PackIndex::SetHome(const Search& search, size_t block, size_t home) {
  const std::vector<BlockHash>& names = search.find.names;
  if (search.find.ticket == 0) return;
  home % kRunBlocks == 0 ? homes_.Erase(names[block]) : homes_.Put(names[block], names[home]);
}

std::string PackIndex::FolderOf(const BlockHash& root, const BlockHash& run,
                                const BlockHash& name) {
  const BlockHash* const home = homes_.Find(name);
  return PackFolder(codec_.StoredRoot(root), codec_.StoredName(home != nullptr ? *home : run, 0));
}

// Null if there is no listing.
std::shared_ptr<PackIndex::Folder> PackIndex::Remembered(const std::string& folder) {
  const std::shared_ptr<Folder>* const listed = folders_.Find(folder);
  return listed == nullptr ? nullptr : *listed;
}

void PackIndex::List(const std::string& folder, bool is_needed, std::function<void(bool)> done) {
  if (!client_.outage().ok()) return done(false);
  if (const std::shared_ptr<Folder> listed = Remembered(folder)) {
    const bool is_doubted = is_needed && listed->packs.empty() && !staged_.contains(folder);
    const TimeUs life_us = is_doubted ? kEmptyListingLifeUs : kListingLifeUs;
    if (SteadyClock().Now() < listed->listed_at + life_us) return done(true);
  }
  const auto [list, is_new] = lists_.try_emplace(folder);
  list->second.waiting.push_back(std::move(done));
  if (!is_new) return;
  client_.List({folder}, [this, folder](const StatusOr<S3Page>& page) { EndList(folder, page); });
}

// Only a thousand names are read. A folder with more has been written by others, and causes misses.
void PackIndex::EndList(const std::string& folder, const StatusOr<S3Page>& page) {
  const RunningList list = std::move(lists_.extract(folder).mapped());
  const auto listed = std::make_shared<Folder>(Folder{{}, SteadyClock().Now()});
  for (size_t i = 0; page.ok() && !list.is_outdated && i < page->objects.size(); ++i) {
    std::optional<Pack> pack = Pack::FromKey(page->objects[i].key);
    if (!pack.has_value() || pack->folder != folder) continue;
    pack->written_at = page->objects[i].written_at;
    listed->packs.push_back(*std::move(pack));
  }
  if (page.ok()) folders_.Put(folder, listed);
  for (const std::function<void(bool)>& done : list.waiting) done(page.ok());
}

const Pack* PackIndex::Locate(const std::string& folder, uint32_t group, uint32_t index,
                              const BlockHash& stored_name) {
  const std::shared_ptr<Folder> listed = Remembered(folder);
  if (listed == nullptr) return nullptr;
  const auto pack = std::ranges::find_if(
      listed->packs, [&](const Pack& each) { return each.Holds(group, index, stored_name); });
  return pack == listed->packs.end() ? nullptr : &*pack;
}

void PackIndex::Unstage(const Pack& pack, bool is_saved) {
  auto each = staged_.lower_bound(pack.folder);
  while (each->second != &pack) ++each;
  staged_.erase(each);
  const std::shared_ptr<Folder> listed = Remembered(pack.folder);
  if (!is_saved || listed == nullptr) return;
  Remove(pack, /*lists_again=*/false);
  listed->packs.push_back(pack);
}

void PackIndex::Remove(const Pack& pack, bool lists_again) {
  const std::shared_ptr<Folder> listed = Remembered(pack.folder);
  if (listed == nullptr) return;
  const std::string key = pack.key();
  std::erase_if(listed->packs, [&key](const Pack& each) { return each.key() == key; });
  if (lists_again) listed->listed_at = -kListingLifeUs;
}

void PackIndex::ForgetRoot(const BlockHash& stored_root) {
  const std::string root = RootFolder(stored_root);
  folders_.EraseIf([&root](const std::string& folder) { return folder.starts_with(root); });
  for (auto& [folder, list] : lists_) list.is_outdated |= folder.starts_with(root);
}

}  // namespace kvasir
