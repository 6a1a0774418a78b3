// A library for LD_PRELOAD. FAULT="CALL PATTERN SKIP COUNT" makes CALL fail for the absolute paths that match PATTERN:
// COUNT times, after SKIP such calls have succeeded. `opendir` fails with ESTALE; `read` and `fsync` fail with EIO.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int fails(const char *call, const char *path, int code) {
    static _Atomic int seen;
    char name[16], pattern[256];
    int skip, count;
    if (sscanf(getenv("FAULT"), "%15s %255s %d %d", name, pattern, &skip, &count) != 4) abort();
    if (strcmp(name, call) || fnmatch(pattern, path, 0)) return 0;
    int number = seen++;
    if (number < skip || number >= skip + count) return 0;
    errno = code;
    return 1;
}

static int fails_on(const char *call, int descriptor) {
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) > 0 && fails(call, path, EIO);
}

DIR *opendir(const char *path) { return fails("opendir", path, ESTALE) ? NULL : REAL(opendir)(path); }

int fsync(int descriptor) { return fails_on("fsync", descriptor) ? -1 : REAL(fsync)(descriptor); }

ssize_t read(int descriptor, void *buffer, size_t bytes) {
    return fails_on("read", descriptor) ? -1 : REAL(read)(descriptor, buffer, bytes);
}
