/* Preloaded by .ci/flakes: randomly delays the syncs and log writes of every `coterie` process. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Below the default replica timeout, so that a single delay leaves no hint. */
#define DELAY_MICROS_MAX 200000

static atomic_uint_fast64_t draws;

static void delay_one_in(unsigned odds) {
    const char *pass = getenv("FLAKES_PASS");
    if (!pass || strcmp(program_invocation_short_name, "coterie") != 0) return;
    uint64_t bits = strtoull(pass, NULL, 10) + ((uint64_t)getpid() << 32) + draws++;
    for (int round = 0; round < 3; round++) bits = (bits ^ bits >> 31) * 0x9e3779b97f4a7c15;
    if ((bits >> 48) % odds == 0) usleep((bits >> 16) % DELAY_MICROS_MAX);
}

int fsync(int fd) {
    delay_one_in(16);
    return (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    delay_one_in(16);
    return (int)syscall(SYS_fdatasync, fd);
}

ssize_t write(int fd, const void *bytes, size_t length) {
    if (fd == STDERR_FILENO) delay_one_in(4);
    return syscall(SYS_write, fd, bytes, length);
}
