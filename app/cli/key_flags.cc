#include "cli/key_flags.h"

#include <filesystem>
#include <utility>

#include "cli/network_options.h"

namespace kvasir {

void KeyFlags::Register(Options& options, const char* group) {
  options
      .Add("--api-key", &keys,
           "Accept only requests with this API key; repeatable, each key has its own prefix cache")
      .Type("KEY")
      .NotEmpty()
      .Group(group);
  options
      .Add("--api-key-file", &file,
           "File with one API key per line, optionally followed by name=NAME, cache=GROUP, "
           "role=router|admin, id=OLD_KEY, disabled and the "
           "rate limits max-requests=N, tokens-per-minute=N and computed-tokens-per-minute=N; # "
           "begins a comment. It is reloaded when it changes")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  AddOpenFlag(options, &is_open).Group(group);
}

std::unique_ptr<KeyWatch> KeyFlags::Watch(FileWatch& files, const std::vector<KeyEntry>& at_start,
                                          KeyWatch::Take take) const {
  std::error_code missing;
  if (file.empty() || file == "-" || std::filesystem::is_other(file, missing)) return nullptr;
  return std::make_unique<KeyWatch>(
      keys, file, at_start,
      [&files, take = std::move(take)](const auto& in_force, const std::string& problem) {
        files.SetKeysFailing(!problem.empty());
        take(in_force, problem);
      });
}

}  // namespace kvasir
