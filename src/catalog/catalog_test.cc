#include "catalog/catalog.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <fstream>
#include <string>
#include <vector>

#include "catalog/removal.h"
#include "catalog/replacement.h"
#include "catalog/resolve.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/quantized_copy.h"
#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

using testing::ElementsAre;

class CatalogTest : public testing::Test {
 protected:
  void TearDown() override { std::filesystem::remove_all(root_); }

  void Write(const std::string& name, const std::string& content) const {
    std::filesystem::create_directories(std::filesystem::path(root_ + name).parent_path());
    std::ofstream(root_ + name) << content;
  }

  void WriteDownload(const std::string& name, const std::string& url,
                     const std::string& content) const {
    Write(name, content);
    Write(name + ".origin", "kvasir download 1\nurl " + url + "\n");
  }

  // Gives the folder these weights, which differ in size from its earlier ones, and copies them.
  std::string Train(const std::string& folder, const std::string& weights,
                    const std::string& type = "Q8_0") const {
    Write(folder + "/config.json", "{}");
    Write(folder + "/model.safetensors", weights);
    const StatusOr<std::string> copy = QuantizedCopy(root_ + "models", root_ + folder, "", type)
                                           .Get([&](const auto& path, const auto&) {
                                             std::ofstream(path) << weights;
                                             return OkStatus();
                                           });
    EXPECT_EQ(copy.status(), OkStatus());
    NoteGoodLoad({copy.value_or(""), root_ + folder}, root_ + "models");
    return copy.value_or("");
  }

  // A copy as release 0.6.0 wrote it, or without a folder as 0.3.0 did.
  void WriteOldCopy(const std::string& version, const std::string& folder, int age_hours) const {
    const std::string copy = "models/quantized/final/Q8_0-" + version + ".gguf";
    Write(copy, version);
    if (!folder.empty())
      Write(copy + ".sources",
            fmt::format("{0:0>16} {0:0>16} {0:0>16} {1}\n", version, root_ + folder));
    for (const std::string& file : {copy, copy + ".sources"}) {
      std::error_code error;
      std::filesystem::last_write_time(
          root_ + file, std::chrono::file_clock::now() - std::chrono::hours(age_hours), error);
    }
  }

  CatalogPlaces places() const { return {root_ + "models", root_ + "hub"}; }
  std::vector<LocalModel> List() const { return ScanCatalog(places()); }
  std::vector<std::string> Names() const {
    std::vector<std::string> names;
    for (const LocalModel& model : List()) names.push_back(model.name);
    return names;
  }
  // The content of the copy that the name runs.
  std::string WeightsOf(const std::string& name) const {
    std::string weights;
    std::ifstream(ResolveToRun(name, "", places()).value_or(LocalModel()).place) >> weights;
    return weights;
  }
  Status Remove(const std::string& name) const {
    const std::vector<LocalModel> models = List();
    KV_ASSIGN_OR_RETURN(const auto named, Resolve(name, models, Naming::kAllParts));
    for (const LocalModel* model : named) KV_RETURN_IF_ERROR(RemoveModel(*model));
    return named.empty() ? NotFound("{}", name) : OkStatus();
  }
  bool Exists(const std::string& name) const { return std::filesystem::exists(root_ + name); }

  const std::string root_ =
      fmt::format("{}/kept-{}/", std::filesystem::canonical(testing::TempDir()).string(), getpid());
};

TEST_F(CatalogTest, ListsEachModelOnceAndNoFileOfOthers) {
  EXPECT_TRUE(List().empty());
  WriteDownload("models/m-00001-of-00002.gguf", "https://example.com/1", "123");
  WriteDownload("models/m-00002-of-00002.gguf.part", "https://example.com/2", "4");
  WriteDownload("hub/models--a--b/blobs/1", "https://example.com/b-Q4_0.gguf", "12");
  Write("models/quantized/models--a--b/Q8_0-0123.gguf", "12345");
  Write("models/quantized/models--a--b/notes.txt", "1");
  Write("models/own.gguf", "1");
  Write("models/own.gguf.origin", "something else");
  Write("hub/models--a--b/blobs/2", "1");
  std::string listed;
  for (const LocalModel& model : List())
    listed += fmt::format("{} {} {}, ", model.name, model.bytes, model.is_finished);
  EXPECT_EQ(listed, "a/b:Q4_0 2 true, a/b:Q8_0 5 true, m-00001-of-00002.gguf 4 false, ");
}

