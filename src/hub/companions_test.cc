#include "hub/companions.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace kvasir {
namespace {

// The first name is the model's. Files in the folder MTP are small. "?" marks an uncertain choice.
std::string CompanionAmong(Companion kind, const std::vector<std::string>& names) {
  std::map<std::string, uint64_t> files;
  for (const std::string& name : names) files[name + ".gguf"] = name.starts_with("MTP/") ? 1 : 9;
  const FoundCompanion found = ChooseCompanion(kind, names.front() + ".gguf", files);
  return found.path.substr(0, found.path.rfind('.')) + (found.is_certain ? "" : "?");
}

TEST(Companions, AnEncoderIsCertainOnlyIfItsNameOrALoneModelShowsIt) {
  const auto encoder = [](const std::vector<std::string>& names) {
    return CompanionAmong(Companion::kEncoder, names);
  };
  EXPECT_EQ(encoder({"a-Q4_0", "a-UD-Q8_K_XL", "mmproj-F32", "mmproj-F16"}), "mmproj-F16");
  EXPECT_EQ(encoder({"a-4b-it-q4_0", "mmproj-model-f16-4B"}), "mmproj-model-f16-4B");
  EXPECT_EQ(encoder({"A.i1-Q4_0", "b", "mmproj-b-F16", "a.mmproj-Q8_0"}), "a.mmproj-Q8_0");
  EXPECT_EQ(encoder({"a-00001-of-00002", "a-00002-of-00002", "b", "mmproj-a"}), "mmproj-a");
  EXPECT_EQ(encoder({"a-Q4_0", "b-Q4_0", "mmproj-F16"}), "mmproj-F16?");
  EXPECT_EQ(encoder({"a-Q4_0", "mmproj-b-F16"}), "mmproj-b-F16?");
  EXPECT_EQ(encoder({"a-tuned", "a", "mmproj-a"}), "mmproj-a?");
}

TEST(Companions, AWholeModelWithItsMtpLayerIsNoHead) {
  const auto head = [](const std::vector<std::string>& names) {
    return CompanionAmong(Companion::kHead, names);
  };
  EXPECT_EQ(head({"a-Q4_0", "mtp-a-BF16", "mtp-a-Q8_0"}), "mtp-a-Q8_0");
  EXPECT_EQ(head({"a-Q4_0", "MTP/a-MTP-Q8_0"}), "MTP/a-MTP-Q8_0");
  EXPECT_EQ(head({"a-Q4_0", "a-MTP-Q4_0"}), "?");
}

}  // namespace
}  // namespace kvasir
