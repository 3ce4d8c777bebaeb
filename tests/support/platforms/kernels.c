/* Makes this kernel respond as an older one does. kernels.py compiles it, and defines the names in capitals. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/capability.h>
#include <sched.h>
#include <stdarg.h>
#include <stdint.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

enum { CREATE_RULESET = 444, RESTRICT_SELF = 446, ASK_VERSION = 1 }; /* the same on all architectures */

static long kernel(long number, long a, long b, long c, long d, long e, long f) {
    static long (*real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    return real(number, a, b, c, d, e, f);
}

static long fail(int code) {
    errno = code;
    return -1;
}

/* The attributes are three masks: rights for files, rights for the network (version 4), and scopes (version 6). */
static long create_ruleset(const unsigned char *attributes, size_t size, uint32_t flags) {
    if (flags) {
        if (flags != ASK_VERSION) return fail(EINVAL);
        long version = kernel(CREATE_RULESET, (long)attributes, size, flags, 0, 0, 0);
        return version > ABI ? ABI : version;
    }
    uint64_t masks[3] = {0};
    size_t known = 8 * (1 + (ABI >= 4) + (ABI >= 6));
    int rights = 13 + (ABI >= 2) + (ABI >= 3) + (ABI >= 5);
    if (attributes) {
        for (size_t place = known; place < size; place++)
            if (attributes[place]) return fail(E2BIG);
        memcpy(masks, attributes, size < known ? size : known);
    }
    if (masks[0] >> rights || (REJECTS_SCOPES && masks[2])) return fail(EINVAL);
    return kernel(CREATE_RULESET, (long)attributes, size, 0, 0, 0, 0);
}

/* Ubuntu has profiles for Podman and its runtimes, and Apptainer's package brings one for its starter. */
static int has_apparmor_profile(void) {
    static const char *const programs[] = {"/podman", "/runc", "/crun", "/starter"};
    char path[4096] = "";
    if (readlink("/proc/self/exe", path, sizeof path - 1) <= 0) return 0;
    for (size_t index = 0; index < sizeof programs / sizeof *programs; index++)
        if (!strcmp(strrchr(path, '/'), programs[index])) return 1;
    return 0;
}

/* AppArmor lets the call succeed, and then denies every capability in the new namespace. */
int unshare(int flags) {
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct before[2] = {0}, none[2] = {0};
    kernel(SYS_capget, (long)&header, (long)before, 0, 0, 0, 0);
    int is_restricted = RESTRICTS_USER_NAMESPACES && flags & CLONE_NEWUSER &&
                        !(before[0].effective & 1 << CAP_SYS_ADMIN) && !has_apparmor_profile();
    if (kernel(SYS_unshare, flags, 0, 0, 0, 0, 0)) return -1;
    return is_restricted ? kernel(SYS_capset, (long)&header, (long)none, 0, 0, 0, 0) : 0;
}

int uname(struct utsname *names) {
    if (kernel(SYS_uname, (long)names, 0, 0, 0, 0, 0)) return -1;
    strcpy(names->release, RELEASE);
    return 0;
}

long syscall(long number, ...) {
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++) words[index] = va_arg(arguments, long);
    va_end(arguments);
    if (number > LAST_CALL) return fail(ENOSYS);
    if (number == SYS_unshare) return unshare(words[0]);
    if (number == CREATE_RULESET) return create_ruleset((const unsigned char *)words[0], words[1], words[2]);
    if (number == RESTRICT_SELF && (uint32_t)words[1]) return fail(EINVAL); /* its flags came with version 7 */
    return kernel(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
