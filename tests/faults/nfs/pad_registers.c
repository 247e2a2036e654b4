/* Lets User-Mode Linux 6.1 run on CPUs with AMX.
 *
 * It restores a process's vector registers from a buffer of a fixed size, but the host's kernel
 * expects the CPU's full size. This library pads the buffer with zeros. The padding covers only
 * AMX's registers, which nothing in the guest uses.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/uio.h>

static long (*real_ptrace)(int, ...);

/* The guest has one CPU, so one buffer is enough. */
static char padded[1 << 16];

__attribute__((constructor)) static void find_ptrace(void)
{
    real_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, int pid, void *address, void *data)
{
    if (request != PTRACE_SETREGSET || (long)address != NT_X86_XSTATE)
        return real_ptrace(request, pid, address, data);

    /* The host's kernel ignores what exceeds the CPU's size. */
    struct iovec *given = data, whole = {padded, sizeof padded};
    memcpy(padded, given->iov_base, given->iov_len);
    return real_ptrace(request, pid, address, &whole);
}
