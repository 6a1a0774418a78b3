// A library for LD_PRELOAD. FAULT="CALL PATTERN SKIP COUNT" makes CALL fail for the paths that match PATTERN:
// COUNT times, after SKIP such calls have succeeded. `opendir` fails with ESTALE, and the other calls with EIO. The
// CALL `exit` ends the process at an `fsync`, without any cleanup. The CALL `cache` reports an older modification
// time for an open file, like a caching mount, until a `linkat` has looked up its path.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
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

char *realpath(const char *path, char *resolved) {
    return fails("realpath", path, EIO) ? NULL : REAL(realpath)(path, resolved);
}

static _Atomic int is_revalidated;

int linkat(int from_directory, const char *from, int directory, const char *path, int flags) {
    if (fails("cache", path, 0)) is_revalidated = 1;
    return REAL(linkat)(from_directory, from, directory, path, flags);
}

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *found) {
    // Rust tests for this call with a null path.
    const char *volatile given = path;
    if (given && fails("statx", path, EIO)) return -1;
    int result = REAL(statx)(directory, path, flags, mask, found);
    if (result == 0 && !is_revalidated && fails_on("cache", directory)) found->stx_mtime.tv_sec--;
    return result;
}

int fsync(int descriptor) {
    if (fails_on("exit", descriptor)) _exit(137);
    return fails_on("fsync", descriptor) ? -1 : REAL(fsync)(descriptor);
}

ssize_t pread64(int descriptor, void *buffer, size_t bytes, off64_t offset) {
    return fails_on("pread", descriptor) ? -1 : REAL(pread64)(descriptor, buffer, bytes, offset);
}

ssize_t read(int descriptor, void *buffer, size_t bytes) {
    return fails_on("read", descriptor) ? -1 : REAL(read)(descriptor, buffer, bytes);
}
