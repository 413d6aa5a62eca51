#include "base/json.h"

#include <gtest/gtest.h>

#include <nlohmann/json.hpp>
#include <string>

namespace kvasir {
namespace {

TEST(JsonString, EqualsTheLibrarysTextForEveryByte) {
  for (int byte = 0; byte < 256; ++byte) {
    const std::string text = "a" + std::string(1, static_cast<char>(byte)) + "b";
    EXPECT_EQ(JsonString(text), DumpJson(Json(text))) << byte;
  }
  EXPECT_EQ(JsonString(""), "\"\"");
}

}  // namespace
}  // namespace kvasir
