// While the file $CHAOS_HUNG_SYNCS exists, a sync does not begin. It appends bytes to that file instead.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_hung(void) {
    int fd = open(getenv("CHAOS_HUNG_SYNCS"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (fd < 0) return 0;
    ssize_t written = write(fd, ".", 1);
    close(fd);
    return written == 1;
}

static int stalled(long call, int fd) {
    while (is_hung()) usleep(100 * 1000);
    return syscall(call, fd);
}

int fsync(int fd) { return stalled(SYS_fsync, fd); }
int fdatasync(int fd) { return stalled(SYS_fdatasync, fd); }
