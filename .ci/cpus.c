/* Preloaded by .ci/many-cores: every process sees MANY_CORES CPUs. */
#define _GNU_SOURCE
#include <sched.h>
#include <stdlib.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    (void)pid;
    const char *cores = getenv("MANY_CORES");
    CPU_ZERO_S(size, set);
    for (int cpu = 0; cpu < (cores ? atoi(cores) : 1); cpu++) CPU_SET_S(cpu, size, set);
    return 0;
}
