// Reads AWS's config and credentials files as botocore does, with the rules of Python's configparser.
// No message quotes a line, because it may have a credential. Thread: any.
#ifndef KVASIR_BUCKET_AWS_FILES_H_
#define KVASIR_BUCKET_AWS_FILES_H_

#include <map>
#include <string>

#include "base/status.h"

namespace kvasir {

// Names are in lower case. A nested setting has that of its parent in front: "s3.addressing_style".
using AwsSection = std::map<std::string, std::string>;
// By their headers, without quotes: "profile my name". Of a config file's [default] and
// [profile default], the later one counts, and is under "profile default".
using AwsFile = std::map<std::string, AwsSection>;

// Each setting of `from` replaces that of the same name, with all that is nested in it.
void AddAwsSettings(const AwsSection& from, AwsSection* to);

// A missing file has no sections.
StatusOr<AwsFile> ReadAwsFile(const std::string& given_path, bool is_config);

}  // namespace kvasir

#endif  // KVASIR_BUCKET_AWS_FILES_H_
