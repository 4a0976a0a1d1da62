/* Stops the clocks of the program into which it is preloaded. No timer fires and all work seems to take no time, so the
 * program does the same work however slowly it runs. */

#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    (void)clock;
    /* Threads pass absolute deadlines to the kernel. In the year 2096, those never expire either. */
    *now = (struct timespec){.tv_sec = 4000000000};
    return 0;
}
