// Prepares a process's syncs for a power cut. Two files are its switches.
//
// While $CHAOS_SLOW_SYNCS exists, a sync returns late, so that writes queue up. The delay follows the
// sync, which would otherwise also save the writes that came after it. It varies, so that the nodes fall
// out of step and one node's batch reaches the next batch of another.
//
// While $CHAOS_HUNG_SYNCS exists, a sync does not begin. It appends a byte to that file instead.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <unistd.h>

// Less than the default of `timeouts.replica`.
#define DELAY_MS_MAX 200

static int is_hung(void) {
    int fd = open(getenv("CHAOS_HUNG_SYNCS"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (fd < 0) return 0;
    ssize_t written = write(fd, ".", 1);
    close(fd);
    return written == 1;
}

static int stalled(long call, int fd) {
    while (is_hung()) usleep(100 * 1000);
    int is_slow = access(getenv("CHAOS_SLOW_SYNCS"), F_OK) == 0;
    if (syscall(call, fd) != 0) return -1;
    unsigned random;
    if (is_slow && getrandom(&random, sizeof random, 0) > 0) usleep(random % DELAY_MS_MAX * 1000);
    return 0;
}

int fsync(int fd) { return stalled(SYS_fsync, fd); }
int fdatasync(int fd) { return stalled(SYS_fdatasync, fd); }
