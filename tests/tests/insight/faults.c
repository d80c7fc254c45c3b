// SPDX-License-Identifier: Apache-2.0
/* Gives one process a slow disk or a wrong clock. The tests load it with LD_PRELOAD. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifdef __x86_64__
#define ARGUMENT gregs[REG_RDI]
#define RESULT gregs[REG_RAX]
#else
#define ARGUMENT regs[0]
#define RESULT regs[0]
#endif

/* Runs in the place of each fdatasync. */
static void sync_slowly(int signal, siginfo_t *info, void *context) {
    mcontext_t *registers = &((ucontext_t *)context)->uc_mcontext;
    usleep(SYNC_DELAY_MS * 1000);
    registers->RESULT = fsync(registers->ARGUMENT) == 0 ? 0 : -errno;
}

/* The engine calls the kernel without the C library, so only a filter in the kernel sees its syncs. */
__attribute__((constructor)) static void trap_syncs(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof steps / sizeof steps[0], steps};
    struct sigaction action = {.sa_sigaction = sync_slowly, .sa_flags = SA_SIGINFO};
    if (SYNC_DELAY_MS > 0 && (sigaction(SIGSYS, &action, NULL) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
                              prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter))) {
        abort();
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        time->tv_sec += CLOCK_OFFSET_S;
    }
    return result;
}