TEST_F(CatalogTest, RemovingLeavesWhatAnotherProgramHasDownloaded) {
  const std::string repo = "hub/models--a--b/";
  WriteDownload(repo + "blobs/ours", "https://example.com/b-Q4_0.gguf", "12");
  Write(repo + "blobs/theirs", "1");
  for (const auto& [blob, digit] : {std::pair("ours", '1'), std::pair("theirs", '2')}) {
    const std::string commit(40, digit);
    const std::filesystem::path snapshot = fmt::format("{}{}snapshots/{}", root_, repo, commit);
    Write(repo + "refs/" + blob, commit);
    std::filesystem::create_directories(snapshot);
    std::filesystem::create_symlink(std::string("../../blobs/") + blob, snapshot / "file");
  }
  ASSERT_TRUE(RemoveModel(List().at(0)).ok());
  EXPECT_TRUE(List().empty());
  EXPECT_FALSE(Exists(repo + "snapshots/" + std::string(40, '1')) || Exists(repo + "refs/ours"));
  EXPECT_TRUE(Exists(repo + "snapshots/" + std::string(40, '2') + "/file") &&
              Exists(repo + "refs/theirs"));
}

TEST_F(CatalogTest, TheQuantizedPathFollowsTheWeightsOnly) {
  const auto path = [&] { return QuantizedCopy("models", root_ + "own/", "", "Q8_0").Path(); };
  Write("own/model.safetensors", "1");
  const std::string first = path();
  EXPECT_TRUE(Says(first, "models/quantized/own/Q8_0-"));
  Write("own/README.md", "1");
  EXPECT_EQ(path(), first);
  Write("own/model.safetensors", "12");
  EXPECT_NE(path(), first);
}

TEST_F(CatalogTest, TheStoredTypeComesFromTheConfigHoweverOddItIs) {
  const std::pair<const char*, const char*> cases[] = {
      {"{", "BF16"},
      {R"({"dtype": 7, "text_config": []})", "BF16"},
      {R"({"torch_dtype": "float32"})", "F32"},
      {R"({"dtype": "float16", "quantization_config": {"quant_method": "fp8"}})", "FP8"}};
  for (const auto& [config, type] : cases) {
    Write("config.json", config);
    EXPECT_EQ(StoredType(root_), type);
  }
  for (const char* type : {"FP8", "F16", "Q4_K_M"}) EXPECT_TRUE(CheckFolderType(root_, type).ok());
  EXPECT_FALSE(IsStoredType(root_, "Q4_K_M"));
  EXPECT_TRUE(Says(CheckFolderType(root_, "BF16"), "write FP8 after the colon for the original"));
}

TEST_F(CatalogTest, TheNewestCopyOfAnEarlierReleaseWinsAndNoneGoesUnasked) {
  WriteOldCopy("2", "a/final", 9);
  WriteOldCopy("1", "a/final", 8);
  WriteOldCopy("3", "a/final", 7);
  EXPECT_THAT(Names(), ElementsAre("final:Q8_0", "final:Q8_0:1", "final:Q8_0:2"));
  EXPECT_EQ(WeightsOf("final:q8_0") + WeightsOf("final:Q8_0:1"), "31");
  Train("a/final", "four");
  Train("a/final", "five!");
  EXPECT_THAT(Names(), ElementsAre("final:Q8_0", "final:Q8_0:1", "final:Q8_0:2", "final:Q8_0:3"));
  EXPECT_EQ(Remove("final:Q8_0:3"), OkStatus());
  std::filesystem::remove_all(root_ + "a");
  EXPECT_EQ(WeightsOf("final:Q8_0"), "five!");
  EXPECT_EQ(Remove("final:Q8_0"), OkStatus());  // Or the name would mean older weights.
  EXPECT_FALSE(Exists("models/quantized/final"));
}

