#include "hub/kept_models.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <string>

#include "hub/quantized_copy.h"
#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

class KeptModelsTest : public testing::Test {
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

  std::vector<KeptModel> List() const { return ListKeptModels(root_ + "models", root_ + "hub"); }
  bool Exists(const std::string& name) const { return std::filesystem::exists(root_ + name); }

  const std::string root_ = fmt::format("{}/kept-{}/", testing::TempDir(), getpid());
};

TEST_F(KeptModelsTest, ListsEachModelOnceAndNoFileOfOthers) {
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
  for (const KeptModel& model : List())
    listed += fmt::format("{} {} {}, ", model.name, model.bytes, model.finished);
  EXPECT_EQ(listed, "a/b:Q4_0 2 true, a/b:Q8_0 5 true, m-00001-of-00002.gguf 4 false, ");
}

TEST_F(KeptModelsTest, RemovingLeavesWhatAnotherProgramHasDownloaded) {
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
  ASSERT_TRUE(RemoveKeptModel(List().at(0)).ok());
  EXPECT_TRUE(List().empty());
  EXPECT_FALSE(Exists(repo + "snapshots/" + std::string(40, '1')) || Exists(repo + "refs/ours"));
  EXPECT_TRUE(Exists(repo + "snapshots/" + std::string(40, '2') + "/file") &&
              Exists(repo + "refs/theirs"));
}

TEST_F(KeptModelsTest, TheQuantizedPathFollowsTheWeightsOnly) {
  const auto path = [&] { return QuantizedCopy("models", root_ + "own/", "", "Q8_0").Path(); };
  Write("own/model.safetensors", "1");
  const std::string first = path();
  EXPECT_TRUE(Says(first, "models/quantized/own/Q8_0-"));
  Write("own/README.md", "1");
  EXPECT_EQ(path(), first);
  Write("own/model.safetensors", "12");
  EXPECT_NE(path(), first);
}

TEST_F(KeptModelsTest, TheStoredTypeComesFromTheConfigHoweverOddItIs) {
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

}  // namespace
}  // namespace kvasir
