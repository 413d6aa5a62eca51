// What needs no server. tests/bucket/store_test.py has the rest. No address here is contacted.
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/eventually_for_test.h"
#include "base/json.h"
#include "base/strings.h"
#include "bucket/aws_settings.h"
#include "bucket/credentials.h"
#include "bucket/pack.h"
#include "bucket/s3_documents.h"
#include "io/home_path.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;

class AwsSettings : public ::testing::Test {
 protected:
  AwsSettings() {
    std::vector<std::string> names;
    for (char** each = environ; *each != nullptr; ++each) {
      const std::string entry = *each;
      if (entry.starts_with("AWS_")) names.push_back(entry.substr(0, entry.find('=')));
    }
    for (const std::string& name : names) ::unsetenv(name.c_str());
    std::filesystem::create_directories(home_ + "/.aws");
    Set("HOME", home_);
    Set("AWS_EC2_METADATA_DISABLED", "true");
  }
  ~AwsSettings() override { std::filesystem::remove_all(home_); }

  static void Set(const char* name, const std::string& value) { ::setenv(name, value.c_str(), 1); }
  void Write(const std::string& file, const std::string& text) const {
    std::ofstream(home_ + "/.aws/" + file) << text;
  }
  static std::string WhyNoSource() {
    return std::string(MessageOf(FindCredentialSource().status()));
  }

  const std::string home_ = ::testing::TempDir() + "kvasir-aws-" + std::to_string(::getpid());
};

TEST_F(AwsSettings, TheEndpointFollowsFromTheRegionUnlessOneIsGiven) {
  EXPECT_EQ(ResolveBucket("s3://kv")->http_url, "https://kv.s3.us-east-1.amazonaws.com");
  Write("config", "[default]\nregion = eu-west-1\n[profile other]\nregion = us-west-2\n");
  EXPECT_EQ(ResolveBucket("s3://kv/a")->http_url, "https://kv.s3.eu-west-1.amazonaws.com");
  EXPECT_EQ(ResolveBucket("s3://k.v/a")->http_url, "https://s3.eu-west-1.amazonaws.com/k.v");
  Set("AWS_REGION", "cn-north-1");
  EXPECT_EQ(ResolveBucket("s3://kv")->http_url, "https://kv.s3.cn-north-1.amazonaws.com.cn");
  Set("AWS_ENDPOINT_URL", "http://127.0.0.1:1/");
  EXPECT_EQ(ResolveBucket("s3://kv")->http_url, "http://127.0.0.1:1/kv");
  Set("AWS_ENDPOINT_URL_S3", "127.0.0.1:2");
  EXPECT_FALSE(ResolveBucket("s3://kv").ok());
}

TEST_F(AwsSettings, AUrlHasOneSpelling) {
  EXPECT_EQ(ResolveBucket("s3://kv/")->prefix, "");
  EXPECT_EQ(ResolveBucket("s3://kv/a/b/")->prefix, "a/b/");
  EXPECT_EQ(ResolveBucket("s3://kv/a/b/")->url, "s3://kv/a/b");
  for (const char* url : {"s3://", "s3:///a", "s3://kv/a//b", "s3://kv/../b", "s3://kv/a?b=c"}) {
    EXPECT_FALSE(ResolveBucket(url).ok()) << url;
  }
}

TEST_F(AwsSettings, VariablesComeBeforeTheProfileAndThatBeforeTheContainer) {
  using Kind = CredentialSource::Kind;
  EXPECT_EQ(FindCredentialSource()->kind, Kind::kNone);
  Set("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1/credentials");
  EXPECT_EQ(FindCredentialSource()->kind, Kind::kContainer);
  Write("config", "[default]\n# role_arn = none\ncredential_process = tool --a=b\n");
  EXPECT_EQ(FindCredentialSource()->target, "tool --a=b");
  Write("credentials", "[default]\r\naws_access_key_id=file\r\naws_secret_access_key = s=\r\n");
  EXPECT_EQ(FindCredentialSource()->keys.secret, "s=");
  Set("AWS_ACCESS_KEY_ID", "variable");
  EXPECT_THAT(WhyNoSource(), HasSubstr("both"));
  Set("AWS_SECRET_ACCESS_KEY", "dummy");
  EXPECT_EQ(FindCredentialSource()->keys.key_id, "variable");
}

