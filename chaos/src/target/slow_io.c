// Slows down a process's disk while the file $CHAOS_IO_SWITCH exists. With -DFSYNC_MS it delays every
// fsync. Otherwise it blocks every positioned read.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

// Appends a byte to the switch, so that its size counts the affected calls.
static int is_affected(void) {
    int fd = open(getenv("CHAOS_IO_SWITCH"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (fd < 0) return 0;
    ssize_t written = write(fd, ".", 1);
    close(fd);
    return written == 1;
}

#ifdef FSYNC_MS
static int sync_late(long call, int fd) {
    if (is_affected()) usleep(FSYNC_MS * 1000);
    return syscall(call, fd);
}

int fsync(int fd) { return sync_late(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_late(SYS_fdatasync, fd); }
#else
ssize_t pread64(int fd, void *buffer, size_t size, off64_t offset) {
    if (is_affected())
        while (access(getenv("CHAOS_IO_SWITCH"), F_OK) == 0) usleep(500 * 1000);
    return syscall(SYS_pread64, fd, buffer, size, offset);
}
#endif
