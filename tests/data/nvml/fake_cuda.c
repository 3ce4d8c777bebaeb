// The few functions of libcuda that `doctor --gpus` calls. They select GPUs as "CUDA Environment Variables" in the CUDA
// Programming Guide describes. tests/support/platforms/fake_cuda.py compiles this, and writes the file STATE:
// the result of cuInit (negative: a signal to die of), and then each GPU's UUID and context error, in PCI order.
// The file $FAKE_CUDA_DEVICE stands for /dev/nvidia-uvm: cuInit creates it, and appends a line.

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

static struct Gpu { char uuid[64]; int error; } all[MOST], *visible[MOST];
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

CUresult cuInit(unsigned int flags) {
    int result;
    FILE *file = fopen(STATE, "r");
    if (flags || !file || fscanf(file, "%d", &result) != 1) return INVALID_VALUE;
    for (; fscanf(file, "%63s %d", all[total].uuid, &all[total].error) == 2; total++) whole += all[total].uuid[0] == 'G';
    fclose(file);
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
