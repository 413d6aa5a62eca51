// forbid_policies COMMAND...: runs it without the system calls for NUMA memory, as Docker does.
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <vector>

int main(int /*argc*/, char** argv) {
  std::vector<sock_filter> rules = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, nr))};
  for (const uint32_t call : {SYS_get_mempolicy, SYS_set_mempolicy, SYS_mbind, SYS_move_pages}) {
    rules.push_back(BPF_JUMP(BPF_JMP | BPF_JEQ, call, 0, 1));
    rules.push_back(BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EPERM));
  }
  rules.push_back(BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW));
  const sock_fprog filter = {static_cast<uint16_t>(rules.size()), rules.data()};
  if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) == 0) execvp(argv[1], argv + 1);
  return 1;
}
