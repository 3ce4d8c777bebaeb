/* A libnvidia-ml.so.1 for machines without a GPU. The real pynvml loads it, and it is compiled against NVIDIA's nvml.h, so
 * a wrong name, signature or structure fails. tests/support/platforms/fake_driver.py builds it and writes its state.
 *
 * Every call reads the file `state` beside the library, and the calls about processes also read `processes/`. */
#define _GNU_SOURCE
#define NVML_NO_UNVERSIONED_FUNC_DEFS
#include <dlfcn.h>
#include <glob.h>
#include <limits.h>
#include <nvml.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define MIB (1ull << 20)
#define MAX_DEVICES 64
#define MAX_XIDS 256
#define MAX_PROCESSES 256
#define MAX_INSTANCES 7
#define INVISIBLE_PIDS 2000000000u /* from here on, a process is in another PID namespace, and never exits */
#define IDLE_SHARE 10              /* an idle GPU draws a tenth of its power limit */

/* -- the state ------------------------------------------------------------------------------------------------------ */

/* A GPU, or a MIG instance of the GPU `parent`. The GPUs come first, so a GPU's place is its index. */
struct device { char uuid[96], name[96]; int parent, memory_mb, reserved_mb, major, minor, watts, nvlink, error, ecc, action; };
struct process { char device[96], kind[16]; unsigned pid; int memory_mb, utilization, watts; };
struct nvmlEventSet_st { uint64_t devices; int next; };

static __thread struct {
    char version[32];
    int cuda, init_error, hangs, devices, gpus, xids, processes;
    struct device device[MAX_DEVICES];
    struct { int gpu, number; } xid[MAX_XIDS];
    struct process process[MAX_PROCESSES];
} now;
static int users, was_initialized;

static const char *beside_library(const char *name) {
    static __thread char path[PATH_MAX];
    Dl_info library;
    dladdr(&users, &library);
    snprintf(path, sizeof path, "%.*s/%s", (int)(strrchr(library.dli_fname, '/') - library.dli_fname), library.dli_fname, name);
    return path;
}

static int read_state(void) {
    FILE *file = fopen(beside_library("state"), "re");
    if (!file) return 0;
    now.devices = now.gpus = now.xids = 0;
    for (char line[512]; fgets(line, sizeof line, file);) {
        struct device *d = &now.device[now.devices];
        sscanf(line, "driver %31s %d %d %d", now.version, &now.cuda, &now.init_error, &now.hangs);
        if (now.xids < MAX_XIDS) now.xids += sscanf(line, "xid %d %d", &now.xid[now.xids].gpu, &now.xid[now.xids].number) == 2;
        if (now.devices < MAX_DEVICES && sscanf(line, "device %95s %d %d %d %d.%d %d %d %d %d %d %95[^\n]", d->uuid, &d->parent,
                &d->memory_mb, &d->reserved_mb, &d->major, &d->minor, &d->watts, &d->nvlink, &d->error, &d->ecc, &d->action, d->name) == 12) {
            now.devices++;
            now.gpus += d->parent < 0;
        }
    }
    fclose(file);
    return 1;
}

static nvmlReturn_t load(void) {
    while (read_state()) {
        if (!now.hangs) return NVML_SUCCESS;
        usleep(50000);
    }
    return NVML_ERROR_DRIVER_NOT_LOADED;
}

static int is_alive(unsigned pid) {
    if (pid >= INVISIBLE_PIDS) return 1;
    char text[512];
    snprintf(text, sizeof text, "/proc/%u/stat", pid);
    FILE *file = fopen(text, "re");
    if (!file) return 0;
    char *name_end = fgets(text, sizeof text, file) ? strrchr(text, ')') : NULL;
    fclose(file);
    return name_end && name_end[2] != 'Z';
}

/* Reads the living processes on a device, which their files name by its index or the start of its UUID. */
static void read_processes(const struct device *d) {
    char index[16];
    snprintf(index, sizeof index, "%d", (int)(d - now.device));
    glob_t files;
    now.processes = 0;
    if (glob(beside_library("processes/*"), 0, NULL, &files)) return;
    for (size_t n = 0; n < files.gl_pathc && now.processes < MAX_PROCESSES; n++) {
        FILE *file = fopen(files.gl_pathv[n], "re");
        if (!file) continue;
        while (now.processes < MAX_PROCESSES) {
            struct process *p = &now.process[now.processes];
            if (fscanf(file, "%95s %u %15s %d %d %d", p->device, &p->pid, p->kind, &p->memory_mb, &p->utilization, &p->watts) != 6) break;
            now.processes += (!strcmp(p->device, index) || !strncmp(p->device, d->uuid, strlen(p->device))) && is_alive(p->pid);
        }
        fclose(file);
    }
    globfree(&files);
}

