// This library is preloaded into redis-server to control its wall clock. The
// file named by REDISTEST_CLOCK holds two native 64-bit integers: an offset from
// the machine's clock in seconds, and a frozen time in microseconds since 1970,
// or 0 if the clock is running. The file is mapped, so changes apply at once.
// The monotonic clock is unaffected, as when an administrator sets the time.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct setting {
	int64_t offset, still;
};

static volatile struct setting none, *set = &none;

// The C library reads a clock much faster than a system call does. But the
// allocator reads it before the constructor has run.
static int (*read_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_setting(void)
{
	const char *name = getenv("REDISTEST_CLOCK");
	int fd = name ? open(name, O_RDONLY) : -1;
	void *p = fd < 0 ? MAP_FAILED : mmap(NULL, sizeof *set, PROT_READ, MAP_SHARED, fd, 0);
	if (p == MAP_FAILED)
		abort();
	set = p;
	read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t id, struct timespec *ts)
{
	int rc = read_clock ? read_clock(id, ts) : syscall(SYS_clock_gettime, id, ts);
	int64_t still = set->still;
	if (rc != 0 || id != CLOCK_REALTIME)
		return rc;
	ts->tv_sec += set->offset;
	if (still != 0) {
		ts->tv_sec = still / 1000000;
		ts->tv_nsec = still % 1000000 * 1000;
	}
	return rc;
}

int gettimeofday(struct timeval *restrict tv, void *restrict tz)
{
	struct timespec ts;
	int rc = clock_gettime(CLOCK_REALTIME, &ts);
	(void)tz; // obsolete
	tv->tv_sec = ts.tv_sec;
	tv->tv_usec = ts.tv_nsec / 1000;
	return rc;
}

time_t time(time_t *t)
{
	struct timespec ts;
	clock_gettime(CLOCK_REALTIME, &ts);
	if (t)
		*t = ts.tv_sec;
	return ts.tv_sec;
}

// Valkey 9 extrapolates the wall clock for up to a millisecond if /proc/cpuinfo
// lists a constant time stamp counter. Hiding the file makes it read the clock.
FILE *fopen64(const char *restrict name, const char *restrict mode)
{
	if (strcmp(name, "/proc/cpuinfo") == 0) {
		errno = ENOENT;
		return NULL;
	}
	FILE *(*next)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen64");
	return next(name, mode);
}

FILE *fopen(const char *restrict name, const char *restrict mode)
{
	return fopen64(name, mode);
}
