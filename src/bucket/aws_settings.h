// What the AWS_* variables and the profile files say: where a bucket is, and where its credentials
// come from. They mean what they mean to botocore, and what Kvasir cannot follow is an error.
// Nothing here uses the network. No message quotes a credential.
// Thread: any, while no thread changes the environment.
// Source: AWS SDKs and Tools Reference Guide.
#ifndef KVASIR_BUCKET_AWS_SETTINGS_H_
#define KVASIR_BUCKET_AWS_SETTINGS_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/status.h"

namespace kvasir {

struct BucketAddress {
  std::string url;       // s3://BUCKET/PREFIX, without a slash at the end.
  std::string prefix;    // Empty, or ends with a slash.
  std::string region;    // For signatures.
  std::string http_url;  // The bucket's, without a slash at the end.
  std::string ca_file;   // Empty: the usual authorities are trusted.
  // Where the bucket's name is unique: the configured endpoint, or the domain of AWS's partition.
  std::string endpoint = {};
};

struct AwsCredentials {
  std::string key_id;  // Empty: requests are anonymous.
  std::string secret;
  std::string token;
  TimeUs expires_at = kNever;  // Unix time.
};

struct CredentialSource {
  enum class Kind : uint8_t { kNone, kKeys, kProcess, kContainer };

  Kind kind = Kind::kNone;
  std::string name = {};     // For messages.
  AwsCredentials keys = {};  // For kKeys.
  std::string target = {};   // The command, or the container's URL.
};

// Reads s3://BUCKET[/PREFIX].
StatusOr<BucketAddress> ResolveBucket(std::string_view url);

// The first source that is set, in botocore's order. A source that is
// incomplete or not supported is an error, so that it never leads to anonymous access.
StatusOr<CredentialSource> FindCredentialSource();

}  // namespace kvasir

#endif  // KVASIR_BUCKET_AWS_SETTINGS_H_