TEST_F(CatalogTest, ACopyWithoutANoteIsASourceOfItsOwn) {
  WriteOldCopy("1", "", 9);
  WriteOldCopy("2", "", 8);
  EXPECT_EQ(WeightsOf("final:Q8_0"), "2");
  Train("a/final", "new");
  EXPECT_THAT(Names(), ElementsAre(root_ + "a/final:Q8_0", "final:Q8_0:2", "final:Q8_0:1"));
  EXPECT_TRUE(Says(Remove("final"), "a/final:Q8_0, final:Q8_0:2, final:Q8_0:1"));
  EXPECT_EQ(Remove("final:Q8_0:2"), OkStatus());
  EXPECT_EQ(Remove(root_ + "b/../a/final/"), OkStatus());
  EXPECT_THAT(Names(), ElementsAre("final:Q8_0"));
  EXPECT_EQ(WeightsOf("final:Q8_0"), "1");
}

TEST_F(CatalogTest, AHeldCopyGoesOnceItIsReleasedAndAFileOfTheUserStays) {
  const std::string first = Train("final", "1");
  std::ofstream(first + ".bak") << "mine";
  std::unique_ptr<Descriptor> held = QuantizedCopy::Hold(first);
  const std::string second = Train("final", "22");
  EXPECT_EQ(Names().size(), 2);
  EXPECT_TRUE(List().back().is_superseded);
  held.reset();
  RemoveDeadFiles(second);
  EXPECT_THAT(EntriesOf(root_ + "models/quantized/final"),
              testing::UnorderedElementsAre(first + ".bak", second, second + ".sources",
                                            second + ".checksum"));
}

TEST_F(CatalogTest, AServedCopyStaysIfItsSourceWasAwayForLongerThanASave) {
  for (const int seconds : {20, 40}) {
    const std::string folder = fmt::format("away{}", seconds), first = Train(folder, "1");
    SourceWatch watch({first, root_ + folder}, root_ + "models");
    const SourceWatch::Time removed_at{std::chrono::hours(1)};
    watch.Poll({});
    std::filesystem::remove_all(root_ + folder);
    watch.Poll(removed_at);
    watch.Poll(removed_at + std::chrono::seconds(seconds));
    Train(folder, "22");
    EXPECT_EQ(std::filesystem::exists(first), seconds == 40);
  }
}

TEST_F(CatalogTest, AWatchDoesNotWaitForALockedFolderAndKeepsItsCopyLater) {
  const std::string first = Train("final", "1");
  SourceWatch watch({first, root_ + "final"}, root_ + "models");
  const SourceWatch::Time removed_at{std::chrono::hours(1)};
  std::filesystem::remove_all(root_ + "final");
  watch.Poll(removed_at);
  {
    const auto lock = QuantizedCopy::Lock(root_ + "models/quantized/final", /*waits=*/false);
    ASSERT_NE(lock, nullptr);
    watch.Poll(removed_at + std::chrono::minutes(1));
  }
  Write("final/model.safetensors", "22");
  watch.Poll(removed_at + std::chrono::minutes(2));
  Train("final", "22");
  EXPECT_TRUE(std::filesystem::exists(first));
}

TEST_F(CatalogTest, AFailedConversionLeavesThePreviousCopy) {
  const std::string first = Train("final", "1");
  Write("final/model.safetensors", "22");
  const QuantizedCopy copy(root_ + "models", root_ + "final", "", "Q8_0");
  EXPECT_FALSE(
      copy.Get([](const auto&, const auto&) { return Internal("the disk is full"); }).ok());
  RemoveDeadFiles(first);
  EXPECT_EQ(EntriesOf(root_ + "models/quantized/final").size(), 3);
  EXPECT_TRUE(List().at(0).is_outdated);
  std::filesystem::remove(root_ + "final/model.safetensors");
  EXPECT_EQ(WeightsOf(root_ + "final:Q8_0"), "1");
}

TEST_F(CatalogTest, OnlyTheBytesOfACopyDecideWhetherItIsIntact) {
  const std::string copy = Train("final", "1");
  std::filesystem::permissions(copy, std::filesystem::perms::owner_all);
  EXPECT_TRUE(QuantizedCopy::IsIntact(copy));
  std::ofstream(copy, std::ios::app) << "2";
  EXPECT_FALSE(QuantizedCopy::IsIntact(copy));
  std::filesystem::resize_file(copy, 1);
  EXPECT_TRUE(QuantizedCopy::IsIntact(copy));
}

