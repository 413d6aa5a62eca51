#include "bucket/aws_settings.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <initializer_list>
#include <utility>

#include "base/strings.h"
#include "bucket/aws_files.h"
#include "io/home_path.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr const char* kUseProcess =
    "use a profile with credential_process, as docs/BUCKET.md shows";
// The hosts that may get a container's token without TLS: this machine, and the agents of ECS and EKS.
constexpr std::array<std::string_view, 6> kContainerHosts = {
    "localhost", "127.0.0.1", "::1", "169.254.170.2", "169.254.170.23", "fd00:ec2::23"};

// The domains of the partitions, by the start of their regions. The first match counts.
constexpr std::array<std::pair<std::string_view, std::string_view>, 7> kAwsDomains = {{
    {"cn-", "amazonaws.com.cn"},
    {"eusc-", "amazonaws.eu"},
    {"us-iso-", "c2s.ic.gov"},
    {"us-isob-", "sc2s.sgov.gov"},
    {"eu-isoe-", "cloud.adc-e.uk"},
    {"us-isof-", "csp.hci.ic.gov"},
    {"", "amazonaws.com"},
}};

// Empty if there is no such setting.
std::string SettingOf(const AwsSection& section, const std::string& name) {
  const auto found = section.find(name);
  return found == section.end() ? "" : found->second;
}

struct AwsProfile {
  std::string name;
  AwsFile config = {};
  AwsSection in_config = {};
  AwsSection in_credentials = {};
  AwsSection merged = {};

  std::string Get(const std::string& setting) const { return SettingOf(merged, setting); }
  bool IsOn(const char* variable, const std::string& setting) const {
    return LowerCase(FirstVariable({variable}, Get(setting))) == "true";
  }
  std::string Text() const { return fmt::format("the AWS profile '{}'", name); }
};

StatusOr<AwsProfile> ReadProfile() {
  AwsProfile profile = {FirstVariable({"AWS_DEFAULT_PROFILE", "AWS_PROFILE"}, "default")};
  const std::string config = FirstVariable({"AWS_CONFIG_FILE"}, "~/.aws/config");
  const std::string keys = FirstVariable({"AWS_SHARED_CREDENTIALS_FILE"}, "~/.aws/credentials");
  KV_ASSIGN_OR_RETURN(profile.config, ReadAwsFile(config, /*is_config=*/true));
  KV_ASSIGN_OR_RETURN(AwsFile credentials, ReadAwsFile(keys, /*is_config=*/false));
  const std::string header = "profile " + profile.name;
  if (profile.name != "default" && !profile.config.contains(header) &&
      !credentials.contains(profile.name)) {
    return InvalidArgument("AWS_PROFILE is '{}', but {} has no [{}], and {} has no [{}]",
                           profile.name, config, header, keys, profile.name);
  }
  profile.merged = profile.in_config = profile.config[header];
  profile.in_credentials = credentials[profile.name];
  AddAwsSettings(profile.in_credentials, &profile.merged);
  return profile;
}

bool IsMadeOf(std::string_view text, std::string_view punctuation) {
  return !text.empty() && std::ranges::all_of(text, [punctuation](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
           punctuation.find(c) != std::string_view::npos;
  });
}

// Without a slash at the end. Empty: the bucket is at AWS.
StatusOr<std::string> CustomEndpoint(const AwsProfile& profile) {
  if (profile.IsOn("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls")) {
    return "";
  }
  std::string endpoint = FirstVariable({"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"});
  if (endpoint.empty() && profile.merged.contains("services")) {
    const auto services = profile.config.find("services " + profile.Get("services"));
    if (services == profile.config.end() || services->second.empty()) {
      return InvalidArgument("{} has `services = {}`, but the config file has no such section",
                             profile.Text(), profile.Get("services"));
    }
    endpoint = SettingOf(services->second, "s3.endpoint_url");
  }
  if (endpoint.empty()) endpoint = profile.Get("endpoint_url");
  if (endpoint.empty()) return endpoint;
  while (endpoint.ends_with('/')) endpoint.pop_back();
  if (SchemeOf(endpoint).starts_with("http") && ParseHttpUrl(endpoint).ok() &&
      IsMadeOf(endpoint, "-_.:/[]")) {
    return endpoint;
  }
  return InvalidArgument(
      "the endpoint (AWS_ENDPOINT_URL or endpoint_url) must be https://HOST[:PORT] or "
      "http://HOST[:PORT]");
}

