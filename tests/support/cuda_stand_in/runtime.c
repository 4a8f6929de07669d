// A CUDA runtime with one device whose memory is the host's. It launches no kernels.
#include <stdlib.h>
#include <string.h>

#define SUCCEEDS(name) int name() { return 0; }
#define GIVES(name, type, value) int name(type *out) { *out = value; return 0; }
#define MEMORY_BYTES (16L << 30)
#define OUT_OF_MEMORY 2
#define NO_KERNEL_IMAGE 209

SUCCEEDS(cuInit)
SUCCEEDS(nvmlInit)
SUCCEEDS(cudaSetDevice)
SUCCEEDS(cudaDeviceSynchronize)
SUCCEEDS(cudaStreamSynchronize)
SUCCEEDS(cudaStreamWaitEvent)
SUCCEEDS(cudaStreamQuery)
SUCCEEDS(cudaEventRecord)
SUCCEEDS(cudaEventRecordWithFlags)
SUCCEEDS(cudaEventQuery)
SUCCEEDS(cudaEventSynchronize)
SUCCEEDS(cudaEventDestroy)
SUCCEEDS(cudaThreadExchangeStreamCaptureMode)
SUCCEEDS(cudaPeekAtLastError)

GIVES(nvmlDeviceGetCount_v2, int, 1)
GIVES(cudaGetDeviceCount, int, 1)
GIVES(cudaGetDevice, int, 0)
GIVES(cudaDriverGetVersion, int, 13000)
// A handle may be anything but 0.
GIVES(cudaEventCreateWithFlags, long, 8)
GIVES(cudaStreamCreateWithPriority, long, 8)
GIVES(cuCtxGetCurrent, long, 8)

// A kernel that sitecustomize.py has not replaced must not pass unnoticed.
static __thread int error;
int cudaLaunchKernel() { return error = NO_KERNEL_IMAGE; }
int __cudaPushCallConfiguration() { return error = NO_KERNEL_IMAGE; }

int cudaGetLastError() {
    int last = error;
    error = 0;
    return last;
}

int cudaMalloc(void **out, size_t size) { return posix_memalign(out, 512, size) ? OUT_OF_MEMORY : 0; }
int cudaHostAlloc(void **out, size_t size) { return cudaMalloc(out, size); }
int cudaFree(void *memory) { free(memory); return 0; }
int cudaFreeHost(void *memory) { return cudaFree(memory); }
int cudaMemcpyAsync(void *to, void *from, size_t size) { memmove(to, from, size); return 0; }
int cudaMemcpy(void *to, void *from, size_t size) { return cudaMemcpyAsync(to, from, size); }
int cudaMemGetInfo(size_t *unused, size_t *all) { *unused = *all = MEMORY_BYTES; return 0; }

int cudaStreamIsCapturing(void *stream, int *status) { return *status = 0; }
int cudaStreamGetCaptureInfo(void *stream, int *status) { return *status = 0; }
int cudaDeviceGetStreamPriorityRange(int *least, int *most) { *most = -1; return *least = 0; }
int cudaPointerGetAttributes(int *attributes) { return attributes[0] = attributes[1] = 0; }
int cuDevicePrimaryCtxGetState(int device, int *flags, int *active) { *active = 1; return *flags = 0; }

// The offsets are those of CUDA 13.
int cudaGetDeviceProperties(char *out) {
    memset(out, 0, 700);
    strcpy(out, "Stand-in");
    *(long *)(out + 288) = MEMORY_BYTES;
    *(int *)(out + 308) = 32; // the size of a warp
    *(int *)(out + 360) = 8;  // the major compute capability
    return 0;
}
