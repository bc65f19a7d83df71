/* Stands in front of fsync and fdatasync, through LD_PRELOAD. See syncs.py. */
#include <errno.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>

/* Gets the descriptor of each sync, and returns 0 or the errno with which that sync fails. */
int (*on_sync)(int);

/* The real sync is left out, because its time depends on the disk and on what else uses that. */
int fsync(int descriptor) {
    const char *text = getenv("SYNC_MICROSECONDS");
    if (text) {
        long long nanoseconds = atoll(text) * 1000;
        struct timespec left = {nanoseconds / 1000000000, nanoseconds % 1000000000};
        /* By default Linux may let a sleep last 50 microseconds longer. */
        prctl(PR_SET_TIMERSLACK, 1);
        while (nanosleep(&left, &left) && errno == EINTR) {}
    }
    int error = on_sync ? on_sync(descriptor) : 0;
    if (!error) return 0;
    errno = error;
    return -1;
}

int fdatasync(int descriptor) { return fsync(descriptor); }