std::string_view AwsDomainOf(const std::string& region) {
  const auto has_region = [&region](const auto& each) { return region.starts_with(each.first); };
  return std::ranges::find_if(kAwsDomains, has_region)->second;
}

StatusOr<std::string> AwsEndpoint(const AwsProfile& profile, const std::string& region,
                                  bool accelerates) {
  const bool has_fips = profile.IsOn("AWS_USE_FIPS_ENDPOINT", "use_fips_endpoint");
  const bool is_dual = LowerCase(profile.Get("s3.use_dualstack_endpoint")) == "true" ||
                       profile.IsOn("AWS_USE_DUALSTACK_ENDPOINT", "use_dualstack_endpoint");
  if (int{has_fips} + int{accelerates} + int{region.starts_with("cn-")} > 1) {
    return InvalidArgument(
        "use_fips_endpoint and use_accelerate_endpoint work neither together nor in China");
  }
  return fmt::format("https://s3{}{}{}{}.{}", has_fips ? "-fips" : "",
                     accelerates ? "-accelerate" : "", is_dual ? ".dualstack" : "",
                     accelerates ? "" : "." + region, AwsDomainOf(region));
}

StatusOr<std::string> HttpUrlOf(const AwsProfile& profile, const std::string& bucket,
                                const std::string& region) {
  KV_ASSIGN_OR_RETURN(std::string endpoint, CustomEndpoint(profile));
  const bool accelerates = LowerCase(profile.Get("s3.use_accelerate_endpoint")) == "true";
  const std::string style = profile.Get("s3.addressing_style");
  if (!style.empty() && style != "auto" && style != "path" && style != "virtual")
    return InvalidArgument("addressing_style is '{}', but must be auto, path or virtual", style);
  const bool is_custom = !endpoint.empty();
  if (!is_custom) {
    KV_ASSIGN_OR_RETURN(endpoint, AwsEndpoint(profile, region, accelerates));
  }
  const size_t host_at = endpoint.find("://") + 3;
  const std::string host =
      endpoint.substr(host_at, endpoint.find_first_of(":/", host_at) - host_at);
  const bool is_address =
      host.starts_with('[') || host.find_first_not_of("0123456789.") == std::string::npos;
  // A certificate's wildcard covers only one label.
  const bool fits_host = !is_address && bucket == LowerCase(bucket) &&
                         IsMadeOf(bucket, endpoint.starts_with("https") ? "-" : "-.");
  if (accelerates && (is_custom || !fits_host)) {
    return InvalidArgument(
        "use_accelerate_endpoint needs AWS's own endpoint, and a bucket whose name fits a host "
        "name");
  }
  const bool is_virtual = accelerates || (is_custom ? style == "virtual" : style != "path");
  return is_virtual && fits_host ? endpoint.insert(host_at, bucket + ".") : endpoint + "/" + bucket;
}

Status CheckSigning(const AwsProfile& profile) {
  const std::string version = profile.Get("s3.signature_version");
  if (!version.empty() && version != "s3v4" && version != "v4") {
    return Unimplemented("{} has signature_version = {}, but Kvasir signs only with s3v4",
                         profile.Text(), version);
  }
  if (LowerCase(profile.Get("s3.payload_signing_enabled")) != "true") return OkStatus();
  return Unimplemented("{} has payload_signing_enabled, but Kvasir signs no payload; remove it",
                       profile.Text());
}

