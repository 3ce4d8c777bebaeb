/* Makes every file system behave like a network one, in the processes that preload this library.
 *
 * flock follows nfs4_proc_lock of Linux: a shared lock needs a file that is open for reading, and an exclusive lock one
 * that is open for writing. The client locks directories locally. With FLOCK_ERRNO, every lock fails with that error.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fail(int error) {
    errno = error;
    return -1;
}

int flock(int fd, int operation) {
    const char *error = getenv("FLOCK_ERRNO");
    int mode = fcntl(fd, F_GETFL) & O_ACCMODE;
    struct stat status;
    if (error) return fail(atoi(error));
    if (fstat(fd, &status) == 0 && S_ISREG(status.st_mode)) {
        if ((operation & LOCK_SH) && mode == O_WRONLY) return fail(EBADF);
        if ((operation & LOCK_EX) && mode == O_RDONLY) return fail(EBADF);
    }
    return syscall(SYS_flock, fd, operation);
}

int renameat2(int old_folder, const char *old, int new_folder, const char *new, unsigned flags) {
    return flags ? fail(EINVAL) : syscall(SYS_renameat2, old_folder, old, new_folder, new, 0);
}
