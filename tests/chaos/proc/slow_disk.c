/* For LD_PRELOAD: delays the syncs and reads of the files below $SLOW_DISK_DIRECTORY, in any program.
 *
 * The file $SLOW_DISK_CONTROL holds two doubles, the seconds of a sync and of a read. They may change at any time,
 * which also ends the calls that wait. While reads are slow, nothing counts as being in the page cache.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum operation { SYNC, READ };

static const volatile double *delays_s;
static const char *directory;

__attribute__((constructor)) static void map_control(void) {
    int control = open(getenv("SLOW_DISK_CONTROL"), O_RDONLY);
    directory = getenv("SLOW_DISK_DIRECTORY");
    delays_s = mmap(NULL, 2 * sizeof(double), PROT_READ, MAP_SHARED, control, 0);
    if (delays_s == MAP_FAILED) abort();
    close(control);
}

static int is_slow(enum operation operation, int file) {
    if (!delays_s || !delays_s[operation]) return 0;
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && !strncmp(path, directory, strlen(directory));
}

#define DELAYED(operation, name, ...)                                                                 \
    static __typeof__(name) *real;                                                                    \
    if (!real) real = dlsym(RTLD_NEXT, #name);                                                        \
    if (is_slow(operation, file))                                                                     \
        for (double waited_s = 0; waited_s < delays_s[operation]; waited_s += 0.05) usleep(50 * 1000); \
    return real(__VA_ARGS__)

int fsync(int file) { DELAYED(SYNC, fsync, file); }

int fdatasync(int file) { DELAYED(SYNC, fdatasync, file); }

ssize_t pread64(int file, void *to, size_t size, off64_t at) { DELAYED(READ, pread64, file, to, size, at); }

ssize_t sendfile64(int to, int file, off64_t *at, size_t size) { DELAYED(READ, sendfile64, to, file, at, size); }

int mincore(void *start, size_t size, unsigned char *pages) {
    int result = syscall(SYS_mincore, start, size, pages);
    if (!result && delays_s && delays_s[READ]) memset(pages, 0, (size + getpagesize() - 1) / getpagesize());
    return result;
}

ssize_t preadv64v2(int file, const struct iovec *to, int count, off64_t at, int flags) {
    if (flags & RWF_NOWAIT && is_slow(READ, file)) {
        errno = EAGAIN;
        return -1;
    }
    DELAYED(READ, preadv64v2, file, to, count, at, flags);
}