StatusOr<CredentialSource> KeysSource(std::string name, AwsCredentials keys) {
  if (keys.key_id.empty() || keys.secret.empty()) {
    return InvalidArgument("{} must give both the access key and the secret key", name);
  }
  return CredentialSource{CredentialSource::Kind::kKeys, std::move(name), std::move(keys)};
}

// All three come from one section, so that no stale token of another file joins them.
StatusOr<CredentialSource> KeysIn(const AwsSection& section, std::string name) {
  const char* const token =
      section.contains("aws_security_token") ? "aws_security_token" : "aws_session_token";
  return KeysSource(std::move(name),
                    {SettingOf(section, "aws_access_key_id"),
                     SettingOf(section, "aws_secret_access_key"), SettingOf(section, token)});
}

// Fails if one of these is set. Names in capitals are variables.
Status Refuse(const AwsProfile& profile, std::initializer_list<const char*> names) {
  for (const char* name : names) {
    if (profile.merged.contains(name)) {
      return Unimplemented("{} has {}, which Kvasir does not read; {}", profile.Text(), name,
                           kUseProcess);
    }
    if (std::string_view(name).starts_with("AWS_") && !FirstVariable({name}).empty()) {
      return Unimplemented("{} is set, which Kvasir does not read; {}", name, kUseProcess);
    }
  }
  return OkStatus();
}

// A source of the kind kNone if the profile has none.
StatusOr<CredentialSource> ProfileSource(const AwsProfile& profile) {
  const std::string command = profile.Get("credential_process");
  KV_RETURN_IF_ERROR(Refuse(profile, {"role_arn", "web_identity_token_file"}));
  // A profile that was chosen for its process leaves the pod's web identity to that process.
  if (command.empty() || profile.name == "default") {
    KV_RETURN_IF_ERROR(Refuse(profile, {"AWS_WEB_IDENTITY_TOKEN_FILE"}));
  }
  KV_RETURN_IF_ERROR(Refuse(profile, {"sso_account_id", "sso_role_name"}));
  if (profile.in_credentials.contains("aws_access_key_id")) {
    return KeysIn(profile.in_credentials, profile.Text());
  }
  KV_RETURN_IF_ERROR(Refuse(profile, {"login_session"}));
  if (!command.empty()) {
    return CredentialSource{CredentialSource::Kind::kProcess,
                            "the credential_process of " + profile.Text(),
                            {},
                            command};
  }
  if (profile.in_config.contains("aws_access_key_id")) {
    return KeysIn(profile.in_config, profile.Text());
  }
  KV_RETURN_IF_ERROR(Refuse(profile, {"AWS_CREDENTIAL_FILE"}));
  for (const char* usual : {"/etc/boto.cfg", "~/.boto"}) {
    const std::string path = FirstVariable({"BOTO_CONFIG"}, usual);
    KV_ASSIGN_OR_RETURN(AwsFile file, ReadAwsFile(path, /*is_config=*/false));
    AwsSection& keys = file["Credentials"];
    if (!keys.contains("aws_access_key_id")) continue;
    return KeysSource(path, {keys["aws_access_key_id"], keys["aws_secret_access_key"], ""});
  }
  return CredentialSource();
}

// A source of the kind kNone if there is no container's agent.
StatusOr<CredentialSource> ContainerSource() {
  constexpr const char* kRelative = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
  if (const std::string path = FirstVariable({kRelative}); !path.empty()) {
    // Anything else would become a part of the host.
    if (!path.starts_with('/')) return InvalidArgument("{} must begin with a slash", kRelative);
    return CredentialSource{
        CredentialSource::Kind::kContainer, kRelative, {}, "http://169.254.170.2" + path};
  }
  constexpr const char* kName = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
  const std::string text = FirstVariable({kName});
  if (text.empty()) return CredentialSource();
  const StatusOr<Url> url = ParseHttpUrl(text);
  if (!url.ok()) return WithPrefix(url.status(), kName);
  if (!url->tls && std::ranges::count(kContainerHosts, url->server().host) == 0) {
    return InvalidArgument("{} must use https, or name this machine or the agent of ECS or EKS",
                           kName);
  }
  return CredentialSource{CredentialSource::Kind::kContainer, kName, {}, url->text};
}

}  // namespace