TEST_F(AwsSettings, ASourceThatCannotBeUsedIsNotTakenForNone) {
  Write("config", "[default]\nsso_session = dummy\n");
  EXPECT_THAT(WhyNoSource(), HasSubstr("sso_session"));
  Set("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.2:1/credentials");
  EXPECT_THAT(WhyNoSource(), HasSubstr("must use https"));
  Set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "@127.0.0.1/credentials");
  EXPECT_THAT(WhyNoSource(), HasSubstr("must begin with a slash"));
  Set("AWS_WEB_IDENTITY_TOKEN_FILE", home_ + "/token");
  EXPECT_THAT(WhyNoSource(), HasSubstr("credential_process"));
  Write("config", "[default]\nrole_arn = dummy\n");
  EXPECT_THAT(WhyNoSource(), HasSubstr("role_arn"));
  Set("AWS_PROFILE", "misspelt");
  EXPECT_THAT(WhyNoSource(), HasSubstr("misspelt"));
}

TEST_F(AwsSettings, AChosenProcessMayUseThePodsWebIdentity) {
  Set("AWS_WEB_IDENTITY_TOKEN_FILE", home_ + "/token");
  Write("config", "[default]\ncredential_process = one\n[profile kv]\ncredential_process = two\n");
  EXPECT_THAT(WhyNoSource(), HasSubstr("AWS_WEB_IDENTITY_TOKEN_FILE"));
  Set("AWS_PROFILE", "kv");
  EXPECT_EQ(FindCredentialSource()->target, "two");
}

TEST_F(AwsSettings, ASettingThatCannotBeFollowedIsNamed) {
  const auto why_not = [](const char* url) {
    return std::string(MessageOf(ResolveBucket(url).status()));
  };
  EXPECT_THAT(why_not("s3://kv--use1-az4--x-s3"), HasSubstr("directory bucket"));
  for (const auto& [settings, says] : std::vector<std::pair<std::string, std::string>>{
           {"s3 =\n  signature_version = s3", "signature_version"},
           {"s3 =\n  addressing_style = sideways", "addressing_style"},
           {"s3 =\n  payload_signing_enabled = true", "payload_signing_enabled"},
           {"services = missing", "services = missing"},
           {"region = a\nregion = b", "line 3 of"}}) {
    Write("config", "[default]\n" + settings);
    EXPECT_THAT(why_not("s3://kv"), HasSubstr(says));
  }
  Set("AWS_CONFIG_FILE", "$HOME/config");
  EXPECT_THAT(why_not("s3://kv"), HasSubstr("has a variable"));
}

// tools/make_aws_settings_golden.py writes the cases.
TEST_F(AwsSettings, EndpointRegionAndKeyAreThoseOfBotocore) {
  std::ifstream cases(
      FirstVariable({"KVASIR_TEST_AWS_CASES"}, KVASIR_GOLDEN_DIR "/aws-settings.jsonl"));
  size_t count = 0;
  for (std::string line; std::getline(cases, line); ++count) {
    SCOPED_TRACE(line);
    const Json known = ReadJson(line);
    for (const auto& file : known["files"].items()) Write("../" + file.key(), file.value());
    for (const auto& each : known["variables"].items()) Set(each.key().c_str(), each.value());
    const StatusOr<BucketAddress> address = ResolveBucket("s3://" + TextMember(known, "bucket"));
    const StatusOr<CredentialSource> source = FindCredentialSource();
    for (const auto& each : known["variables"].items()) ::unsetenv(each.key().c_str());
    const Status status = address.ok() ? source.status() : address.status();
    EXPECT_EQ(status.ok(), !known.contains("refusal")) << status;
    EXPECT_THAT(LowerCase(MessageOf(status)), HasSubstr(TextMember(known, "refusal")));
    if (!status.ok()) continue;
    EXPECT_EQ(address->http_url, TextMember(known, "url"));
    EXPECT_EQ(address->region, TextMember(known, "region"));
    const AwsCredentials& keys = source->keys;
    EXPECT_EQ(source->target + keys.key_id + (keys.token.empty() ? "" : " " + keys.token),
              TextMember(known, "source"));
  }
  EXPECT_GE(count, 300u);
}

TEST_F(AwsSettings, CredentialsAreRefreshedBeforeTheyExpireAndKeptWhileThatFails) {
  constexpr TimeUs kMinuteUs = 60'000'000;
  RefreshedCredentials credentials({"old", "dummy", "", 60 * kMinuteUs}, /*now=*/0);
  const auto has_problem_at = [&credentials](TimeUs now) {
    credentials.Tend(now);
    return !credentials.problem().empty();
  };
  ASSERT_TRUE(Eventually([&] { return has_problem_at(55 * kMinuteUs); }));
  EXPECT_EQ(credentials.current().key_id, "old");
  Write("config",
        R"([default]
credential_process = echo '{"AccessKeyId": "new", "SecretAccessKey": "s", "SessionToken": "t"}')");
  ASSERT_TRUE(Eventually([&] { return !has_problem_at(56 * kMinuteUs); }));
  EXPECT_EQ(credentials.current().key_id, "new");
  EXPECT_EQ(credentials.current().token, "t");
}