TEST_F(CatalogTest, RemovingOneSourceOfAnOldCopyDoesNotMakeItTheNewestOfAnother) {
  WriteOldCopy("1", "a/final", 9);
  WriteOldCopy("2", "a/final", 8);
  std::ofstream(root_ + "models/quantized/final/Q8_0-1.gguf.sources", std::ios::app)
      << fmt::format("{0:0>16} {0:0>16} {0:0>16} {1}b/final\n", 7, root_);
  EXPECT_EQ(WeightsOf(root_ + "a/final:Q8_0"), "2");
  EXPECT_EQ(Remove(root_ + "b/final"), OkStatus());
  EXPECT_EQ(WeightsOf(root_ + "a/final:Q8_0"), "2");
}

TEST_F(CatalogTest, LinksAndBackupsAreNotDeadButUnfinishedWritesAre) {
  const std::string first = Train("final", "1"), home = "models/quantized/final/";
  std::ofstream(first + ".old.gguf") << "mine";
  std::filesystem::create_symlink(root_ + "unmounted/file", root_ + home + "Q4_0-1.gguf");
  for (const char* file : {"Q4_0-1.gguf.sources", "R8-3.gguf.0a.part"}) Write(home + file, "x");
  Train("final", "22");
  EXPECT_FALSE(std::filesystem::exists(first) || Exists(home + "R8-3.gguf.0a.part"));
  EXPECT_TRUE(std::filesystem::exists(first + ".old.gguf"));
  EXPECT_TRUE(std::filesystem::is_symlink(root_ + home + "Q4_0-1.gguf"));
  EXPECT_TRUE(Exists(home + "Q4_0-1.gguf.sources"));
}

TEST_F(CatalogTest, ANameWithATypeNeverRemovesAnotherRevision) {
  Write("models/quantized/models--a--b/Q8_0-1.gguf", "1");
  Write("models/quantized/models--a--b/Q8_0-1.gguf.revisions", "v2\n");
  EXPECT_FALSE(Remove("a/b:Q8_0").ok());
  EXPECT_THAT(Names(), ElementsAre("a/b@v2:Q8_0"));
  EXPECT_EQ(Remove("a/b"), OkStatus());
  EXPECT_TRUE(List().empty());
}

TEST_F(CatalogTest, ARepositorysFileAndACopyOfTheSameTypeAreRemovedOneByOne) {
  const std::string repo = "hub/models--a--b/", commit(40, '1');
  for (const bool is_of_main : {true, false}) {
    const std::string other = is_of_main ? "a/b@7:Q8_0" : "a/b@" + commit + ":Q8_0";
    for (const std::string& name : {std::string("a/b:Q8_0"), other}) {
      std::filesystem::remove_all(root_);
      WriteDownload(repo + "blobs/1", "https://example.com/b-Q8_0.gguf", "file");
      const std::filesystem::path snapshot = fmt::format("{}{}snapshots/{}", root_, repo, commit);
      std::filesystem::create_directories(snapshot);
      std::filesystem::create_symlink("../../blobs/1", snapshot / "b-Q8_0.gguf");
      Write(repo + (is_of_main ? "refs/main" : "refs/v2"), commit);
      Write("models/quantized/models--a--b/Q8_0-7.gguf", "copy");
      Write("models/quantized/models--a--b/Q8_0-7.gguf.revisions", "main\n");
      Write("models/quantized/models--a--b/Q8_0-7.gguf.sources",
            fmt::format("{0:0>16} {0:0>16} {1}gone\n", 7, root_));
      EXPECT_THAT(Names(), ElementsAre("a/b:Q8_0", other));
      const bool names_copy = (name == other) == is_of_main;
      EXPECT_EQ(WeightsOf(name), names_copy ? "copy" : "");  // The hub's cache finds the file.
      EXPECT_EQ(Remove(name), OkStatus());
      EXPECT_EQ(Exists(repo + "blobs/1"), names_copy);
      EXPECT_NE(Exists("models/quantized/models--a--b/Q8_0-7.gguf"), names_copy);
    }
  }
}