StatusOr<BucketAddress> ResolveBucket(std::string_view url) {
  while (url.ends_with('/') && !url.ends_with("://")) url.remove_suffix(1);
  const std::string_view path = url.substr(url.find("://") + 3);
  const std::string bucket(path.substr(0, path.find('/')));
  const std::string folders = fmt::format("/{}/", path);
  const auto has = [&folders](const char* part) { return folders.find(part) != std::string::npos; };
  // The URL is not quoted, because it may have a login.
  if (!IsMadeOf(bucket, "-_.") || !IsMadeOf(path, "-_./=") || has("//") || has("/./") ||
      has("/../")) {
    return InvalidArgument(
        "write a bucket as s3://BUCKET/PREFIX, with letters, digits and -_.= between the slashes. "
        "Give the endpoint in AWS_ENDPOINT_URL, and the keys in AWS_ACCESS_KEY_ID and "
        "AWS_SECRET_ACCESS_KEY");
  }
  if (bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3") || bucket.ends_with("--op-s3")) {
    return Unimplemented("{} is a directory bucket or on Outposts; use a general purpose bucket",
                         bucket);
  }
  KV_ASSIGN_OR_RETURN(const AwsProfile profile, ReadProfile());
  KV_RETURN_IF_ERROR(CheckSigning(profile));
  BucketAddress address;
  address.url = url;
  address.prefix = folders.substr(bucket.size() + 2);
  address.ca_file = FirstVariable({"AWS_CA_BUNDLE"}, profile.Get("ca_bundle"));
  address.region = FirstVariable({"AWS_REGION", "AWS_DEFAULT_REGION"}, profile.Get("region"));
  if (address.region.empty() || address.region == "aws-global") address.region = "us-east-1";
  if (!IsMadeOf(address.region, "-_") || address.region.find("fips") != std::string::npos) {
    return InvalidArgument("'{}' is no region; set AWS_REGION to a name such as eu-west-1",
                           address.region);
  }
  KV_ASSIGN_OR_RETURN(address.http_url, HttpUrlOf(profile, bucket, address.region));
  KV_ASSIGN_OR_RETURN(address.endpoint, CustomEndpoint(profile));
  if (address.endpoint.empty()) address.endpoint = AwsDomainOf(address.region);
  return address;
}

StatusOr<CredentialSource> FindCredentialSource() {
  constexpr const char* kVariables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
  const AwsCredentials keys = {FirstVariable({"AWS_ACCESS_KEY_ID"}),
                               FirstVariable({"AWS_SECRET_ACCESS_KEY"}),
                               FirstVariable({"AWS_SECURITY_TOKEN", "AWS_SESSION_TOKEN"})};
  if (!keys.key_id.empty()) return KeysSource(kVariables, keys);
  KV_ASSIGN_OR_RETURN(const AwsProfile profile, ReadProfile());
  StatusOr<CredentialSource> source = ProfileSource(profile);
  if (source.ok() && source->kind == CredentialSource::Kind::kNone) source = ContainerSource();
  if (!source.ok() || source->kind != CredentialSource::Kind::kNone) return source;
  // What is left of a source shows that anonymous access was not meant.
  if (!keys.secret.empty()) return KeysSource(kVariables, keys);
  if (profile.merged.contains("aws_secret_access_key")) return KeysSource(profile.Text(), {});
  KV_RETURN_IF_ERROR(Refuse(profile, {"sso_session", "sso_start_url", "source_profile",
                                      "credential_source", "AWS_ROLE_ARN"}));
  return source;
}

}  // namespace kvasir
