// The few functions of libcuda that a node and `doctor --gpus` call. They select GPUs as "CUDA Environment Variables" in
// the CUDA Programming Guide describes. tests/support/platforms/fake_cuda.py compiles this, and writes `cuda-state` beside
// it: the result of cuInit outside and inside jobs (negative: a signal to die of), and then, in PCI order, each GPU's UUID,
// its context error, and the error of cuInit if it is visible.
// The file $FAKE_CUDA_DEVICE stands for /dev/nvidia-uvm: cuInit creates it, and appends a line.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#ifdef WITH_NVIDIAS_HEADER
#include <cuda.h>
#else
typedef int CUresult, CUdevice;
typedef struct CUctx_st *CUcontext;
typedef struct { char bytes[16]; } CUuuid;
typedef unsigned long long CUdeviceptr;
#endif

enum { SUCCESS = 0, INVALID_VALUE = 1, NOT_INITIALIZED = 3, NO_DEVICE = 100, INVALID_DEVICE = 101, NO_CONTEXT = 201 };
enum { UNKNOWN = 999, MOST = 64 };

static struct Gpu { char uuid[64]; int error, init_error; } all[MOST], *visible[MOST];
static int total, whole, count;  // MIG instances follow the whole GPUs, and have no index
static CUcontext current;

static struct Gpu *named(const char *name) {
    char *end;
    long index = strtol(name, &end, 10);
    if (!*end) {
        const char *order = getenv("CUDA_DEVICE_ORDER");
        if (index < 0 || index >= whole) return NULL;
        return &all[order && !strcmp(order, "PCI_BUS_ID") ? index : whole - 1 - index];  // the last is the fastest
    }
    struct Gpu *found = NULL;
    for (int n = 0; n < total; n++)
        if (!strncmp(all[n].uuid, name, strlen(name))) {
            if (found) return NULL;  // the start of a UUID must be unique
            found = &all[n];
        }
    return found;
}

static FILE *open_state(void) {
    char path[PATH_MAX];
    Dl_info library;
    dladdr(&total, &library);
    snprintf(path, sizeof path, "%.*s/cuda-state", (int)(strrchr(library.dli_fname, '/') - library.dli_fname), library.dli_fname);
    return fopen(path, "r");
}

CUresult cuInit(unsigned int flags) {
    int result, in_jobs;
    FILE *file = open_state();
    if (flags || !file || fscanf(file, "%d %d", &result, &in_jobs) != 2) return INVALID_VALUE;
    total = whole = count = 0;
    for (struct Gpu *gpu = all; total < MOST && fscanf(file, "%63s %d %d", gpu->uuid, &gpu->error, &gpu->init_error) == 3; gpu++, total++)
        whole += gpu->uuid[0] == 'G';
    fclose(file);
    if (!result && getenv("P2P_JOB_ID")) result = in_jobs;
    if (result < 0) raise(-result);
    if (result) return result;
    const char *device = getenv("FAKE_CUDA_DEVICE");
    if (device) {
        if (!(file = fopen(device, "a"))) return UNKNOWN;
        fputs("cuInit\n", file);
        fclose(file);
    }
    const char *list = getenv("CUDA_VISIBLE_DEVICES");
    for (; !list && count < whole; count++) visible[count] = &all[count];
    // The entries after an invalid one are ignored.
    for (char *name = list ? strtok(strdup(list), ",") : NULL; name && named(name); name = strtok(NULL, ","))
        visible[count++] = named(name);
    for (int n = 0; n < count; n++)
        if (visible[n]->init_error) return visible[n]->init_error;
    return count ? SUCCESS : NO_DEVICE;
}

CUresult cuDeviceGetCount(int *result) {
    *result = count;
    return count ? SUCCESS : NOT_INITIALIZED;
}

CUresult cuDeviceGet(CUdevice *device, int ordinal) {
    *device = ordinal;
    return ordinal < count ? SUCCESS : INVALID_DEVICE;
}

CUresult cuDeviceGetUuid_v2(CUuuid *uuid, CUdevice device) {
    const char *at = visible[device]->uuid + strlen("GPU");
    for (int n = 0; n < 16; n++, at += 2) {
        at += *at == '-';
        sscanf(at, "%2hhx", (unsigned char *)&uuid->bytes[n]);
    }
    return SUCCESS;
}

CUresult cuDevicePrimaryCtxRetain(CUcontext *context, CUdevice device) {
    *context = (CUcontext)visible[device];
    return visible[device]->error;
}

CUresult cuCtxSetCurrent(CUcontext context) {
    current = context;
    return SUCCESS;
}

CUresult cuMemAlloc_v2(CUdeviceptr *memory, size_t bytes) {
    *memory = 1ULL << 40;
    return current != (CUcontext)visible[0] ? NO_CONTEXT : bytes ? SUCCESS : INVALID_VALUE;
}
