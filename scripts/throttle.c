/* Runs a program with a slow disk and a CPU quota: throttle CONTROL_FILE PROGRAM [ARGUMENT...]
 *
 * This process becomes the program, and a child supervises it until it exits. A seccomp filter passes each sync to the
 * supervisor, which lets the call continue when it is due. Unlike a preloaded library, this also catches the raw
 * system calls of a Go program such as etcd. Neither limit needs root.
 *
 * conditions.py compiles this file, and changes the limits through the mapped control file. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Linux 5.19: no signal but SIGKILL interrupts a held sync, as on a real disk. */
#ifndef SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
#define SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV (1UL << 5)
#endif

/* The period of the quota is that of cgroups. */
#define PERIOD_S 0.1
#define QUOTA_POLL_S 0.001
#define CONTROL_POLL_S 0.05
#define HELD_MAX 1024
#define FILES_MAX 4096

/* The fields of `Conditions` in conditions.py. A limit of 0 is no limit. */
static volatile struct {
    double sync_ms, disk_mb_per_s, cores;
    int64_t is_disk_hung, largest_sync_bytes;
} *control;

static struct {
    uint64_t id;
    double begun_s, written_s;
} held[HELD_MAX];
static int held_count;

static void fail(const char *what) {
    perror(what);
    exit(126);
}

static double read_s(clockid_t clock) {
    struct timespec time = {0};
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double min(double a, double b) { return a < b ? a : b; }
static double max(double a, double b) { return a > b ? a : b; }

static int trap_syncs(void) {
#define TRAP(call) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        TRAP(SYS_fsync),
        TRAP(SYS_fdatasync),
        TRAP(SYS_sync_file_range),
        TRAP(SYS_msync),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without SPEC_ALLOW, some kernels slow a filtered process down with mitigations. */
    unsigned long flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) fail("no_new_privs");
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, &filter);
    if (listener < 0) fail("seccomp");
    return listener;
}

/* The bytes appended to a file since its last sync. Overwritten bytes are not counted. */
static int64_t appended_bytes(pid_t thread, int descriptor) {
    static struct stat files[FILES_MAX];
    static unsigned count;
    struct stat file;
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/fd/%d", thread, descriptor);
    if (stat(path, &file) || !S_ISREG(file.st_mode)) return 0;
    struct stat *known = NULL;
    for (unsigned at = 0; at < min(count, FILES_MAX) && !known; at++)
        if (files[at].st_ino == file.st_ino && files[at].st_dev == file.st_dev) known = &files[at];
    /* A file that has shrunk is a new one with a reused inode. */
    int64_t synced_bytes = known && known->st_size <= file.st_size ? known->st_size : 0;
    *(known ? known : &files[count++ % FILES_MAX]) = file;
    return file.st_size - synced_bytes;
}

static void release(int listener, uint64_t id) {
    struct seccomp_notif_resp response = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}

/* The disk writes the data of one sync at a time, in order of arrival. */
static void hold(int listener) {
    static double disk_free_s;
    struct seccomp_notif call = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) return;
    int only_starts_writing = (call.data.nr == SYS_sync_file_range && call.data.args[3] == SYNC_FILE_RANGE_WRITE) ||
                              (call.data.nr == SYS_msync && !(call.data.args[2] & MS_SYNC));
    if (only_starts_writing) {
        release(listener, call.id);
        return;
    }
    int64_t bytes = call.data.nr == SYS_msync ? 0 : appended_bytes(call.pid, call.data.args[0]);
    double now_s = read_s(CLOCK_MONOTONIC), mb_per_s = control->disk_mb_per_s;
    if (bytes > control->largest_sync_bytes) control->largest_sync_bytes = bytes;
    disk_free_s = mb_per_s ? max(disk_free_s, now_s) + bytes / 1e6 / mb_per_s : now_s;
    held[held_count].id = call.id;
    held[held_count].begun_s = now_s;
    held[held_count++].written_s = disk_free_s;
}

/* Returns the time until the next sync is due. */
static double release_due(int listener, double now_s) {
    double wait_s = CONTROL_POLL_S;
    for (int at = held_count - 1; at >= 0 && !control->is_disk_hung; at--) {
        double due_s = (control->disk_mb_per_s ? held[at].written_s : held[at].begun_s) + control->sync_ms / 1000;
        if (due_s > now_s) {
            wait_s = min(wait_s, due_s - now_s);
        } else {
            release(listener, held[at].id);
            held[at] = held[--held_count];
        }
    }
    return wait_s;
}

/* Stops the program for the rest of a period in which it has used its quota. Returns the time until the next check. */
static double enforce_quota(int process, clockid_t cpu_clock, double now_s) {
    static double period_end_s, cpu_limit_s;
    static int is_stopped;
    double quota_s = control->cores * PERIOD_S, cpu_s = read_s(cpu_clock);
    if (now_s >= period_end_s) {
        /* The debt is bounded, so that a supervisor that ran late does not starve the program afterwards. */
        double debt_s = period_end_s ? min(max(cpu_s - cpu_limit_s, 0), quota_s / 2) : 0;
        cpu_limit_s = cpu_s + quota_s - debt_s;
        period_end_s = now_s + PERIOD_S;
    }
    if (!quota_s) period_end_s = 0;
    int must_stop = quota_s && cpu_s >= cpu_limit_s;
    if (must_stop != is_stopped) syscall(SYS_pidfd_send_signal, process, must_stop ? SIGSTOP : SIGCONT, NULL, 0);
    is_stopped = must_stop;
    if (!quota_s) return CONTROL_POLL_S;
    /* Threads on several cores use the quota faster than time passes. */
    return min(period_end_s - now_s, is_stopped ? PERIOD_S : max(QUOTA_POLL_S, (cpu_limit_s - cpu_s) / 8));
}

static void supervise(int listener, int process, clockid_t cpu_clock) {
    /* The default slack would add 50 µs to each sync. */
    prctl(PR_SET_TIMERSLACK, 1);
    for (;;) {
        double now_s = read_s(CLOCK_MONOTONIC);
        double wait_s = min(release_due(listener, now_s), enforce_quota(process, cpu_clock, now_s));
        struct pollfd events[] = {{process, POLLIN, 0}, {listener, held_count < HELD_MAX ? POLLIN : 0, 0}};
        struct timespec timeout = {0, wait_s * 1e9};
        if (ppoll(events, 2, &timeout, NULL) < 0 && errno != EINTR) fail("ppoll");
        if (events[0].revents) _exit(0);
        if (events[1].revents & POLLIN) hold(listener);
    }
}

int main(int count, char **arguments) {
    if (count < 3) {
        fputs("usage: throttle CONTROL_FILE PROGRAM [ARGUMENT...]\n", stderr);
        return 2;
    }
    int file = open(arguments[1], O_RDWR | O_CLOEXEC);
    if (file < 0) fail(arguments[1]);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) fail("mmap");
    clockid_t cpu_clock;
    if ((errno = clock_getcpuclockid(getpid(), &cpu_clock))) fail("clock_getcpuclockid");
    /* The kernel closes both of these on exec. */
    int process = syscall(SYS_pidfd_open, getpid(), 0);
    if (process < 0) fail("pidfd_open");
    int listener = trap_syncs();
    pid_t supervisor = fork();
    if (supervisor < 0) fail("fork");
    if (supervisor == 0) supervise(listener, process, cpu_clock);
    execvp(arguments[2], arguments + 2);
    fail(arguments[2]);
}
