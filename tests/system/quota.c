/* A preloaded library that imitates a disk quota, which statvfs does not show.
 *
 * While the file $QUOTA exists, it holds "ERRNO STEP PATTERN". A file whose path matches the pattern can then grow only to
 * the next multiple of STEP bytes. A write across that limit is short, and one beyond it fails. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* Returns how many bytes may be written at `offset`, or at the file's position if that is -1. Sets errno if none. */
static long room(int descriptor, off_t offset) {
    struct stat file;
    char link[32], path[PATH_MAX] = "", pattern[256];
    long step;
    int code;
    if (fstat(descriptor, &file) || !S_ISREG(file.st_mode)) return LONG_MAX;
    FILE *rule = fopen(getenv("QUOTA"), "re");
    if (!rule) return LONG_MAX;
    int fields = fscanf(rule, "%d %ld %255s", &code, &step, pattern);
    fclose(rule);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (fields != 3 || readlink(link, path, sizeof path - 1) < 0 || fnmatch(pattern, path, 0)) return LONG_MAX;
    if (offset < 0) offset = fcntl(descriptor, F_GETFL) & O_APPEND ? file.st_size : lseek(descriptor, 0, SEEK_CUR);
    errno = code;
    return (file.st_size ? (file.st_size + step - 1) / step * step : step) - offset;
}

ssize_t pwritev(int descriptor, const struct iovec *parts, int count, off_t offset) {
    long left = room(descriptor, offset);
    if (left <= 0) return -1;
    struct iovec fitting[count + 1];
    for (int at = 0; at < count; at++) {
        fitting[at] = (struct iovec){parts[at].iov_base, parts[at].iov_len < (size_t)left ? parts[at].iov_len : (size_t)left};
        left -= fitting[at].iov_len;
    }
    return offset < 0 ? syscall(SYS_writev, descriptor, fitting, count) : syscall(SYS_pwritev, descriptor, fitting, count, offset, 0);
}

ssize_t pwrite(int descriptor, const void *bytes, size_t size, off_t offset) {
    return pwritev(descriptor, &(struct iovec){(void *)bytes, size}, 1, offset);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t size, off_t offset) { return pwrite(descriptor, bytes, size, offset); }
ssize_t writev(int descriptor, const struct iovec *parts, int count) { return pwritev(descriptor, parts, count, -1); }
ssize_t write(int descriptor, const void *bytes, size_t size) { return pwrite(descriptor, bytes, size, -1); }