TEST_F(CatalogTest, ACopyOfEarlierWeightsKeepsItsMarkWhenTheSourceGoes) {
  Train("final", "1", "Q4_0");
  Train("final", "22", "Q8_0");
  Train("final", "22", "R8");
  std::filesystem::remove_all(root_ + "final");
  ASSERT_EQ(List().size(), 3);
  for (const LocalModel& model : List()) EXPECT_EQ(model.is_outdated, model.type == "Q4_0");
}

TEST_F(CatalogTest, ASupersededCopyRunsUnderItsPathWhileThatHasNewWeights) {
  WriteOldCopy("1", "a/final", 9);
  Train("a/final", "22");
  EXPECT_EQ(WeightsOf(root_ + "a/final:Q8_0:1"), "1");
}

TEST_F(CatalogTest, ANameThatRunsOllamasModelRemovesNoCopy) {
  Train("final", "1");
  Write("ollama/manifests/registry.ollama.ai/library/final/latest", "{}");
  const auto models = ScanCatalog({root_ + "models", root_ + "hub", {root_ + "ollama"}});
  EXPECT_FALSE(Resolve("final", models, Naming::kAllParts).ok());
  EXPECT_EQ(Resolve("final:Q8_0", models, Naming::kAllParts).value().size(), 1);
  EXPECT_EQ(Resolve(root_ + "final", models, Naming::kAllParts).value().size(), 1);
}

TEST_F(CatalogTest, APathDoesNotRemoveThoseThatContinueItAfterAColon) {
  Train("runs/12:30/final", "1");
  EXPECT_FALSE(Remove(root_ + "runs/12").ok());
  EXPECT_EQ(Remove(root_ + "runs/12:30/final"), OkStatus());
}

TEST_F(CatalogTest, OllamaTakesNoNameFromACopyOrAFile) {
  Train("a/final", "1");
  Train("b/final", "22");
  Write("models/llama:7b.gguf", "3");
  for (const std::string name : {"final/q8_0", "llama/7b"})
    Write("ollama/manifests/registry.ollama.ai/library/" + name, "{}");
  const CatalogPlaces all = {root_ + "models", root_ + "hub", {root_ + "ollama"}};
  const auto input_of = [&all](const std::string& name) {
    return ResolveToRun(name, "", all).value_or(LocalModel()).input;
  };
  EXPECT_EQ(input_of("final:Q8_0"), root_ + "a/final");
  EXPECT_EQ(input_of("llama:7b"), root_ + "models/llama:7b.gguf");
  EXPECT_EQ(ScanCatalog(all).at(2).name, "registry.ollama.ai/library/final:q8_0");
}

TEST_F(CatalogTest, AnOriginalMeansTheSnapshotOfMain) {
  const std::string repo = "hub/models--a--b/", old(40, '1'), head(40, '2');
  WriteDownload(repo + "blobs/1", "https://example.com/model.safetensors", "1");
  Write(repo + "snapshots/" + old + "/config.json", R"({"dtype": "float16"})");
  Write(repo + "snapshots/" + head + "/config.json", "{}");
  Write(repo + "refs/main", head);
  EXPECT_THAT(Names(), ElementsAre("a/b:BF16"));
  EXPECT_EQ(List().at(0).argument, root_ + repo + "snapshots/" + head);
}

TEST_F(CatalogTest, ACopyIsNotedUnderTheFileThatWasRead) {
  Write("far/below/other", "");
  Write("far/m.gguf", "1");
  Write("m.gguf", "22");
  std::filesystem::create_directory_symlink(root_ + "far/below", root_ + "link");
  const QuantizedCopy copy(root_ + "models", root_ + "link/../m.gguf", "", "R8");
  const StatusOr<std::string> path = copy.Get([](const std::string& file, const auto&) {
    std::ofstream(file) << "1";
    return OkStatus();
  });
  EXPECT_EQ(QuantizedCopy::FolderOf(path.value_or("")), root_ + "far/m.gguf");
}

}  // namespace
}  // namespace kvasir
