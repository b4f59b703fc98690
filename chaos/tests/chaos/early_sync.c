// Makes a node acknowledge one sync early. A sync of the committer's thread waits only for the
// previous one, and then runs in the background. SIGKILL loses nothing by that, but a power cut can.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdint.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

static int real_fdatasync(int fd) {
    int (*next)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return next(fd);
}

static void *sync_and_close(void *descriptor) {
    real_fdatasync((int)(intptr_t)descriptor);
    close((int)(intptr_t)descriptor);
    return NULL;
}

int fdatasync(int fd) {
    static pthread_t previous;
    static int has_previous;
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    if (strcmp(thread, "commit") != 0) return real_fdatasync(fd);
    if (has_previous) pthread_join(previous, NULL);
    has_previous = pthread_create(&previous, NULL, sync_and_close, (void *)(intptr_t)dup(fd)) == 0;
    return has_previous ? 0 : -1;
}
