// Downloads themselves are tested against hostile servers in tests/e2e/pull_test.py.
#include "io/download_name.h"

#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

TEST(SafeFileName, IsHarmless) {
  EXPECT_EQ(SafeFileName("model-Q4_0.gguf"), "model-Q4_0.gguf");
  EXPECT_EQ(SafeFileName("M.GGUF"), "M.GGUF");
  EXPECT_EQ(SafeFileName("model"), "model.gguf");
  EXPECT_EQ(SafeFileName("../../etc/passwd"), "passwd.gguf");
  EXPECT_EQ(SafeFileName("C:\\x\\..\\y"), "y.gguf");
  EXPECT_EQ(SafeFileName(".."), "");
  EXPECT_EQ(SafeFileName(".-. hidden"), "hidden.gguf");
  EXPECT_EQ(SafeFileName("a b\n\x01\xc3\xa4;$(x)"), "a_b_______x_.gguf");
  EXPECT_EQ(SafeFileName(".gguf"), "gguf.gguf");
  EXPECT_EQ(SafeFileName(std::string(5000, '.') + std::string(5000, 'x') + ".gguf"),
            "_" + std::string(194, 'x') + ".gguf");
}

TEST(DispositionFileName, PrefersTheEncodedForm) {
  EXPECT_EQ(DispositionFileName("attachment; filename=\"a \\\"b\\\".gguf\"; size=3"),
            "a \"b\".gguf");
  EXPECT_EQ(DispositionFileName("attachment; filename=a.gguf ; x=y"), "a.gguf");
  EXPECT_EQ(DispositionFileName("attachment; filename=x; filename*=UTF-8''b%20c.gguf"), "b c.gguf");
  EXPECT_EQ(DispositionFileName("attachment;FileName*=utf-8'en'z"), "z");
  for (const char* none : {"", "attachment", "attachment; filename", "inline; ; x"}) {
    EXPECT_EQ(DispositionFileName(none), "") << none;
  }
  EXPECT_EQ(DispositionFileName("a; filename=\"unended"), "unended");
}

}  // namespace
}  // namespace kvasir
