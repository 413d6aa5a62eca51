#include "server/parent/model_catalog.h"

#include <gtest/gtest.h>

#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string>

#include "hub/adapted_folder.h"
#include "hub/file_names.h"

namespace kvasir {
namespace {

// A folder with two shards. As an adapter it counts as whole, so that only the dates decide.
class NewVersionTest : public ::testing::Test {
 protected:
  void SetUp() override {
    ASSERT_NE(::mkdtemp(folder_.data()), nullptr);
    std::ofstream(folder_ + "/" + kAdapterConfigFile) << "{}";
    WriteShard(1);
    WriteShard(2);
    version_ = catalog_.Update().models.at(0).version;
    // A later write must get a later date, also where the dates of files are coarse.
    const std::string clock = folder_ + "/clock";
    std::ofstream(clock) << "1";
    for (const std::string first = VersionOfFile(clock); VersionOfFile(clock) == first;)
      std::ofstream(clock) << "1";
  }
  void TearDown() override { std::filesystem::remove_all(folder_); }

  void WriteShard(int number) {
    const std::string path = fmt::format("{}/model-{:05}-of-00002.safetensors", folder_, number);
    std::ofstream(path, std::ios::app) << "weights";
    written_ = std::chrono::file_clock::to_sys(std::filesystem::last_write_time(path));
  }

  // Whether a search at this time after the last write gives the model another version.
  bool IsReplacedAfter(int seconds, const std::set<std::string>& loaded = {"m"}) {
    const auto changes = catalog_.Update(loaded, written_ + std::chrono::seconds(seconds));
    if (changes.models.empty()) return false;
    return std::exchange(version_, changes.models[0].version) != changes.models[0].version;
  }

  std::string folder_ = ::testing::TempDir() + "kvasir-versions-XXXXXX";
  ModelCatalog catalog_{{.common = {},
                         .search =
                             [this] {
                               LocalModel model;
                               model.name = "m";
                               model.argument = model.input = model.files.path = folder_;
                               return std::vector{model};
                             },
                         .configure = [](const LocalModel&) { return ServerConfig(); }}};
  std::string version_;
  ModelCatalog::Date written_;
};

TEST_F(NewVersionTest, ALoadedModelWaitsUntilItsFilesHaveStoppedChanging) {
  EXPECT_FALSE(IsReplacedAfter(60));
  WriteShard(1);
  WriteShard(2);
  EXPECT_FALSE(IsReplacedAfter(1));
  EXPECT_TRUE(IsReplacedAfter(3));
  EXPECT_FALSE(IsReplacedAfter(60));
}

TEST_F(NewVersionTest, OldShardsBesideNewOnesWaitLonger) {
  WriteShard(1);
  EXPECT_FALSE(IsReplacedAfter(20));
  EXPECT_TRUE(IsReplacedAfter(40));
}

TEST_F(NewVersionTest, FilesThatDoNotOpenReplaceOnlyASleepingModel) {
  std::filesystem::remove(folder_ + "/" + kAdapterConfigFile);
  WriteShard(1);
  EXPECT_FALSE(IsReplacedAfter(3600));
  EXPECT_TRUE(IsReplacedAfter(0, /*loaded=*/{}));
}

TEST_F(NewVersionTest, ANewModeOrALogOfTheTrainerReplacesNothing) {
  std::ofstream(folder_ + "/trainer_state.json") << "{}";
  std::filesystem::permissions(folder_ + "/model-00001-of-00002.safetensors",
                               std::filesystem::perms::owner_all);
  EXPECT_FALSE(IsReplacedAfter(3600));
}

}  // namespace
}  // namespace kvasir
