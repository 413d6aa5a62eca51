#include "io/home_path.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

TEST(HomePath, AFolderThatNoShellHasReadIsRefusedWithItsCause) {
  const auto problem = [](const char* folder) {
    return std::string(MessageOf(CheckFolderIsExpanded(folder)));
  };
  for (const char* folder : {"\"/data/kv\"", "'/data/kv',5G", "“/data/kv”", "\"off\"", "`pwd`/kv"})
    EXPECT_THAT(problem(folder), ::testing::HasSubstr("quote")) << folder;
  for (const char* folder : {"$HOME/kv", "${HOME}/kv", "$(pwd)/kv", "%USERPROFILE%/kv"})
    EXPECT_THAT(problem(folder), ::testing::HasSubstr("variable")) << folder;
  for (const char* folder : {"./$HOME/kv", "/data/it's", "~/kv", "off", ""})
    EXPECT_EQ(problem(folder), "") << folder;
}

}  // namespace
}  // namespace kvasir
