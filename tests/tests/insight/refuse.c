// SPDX-License-Identifier: Apache-2.0
/* Makes the kernel refuse some system calls of one process with EPERM, or kill it for them, as a sandbox does. The
 * tests load it with LD_PRELOAD, and define RULES as a row of the macros below. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/fs.h>
#include <linux/seccomp.h>
#include <netinet/tcp.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))

/* Refuses the call if the lower half of one argument passes a test, such as BPF_JEQ, against a value. */
#define REFUSE_IF(call, argument, test, value)                                     \
    LOAD(nr), BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_##call, 0, 3),               \
        LOAD(args[argument]), BPF_JUMP(BPF_JMP | test | BPF_K, value, 0, 1),       \
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
#define REFUSE(call) REFUSE_IF(call, 0, BPF_JGE, 0)
/* This is systemd's default action. */
#define KILL(call) \
    LOAD(nr), BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_##call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),

__attribute__((constructor)) static void install_filter(void) {
    struct sock_filter steps[] = {RULES BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
    struct sock_fprog filter = {sizeof steps / sizeof steps[0], steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        abort();
    }
}