static struct process all_processes(const struct device *d) {
    struct process sum = {0};
    read_processes(d);
    for (struct process *p = now.process; p < now.process + now.processes; p++) {
        sum.memory_mb += abs(p->memory_mb);
        sum.utilization += p->utilization;
        sum.watts += p->watts;
    }
    return sum;
}

static int least(int a, int b) { return a < b ? a : b; }
static nvmlDevice_t handle_of(int place) { return (nvmlDevice_t)(uintptr_t)(place + 1); }

/* The place of a GPU's MIG instance, or -1. */
static int instance(const struct device *gpu, unsigned n) {
    for (int place = now.gpus; place < now.devices; place++)
        if (now.device[place].parent == gpu - now.device && !n--) return place;
    return -1;
}

static nvmlReturn_t begin(void) { return users ? load() : NVML_ERROR_UNINITIALIZED; }

/* Every call on the handle of a lost GPU fails. */
static nvmlReturn_t find(nvmlDevice_t handle, struct device **d) {
    nvmlReturn_t error = begin();
    uintptr_t place = (uintptr_t)handle - 1;
    if (error) return error;
    if (place >= (uintptr_t)now.devices) return NVML_ERROR_INVALID_ARGUMENT;
    *d = &now.device[place];
    return now.device[(*d)->parent < 0 ? (int)place : (*d)->parent].error;
}

#define TRY(call) do { nvmlReturn_t error = (call); if (error) return error; } while (0)
#define REQUIRE(condition, error) do { if (!(condition)) return NVML_ERROR_##error; } while (0)
#define DEVICE struct device *d; TRY(find(device, &d))
#define GPU DEVICE; REQUIRE(d->parent < 0, INVALID_ARGUMENT)
#define UNDIVIDED_GPU GPU; REQUIRE(instance(d, 0) < 0, NOT_SUPPORTED)

static nvmlReturn_t copy(char *to, unsigned length, const char *text) {
    REQUIRE(strlen(text) < length, INSUFFICIENT_SIZE);
    strcpy(to, text);
    return NVML_SUCCESS;
}

/* -- the driver ----------------------------------------------------------------------------------------------------- */

/* After an upgrade, a process that has loaded the old library keeps working. */
nvmlReturn_t nvmlInitWithFlags(unsigned flags) {
    TRY(load());
    if (!was_initialized) TRY(now.init_error);
    was_initialized = 1;
    users++;
    return NVML_SUCCESS;
}
nvmlReturn_t nvmlInit_v2(void) { return nvmlInitWithFlags(0); }
nvmlReturn_t nvmlShutdown(void) { REQUIRE(users, UNINITIALIZED); users--; return NVML_SUCCESS; }
const char *nvmlErrorString(nvmlReturn_t result) {
    return result == NVML_ERROR_LIB_RM_VERSION_MISMATCH ? "Driver/library version mismatch"
         : result == NVML_ERROR_DRIVER_NOT_LOADED ? "Driver Not Loaded" : "Unknown Error";
}
nvmlReturn_t nvmlSystemGetDriverVersion(char *version, unsigned length) { TRY(begin()); return copy(version, length, now.version); }
nvmlReturn_t nvmlSystemGetCudaDriverVersion(int *version) { TRY(begin()); *version = now.cuda; return NVML_SUCCESS; }
nvmlReturn_t nvmlDeviceGetCount_v2(unsigned *count) { TRY(begin()); *count = now.gpus; return NVML_SUCCESS; }

nvmlReturn_t nvmlDeviceGetHandleByIndex_v2(unsigned index, nvmlDevice_t *found) {
    nvmlDevice_t device = handle_of(index);
    GPU;
    *found = device;
    return NVML_SUCCESS;
}

/* -- what a GPU is -------------------------------------------------------------------------------------------------- */

nvmlReturn_t nvmlDeviceGetUUID(nvmlDevice_t device, char *uuid, unsigned length) { DEVICE; return copy(uuid, length, d->uuid); }
nvmlReturn_t nvmlDeviceGetName(nvmlDevice_t device, char *name, unsigned length) { DEVICE; return copy(name, length, d->name); }

static nvmlReturn_t address(int index, nvmlPciInfo_t *pci) {
    *pci = (nvmlPciInfo_t){.domain = 0xFA4E, .bus = index + 1}; /* in a domain that the real machine does not have */
    snprintf(pci->busId, sizeof pci->busId, NVML_DEVICE_PCI_BUS_ID_FMT, NVML_DEVICE_PCI_BUS_ID_FMT_ARGS(pci));
    return NVML_SUCCESS;
}
nvmlReturn_t nvmlDeviceGetPciInfo_v3(nvmlDevice_t device, nvmlPciInfo_t *pci) { GPU; return address(d - now.device, pci); }

