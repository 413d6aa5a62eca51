// kvasir import: copies the stored responses of earlier places into a server's database.
#include <csignal>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/counted.h"
#include "cli/command.h"
#include "cli/network_options.h"
#include "cli/output.h"
#include "server/earlier_folders.h"
#include "server/import_plan.h"

namespace kvasir {
namespace {

void PrintEarlierFolders() {
  const std::optional<EarlierFolder> cache = CacheFolderWithResponses();
  // 0.13.0 may have noted that folder too.
  std::vector<EarlierFolder> folders =
      EarlierFolders(cache.has_value() ? cache->disk : FolderDisk());
  if (cache.has_value()) folders.push_back(*cache);
  if (folders.empty()) PrintOut("Found no folder with stored responses of earlier releases.\n");
  for (const auto& [disk, awaits_import] : folders) {
    PrintOut("{}: {}\n", disk.path,
             !awaits_import.ok() ? MessageOf(awaits_import.status())
             : *awaits_import    ? "has responses or erasures to import"
                                 : "nothing to import");
  }
}

class ImportCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"import"}; }
  std::string description() const override {
    return "Copy stored responses from a server's or a node's folder, or from a Redis URL, to "
           "where `kvasir serve` keeps them with the same options. Without a source, list the "
           "folders that releases up to 0.13.0 have used";
  }
  std::vector<std::string> usual_options() const override {
    return {"--responses", "--kv-disk", "--kv-remote", "--store-key", "--remove"};
  }
  std::string surplus_usage() const override { return " [SOURCE...]"; }

  void Register(Options& options) override {
    options.AddFlag("--remove", &removes_,
                    "Delete the copied and the erased responses from the source");
    AddStoreOptions(options, stores_);
  }

  Status TakeSurplus(const std::vector<std::string>& words) override {
    sources_ = words;
    return OkStatus();
  }

  StatusOr<int> Run() override {
    if (sources_.empty()) {
      PrintEarlierFolders();
      return kExitOk;
    }
    std::signal(SIGPIPE, SIG_IGN);
    KV_ASSIGN_OR_RETURN(const ImportPlan plan, PlanImport(stores_, sources_, removes_));
    PrintOut("Importing into {}\n", plan.target_address);
    KV_ASSIGN_OR_RETURN(const ImportCounts counts, ImportResponses(plan, UnixTimeUs()));
    PrintOut("Imported {}, and left out {} that had been erased.\n",
             Counted(counts.imported, "response"), counts.erased);
    if (counts.unreadable > 0) {
      PrintOut(
          "Left in the source: {}, damaged or under another --store-key. Give the key under which "
          "they were stored, or none for those from before a key.\n",
          Counted(counts.unreadable, "response"));
    }
    if (counts.without_room > 0) {
      PrintOut(
          "Left in the source: {}, for lack of room. Give --responses more, and repeat the "
          "import.\n",
          Counted(counts.without_room, "response"));
    }
    if (counts.imported + counts.erased + counts.unreadable + counts.without_room == 0) {
      PrintOut(
          "The source has no responses. Without a source, `kvasir import` lists the folders that "
          "may have some.\n");
    } else if (!removes_) {
      PrintOut(
          "The source keeps its copies, and clear requests no longer reach them; --remove deletes "
          "those that were imported.\n");
    }
    return counts.unreadable + counts.without_room == 0 ? kExitOk : kExitFailure;
  }

 private:
  StoreOpener stores_{StoreFlags()};
  std::vector<std::string> sources_;
  bool removes_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeImportCommand() { return std::make_unique<ImportCommand>(); }

}  // namespace kvasir
