#include "hub/repo_name.h"

#include <gtest/gtest.h>

#include <string>
#include <utility>

#include "hub/repo_files.h"

namespace kvasir {
namespace {

TEST(RepoName, HasARepositoryARevisionAndAType) {
  const std::pair<const char*, const char*> cases[] = {
      {"Qwen/Qwen3-0.6B", "Qwen/Qwen3-0.6B main "},
      {"a/b:q4_k_m", "a/b main Q4_K_M"},
      {"hf://a/b@v1.0:UD-IQ2_M", "a/b v1.0 UD-IQ2_M"},
      {"a/b@refs%2Fpr%2F1", "a/b refs/pr/1 "},
      {"hf:a/b.gguf", "a/b.gguf main "}};
  for (const auto& [text, parts] : cases) {
    const RepoName name = ParseRepoName(text).value_or(RepoName());
    EXPECT_EQ(fmt::format("{} {} {}", name.repo, name.revision, name.type), parts);
  }
}

TEST(RepoName, FilesPathsAndOddTextAreNoNames) {
  for (const char* text :
       {"",       "a",        "a/",    "/b",      "a/b/c", "./b",        "../b",
        "a/..",   "a/b.GGUF", "a/b:",  "a/b:x:y", "a/b@",  "a/b@..",     "a/b@%2E%2E",
        "a--x/b", "-a/b",     "a b/c", "a/b?x",   "hf:",   "https://a/b"}) {
    EXPECT_FALSE(ParseRepoName(text).has_value()) << text;
  }
  EXPECT_FALSE(ParseRepoName("a/" + std::string(97, 'b')).has_value());
}

TEST(RepoName, APathFromAHubCannotLeaveItsFolder) {
  EXPECT_TRUE(IsPlainRepoPath("Q8_0/model v2.gguf"));
  for (const char* path :
       {"", "/a", "a/", "a//b", "../a", "a/../b", ".git/a", "a\\b", "a%2e", "a\nb"}) {
    EXPECT_FALSE(IsPlainRepoPath(path)) << path;
  }
}

TEST(RepoName, TheTypeOfAFileIsTheLastWordThatBeginsLikeOne) {
  const std::pair<const char*, const char*> cases[] = {
      {"Qwen3-8B-Q4_K_M.gguf", "Q4_K_M"},
      {"dir/m-UD-Q4_K_XL-00001-of-00002.gguf", "UD-Q4_K_XL"},
      {"m.iq2_xxs.gguf", "IQ2_XXS"},
      {"gpt-oss-20b-mxfp4.gguf", "MXFP4"},
      {"m-FP8-bf16.gguf", "BF16"},
      {"model.gguf", "MODEL"},
      {"", ""}};
  for (const auto& [path, type] : cases) EXPECT_EQ(TypeInFileName(path), type);
}

TEST(RepoName, ACacheFolderGivesItsNameBack) {
  EXPECT_EQ(CacheFolderOfRepo("a-1/b-2"), "models--a-1--b-2");
  EXPECT_EQ(RepoOfCacheFolder("models--a-1--b-2"), "a-1/b-2");
  EXPECT_EQ(RepoOfCacheFolder("datasets--a--b"), "");
}

}  // namespace
}  // namespace kvasir