TEST(S3Documents, TimesMayHaveFractionsAndZones) {
  // From `date --date 2030-01-31T12:00:00Z +%s`.
  for (const char* text :
       {"2030-01-31T12:00:00Z", "2030-01-31T12:00:00.123Z", "2030-01-31T13:30:00+01:30"}) {
    EXPECT_EQ(ParseIsoTime(text), TimeUs{1896091200} * 1'000'000) << text;
  }
  EXPECT_EQ(ParseIsoTime("tomorrow"), std::nullopt);
}

TEST(S3Documents, AListingThatIsCutOffIsNone) {
  const std::string start = "<ListBucketResult><Contents><Key>a/b</Key></Contents>";
  EXPECT_EQ(ParseListing(start + "</ListBucketResult>", "a/")->objects.at(0).key, "b");
  EXPECT_FALSE(ParseListing(start, "a/").has_value());
  EXPECT_FALSE(
      ParseListing(start + "<IsTruncated>true</IsTruncated></ListBucketResult>", "").has_value());
}

TEST(S3Documents, OnlyAnEnabledRuleForTheWholePrefixExpiresIt) {
  const auto expires = [](const std::string& status, const std::string& filter) {
    return ExpiresPrefix("<LifecycleConfiguration><Rule><Status>" + status + "</Status><Filter>" +
                             filter + "</Filter><Expiration><Days>7</Days></Expiration></Rule>" +
                             "</LifecycleConfiguration>",
                         "kv/a/");
  };
  EXPECT_TRUE(expires("Enabled", ""));
  EXPECT_TRUE(expires("Enabled", "<Prefix>kv/</Prefix>"));
  EXPECT_FALSE(expires("Disabled", ""));
  EXPECT_FALSE(expires("Enabled", "<Prefix>kv/a/b</Prefix>"));
  EXPECT_FALSE(expires("Enabled", "<Tag><Key>k</Key></Tag>"));
}

TEST(S3Documents, GooglesRulesExpireAPrefixToo) {
  const auto expires = [](const std::string& action, const std::string& conditions) {
    return ExpiresPrefix("<LifecycleConfiguration><Rule><Action>" + action +
                             "</Action><Condition>" + conditions +
                             "</Condition></Rule></LifecycleConfiguration>",
                         "kv/a/");
  };
  EXPECT_TRUE(expires("<Delete/>", "<Age>7</Age>"));
  EXPECT_TRUE(expires("<Delete/>", "<Age>7</Age><MatchesPrefix>kv/</MatchesPrefix>"));
  EXPECT_FALSE(expires("<Delete/>", "<Age>7</Age><MatchesPrefix>logs/</MatchesPrefix>"));
  EXPECT_FALSE(expires("<Delete/>", "<Age>7</Age><IsLive>false</IsLive>"));
  EXPECT_FALSE(expires("<SetStorageClass>COLDLINE</SetStorageClass>", "<Age>7</Age>"));
}

TEST(Pack, ItsNameIsThatOfEarlierReleasesAndOtherNamesAreIgnored) {
  const BlockHash abc = DigestOfText("abc");  // FIPS 180 gives this digest.
  const std::string half = "ba7816bf8f01cfea414140de5dae2223";
  const std::string folder = half + "b00361a396177a9cb410ff61f20015ad/" + half + "/";
  Pack pack = {PackFolder(abc, abc), 1, 14};
  pack.Append(BlockHash());
  pack.Append(abc);
  EXPECT_EQ(pack.key(), folder + "1-14-00000000ba7816bf");
  EXPECT_TRUE(Pack::FromKey(pack.key())->Holds(1, 15, abc));
  EXPECT_FALSE(pack.Holds(1, 14, abc));
  EXPECT_FALSE(pack.Holds(0, 15, abc));
  for (const char* name : {"", "1-14-", "1-14-0000", "x-14-00000000", "1-15-00000000ba7816bf"}) {
    EXPECT_FALSE(Pack::FromKey(folder + name).has_value()) << name;
  }
}

}  // namespace
}  // namespace kvasir
