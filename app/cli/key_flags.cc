#include "cli/key_flags.h"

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

void KeyFlags::Watch(FileWatch& files,
                     const std::function<void(std::vector<KeyEntry>)>& take) const {
  files.Add("the keys", {file}, [this, take]() -> Status {
    KV_ASSIGN_OR_RETURN(std::vector<KeyEntry> all, Read());
    take(std::move(all));
    return OkStatus();
  });
}

}  // namespace kvasir