nvmlReturn_t nvmlDeviceGetCudaComputeCapability(nvmlDevice_t device, int *major, int *minor) {
    GPU;
    *major = d->major;
    *minor = d->minor;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetMigMode(nvmlDevice_t device, unsigned *current, unsigned *pending) {
    GPU;
    *current = *pending = instance(d, 0) < 0 ? NVML_DEVICE_MIG_DISABLE : NVML_DEVICE_MIG_ENABLE;
    return NVML_SUCCESS;
}
nvmlReturn_t nvmlDeviceGetMaxMigDeviceCount(nvmlDevice_t device, unsigned *count) { GPU; *count = MAX_INSTANCES; return NVML_SUCCESS; }

nvmlReturn_t nvmlDeviceGetMigDeviceHandleByIndex(nvmlDevice_t device, unsigned index, nvmlDevice_t *found) {
    GPU;
    REQUIRE(instance(d, index) >= 0, NOT_FOUND);
    *found = handle_of(instance(d, index));
    return NVML_SUCCESS;
}

/* Link n leads to the nth other GPU that has NVLink. */
static int peer(const struct device *gpu, unsigned link) {
    for (int index = 0; gpu->nvlink && index < now.gpus; index++)
        if (index != gpu - now.device && now.device[index].nvlink && !link--) return index;
    return -1;
}
#define LINK GPU; REQUIRE(peer(d, link) >= 0, NOT_SUPPORTED)
nvmlReturn_t nvmlDeviceGetNvLinkState(nvmlDevice_t device, unsigned link, nvmlEnableState_t *active) { LINK; *active = NVML_FEATURE_ENABLED; return NVML_SUCCESS; }
nvmlReturn_t nvmlDeviceGetNvLinkRemotePciInfo_v2(nvmlDevice_t device, unsigned link, nvmlPciInfo_t *pci) { LINK; return address(peer(d, link), pci); }

nvmlReturn_t nvmlDeviceGetNvLinkRemoteDeviceType(nvmlDevice_t device, unsigned link, nvmlIntNvLinkDeviceType_t *type) {
    LINK;
    *type = NVML_NVLINK_DEVICE_TYPE_GPU;
    return NVML_SUCCESS;
}

/* -- how it is used ------------------------------------------------------------------------------------------------- */

nvmlReturn_t nvmlDeviceGetMemoryInfo_v2(nvmlDevice_t device, nvmlMemory_v2_t *memory) {
    DEVICE;
    REQUIRE(memory->version == nvmlMemory_v2, ARGUMENT_VERSION_MISMATCH);
    memory->total = d->memory_mb * MIB;
    memory->reserved = d->reserved_mb * MIB;
    memory->used = least(all_processes(d).memory_mb, d->memory_mb - d->reserved_mb) * MIB;
    memory->free = memory->total - memory->reserved - memory->used;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetUtilizationRates(nvmlDevice_t device, nvmlUtilization_t *rates) {
    UNDIVIDED_GPU;
    rates->gpu = least(all_processes(d).utilization, 100);
    rates->memory = rates->gpu / 2;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetPowerUsage(nvmlDevice_t device, unsigned *milliwatts) {
    GPU;
    *milliwatts = 1000 * least(d->watts / IDLE_SHARE + all_processes(d).watts, d->watts);
    return NVML_SUCCESS;
}
nvmlReturn_t nvmlDeviceGetEnforcedPowerLimit(nvmlDevice_t device, unsigned *milliwatts) { GPU; *milliwatts = 1000 * d->watts; return NVML_SUCCESS; }

nvmlReturn_t nvmlDeviceGetTemperature(nvmlDevice_t device, nvmlTemperatureSensors_t sensor, unsigned *celsius) {
    GPU;
    REQUIRE(sensor == NVML_TEMPERATURE_GPU, INVALID_ARGUMENT);
    *celsius = 35;
    return NVML_SUCCESS;
}

/* A negative memory_mb is in use, but not reported for the process. */
static nvmlReturn_t list(nvmlDevice_t device, const char *kind, unsigned *count, nvmlProcessInfo_t *infos) {
    DEVICE;
    unsigned capacity = *count;
    read_processes(d);
    *count = 0;
    for (struct process *p = now.process; p < now.process + now.processes; p++) {
        if (!strstr(p->kind, kind) || ++*count > capacity) continue;
        unsigned long long used = p->memory_mb < 0 ? (unsigned long long)NVML_VALUE_NOT_AVAILABLE : p->memory_mb * MIB;
        infos[*count - 1] = (nvmlProcessInfo_t){.pid = p->pid, .usedGpuMemory = used, .gpuInstanceId = ~0u, .computeInstanceId = ~0u};
    }
    return *count > capacity ? NVML_ERROR_INSUFFICIENT_SIZE : NVML_SUCCESS;
}
nvmlReturn_t nvmlDeviceGetComputeRunningProcesses_v3(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_t *infos) { return list(device, "C", count, infos); }
nvmlReturn_t nvmlDeviceGetGraphicsRunningProcesses_v3(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_t *infos) { return list(device, "G", count, infos); }
nvmlReturn_t nvmlDeviceGetMPSComputeRunningProcesses_v3(nvmlDevice_t device, unsigned *count, nvmlProcessInfo_t *infos) { return list(device, "M", count, infos); }

/* Only a process that is busy has a sample, and there is a new one at every call. */
nvmlReturn_t nvmlDeviceGetProcessUtilization(nvmlDevice_t device, nvmlProcessUtilizationSample_t *samples, unsigned *count, unsigned long long since) {
    UNDIVIDED_GPU;
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    unsigned long long microseconds = time.tv_sec * 1000000ull + time.tv_nsec / 1000;
    unsigned capacity = samples ? *count : 0;
    read_processes(d);
    *count = 0;
    for (struct process *p = now.process; p < now.process + now.processes; p++)
        if (p->utilization && strcmp(p->kind, "-") && microseconds > since && ++*count <= capacity)
            samples[*count - 1] = (nvmlProcessUtilizationSample_t){.pid = p->pid, .timeStamp = microseconds, .smUtil = p->utilization};
    REQUIRE(*count, NOT_FOUND);
    return *count > capacity ? NVML_ERROR_INSUFFICIENT_SIZE : NVML_SUCCESS;
}

/* -- its errors ----------------------------------------------------------------------------------------------------- */

nvmlReturn_t nvmlDeviceGetTotalEccErrors(nvmlDevice_t device, nvmlMemoryErrorType_t type, nvmlEccCounterType_t counter, unsigned long long *count) {
    GPU;
    *count = type == NVML_MEMORY_ERROR_TYPE_UNCORRECTED && counter == NVML_VOLATILE_ECC ? d->ecc : 0;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetRemappedRows(nvmlDevice_t device, unsigned *corrected, unsigned *uncorrected, unsigned *pending, unsigned *failed) {
    GPU;
    *corrected = *uncorrected = *pending = *failed = 0;
    return NVML_SUCCESS;
}

/* The call succeeds even if a field does not. Such a field's value is undefined. */
nvmlReturn_t nvmlDeviceGetFieldValues(nvmlDevice_t device, int count, nvmlFieldValue_t *values) {
    GPU;
    for (nvmlFieldValue_t *field = values; field < values + count; field++) {
        int is_known = field->fieldId == NVML_FI_DEV_GET_GPU_RECOVERY_ACTION && atoi(now.version) >= 565;
        field->nvmlReturn = is_known ? NVML_SUCCESS : NVML_ERROR_INVALID_ARGUMENT;
        field->valueType = NVML_VALUE_TYPE_UNSIGNED_INT;
        field->value.ullVal = ~0ull;
        if (is_known) field->value.uiVal = d->action;
    }
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetSupportedEventTypes(nvmlDevice_t device, unsigned long long *types) { GPU; *types = nvmlEventTypeXidCriticalError; return NVML_SUCCESS; }

/* A set receives only the events that occur after its creation. */
nvmlReturn_t nvmlEventSetCreate(nvmlEventSet_t *set) {
    TRY(begin());
    REQUIRE(*set = calloc(1, sizeof **set), MEMORY);
    (*set)->next = now.xids;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceRegisterEvents(nvmlDevice_t device, unsigned long long types, nvmlEventSet_t set) {
    GPU;
    REQUIRE(types == nvmlEventTypeXidCriticalError, NOT_SUPPORTED);
    set->devices |= 1ull << (d - now.device);
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlEventSetWait_v2(nvmlEventSet_t set, nvmlEventData_t *data, unsigned milliseconds) {
    for (unsigned waited = 0;; waited += 50) {
        TRY(begin());
        while (set->next < now.xids) {
            int gpu = now.xid[set->next].gpu, number = now.xid[set->next++].number;
            if (!(set->devices >> gpu & 1)) continue;
            *data = (nvmlEventData_t){.device = handle_of(gpu), .eventType = nvmlEventTypeXidCriticalError, .eventData = number};
            return NVML_SUCCESS;
        }
        REQUIRE(waited < milliseconds, TIMEOUT);
        usleep(50000);
    }
}
nvmlReturn_t nvmlEventSetFree(nvmlEventSet_t set) { free(set); return NVML_SUCCESS; }
