// For LD_PRELOAD: adds SYNC_DELAY_US to each sync, and appends one byte for it to the file SYNC_COUNT.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static int delay_us, count;

__attribute__((constructor)) static void begin(void) {
    delay_us = atoi(getenv("SYNC_DELAY_US"));
    count = open(getenv("SYNC_COUNT"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
}

static int slow(const char *name, int descriptor) {
    usleep(delay_us);
    if (write(count, ".", 1) != 1) abort();
    return ((int (*)(int))dlsym(RTLD_NEXT, name))(descriptor);
}

int fsync(int descriptor) { return slow("fsync", descriptor); }
int fdatasync(int descriptor) { return slow("fdatasync", descriptor); }
