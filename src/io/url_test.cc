#include "io/url.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

using ::testing::HasSubstr;

std::string Parsed(std::string_view text) {
  const StatusOr<Url> url = ParseHttpUrl(text);
  if (!url.ok()) return "error: " + std::string(MessageOf(url.status()));
  return fmt::format("{} {} {} {}{}", url->text, url->server().host, url->server().port, url->path,
                     url->tls ? " TLS" : "");
}

TEST(ParseHttpUrl, ReadsAddressesWithAndWithoutScheme) {
  EXPECT_EQ(Parsed("HTTPS://example.org:8443/a/b.gguf?x=1#part"),
            "https://example.org:8443/a/b.gguf?x=1 example.org 8443 /a/b.gguf TLS");
  EXPECT_EQ(ParseHttpUrl("http://h/a?secret")->WithoutQuery(), "http://h/a");
  EXPECT_EQ(Parsed("http://h"), "http://h/ h 80 /");
  EXPECT_EQ(Parsed("https://h:80/x"), "https://h:80/x h 80 /x TLS");
  EXPECT_EQ(Parsed("localhost:1/v1/"), "http://localhost:1/v1/ localhost 1 /v1/");
  EXPECT_EQ(Parsed("[::1]"), "http://[::1]/ ::1 80 /");
  EXPECT_EQ(Parsed("http://h/a b"), "http://h/a%20b h 80 /a%20b");
}

TEST(ParseHttpUrl, RefusesWhatCannotBeAskedFor) {
  for (const char* text :
       {"", "ftp://h/x", "http://", "http:///x", "http://u:p@h/x", "http://h:0/", "http://h:65536/",
        "http://h:8a/", "http://[::1/x", "http://[g]/", "http://h_!/x", "http://a b/x",
        "http://h/x\ny", "http://h\r\nHost: x/"}) {
    EXPECT_THAT(Parsed(text), HasSubstr("error: ")) << text;
  }
}

TEST(ParseHttpUrl, ExpandsHuggingFaceNames) {
  const std::string want = "https://huggingface.co/o/r/resolve/main/d/f.gguf";
  EXPECT_EQ(ParseHttpUrl("hf:o/r/d/f.gguf")->text, want);
  EXPECT_EQ(ParseHttpUrl("hf://o/r/d/f.gguf")->text, want);
  EXPECT_EQ(ParseHttpUrl("hf:o/r@v1/f.gguf")->text, "https://huggingface.co/o/r/resolve/v1/f.gguf");
  EXPECT_EQ(ParseHttpUrl("hf:o/r@refs/pr/1/d/f.gguf")->text,
            "https://huggingface.co/o/r/resolve/refs%2Fpr%2F1/d/f.gguf");
  for (const char* bad : {"hf:", "hf:o", "hf:o/r", "hf:o/r/", "hf:/r/f", "hf:o//f", "hf:o/r@/f",
                          "hf:o/@v/f", "hf:o/r/f?x"}) {
    EXPECT_FALSE(ParseHttpUrl(bad).ok()) << bad;
  }
  EXPECT_TRUE(LooksLikeUrl("hf:o/r/f") && LooksLikeUrl("HTTP://x") && LooksLikeUrl("ftp://x"));
  EXPECT_FALSE(LooksLikeUrl("models/http.gguf") || LooksLikeUrl("./hf:x"));
}

TEST(ParseHttpUrl, DoesNotShowAPassword) {
  for (const char* text : {"http://u:secret@h/x", "u:secret@h:1", "https://u:secret@h:x/",
                           "ftp://h/?t=secret", "http://h:0/?a@secret", "hf://u:secret@a"}) {
    EXPECT_THAT(Parsed(text), ::testing::Not(HasSubstr("secret")));
  }
}

TEST(ParseServiceUrl, RefusesAMisplacedPasswordWithoutShowingIt) {
  for (const char* text :
       {"x://u:secret", "x://h:1?password=secret", "x://u:secret@a,x://u:secret@b"}) {
    const Status status = ParseServiceUrl(text, 1).status();
    EXPECT_FALSE(status.ok()) << text;
    EXPECT_THAT(std::string(MessageOf(status)), ::testing::Not(HasSubstr("secret")));
  }
}

TEST(ParseServerAddress, ReadsIpv6AsRedisWritesIt) {
  EXPECT_EQ(ParseServerAddress("::1:7000", 1), (ServerAddress{"::1", 7000}));
  EXPECT_EQ(ParseServerAddress("[::1]", 5)->Text(), "[::1]:5");
  for (const char* bad : {"::1", "a:1:2", "a b", "[::1]x", "[]", ":1", "a:"}) {
    EXPECT_FALSE(ParseServerAddress(bad, 1).has_value()) << bad;
  }
}

}  // namespace
}  // namespace kvasir
