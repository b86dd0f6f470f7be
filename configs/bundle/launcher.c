/*
 * Starts one of Debian's programs in a bundle, with the bundle's loader and libraries. An ELF file cannot name its
 * loader by a relative path. For a launcher at bin/NAME:
 *
 *   loader/NAME  is a copy of ld.so(8). It has the program's name, because /proc/PID/exe and ps(1) show the loader.
 *   lib/NAME     is the program, beside all libraries.
 *
 * This is C because Go's runtime would unblock the signals that the agent has blocked for QEMU.
 */
#define _GNU_SOURCE
#include <err.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { CANNOT_START = 127 };

static __attribute__((format(printf, 1, 2))) char *format(const char *pattern, ...)
{
	char *text;
	va_list values;

	va_start(values, pattern);
	if (vasprintf(&text, pattern, values) < 0)
		err(CANNOT_START, "format a path");
	va_end(values);
	return text;
}

/* Many variables make the loader or a library load code of the host, so only these few pass. */
static int passes(const char *variable)
{
	static const char *const prefixes[] = {"TMPDIR=", "E2FSPROGS_FAKE_TIME=", "FERMATA_"};

	for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++)
		if (strncmp(variable, prefixes[i], strlen(prefixes[i])) == 0)
			return 1;
	return 0;
}

/* Removes the last element from a path, and returns it. */
static char *cut(char *path)
{
	char *slash = strrchr(path, '/');

	if (!slash)
		errx(CANNOT_START, "this program is in no bundle");
	*slash = '\0';
	return slash + 1;
}

int main(int argc, char **argv)
{
	static char dir[PATH_MAX];
	size_t variables = 0;

	if (argc < 1 || readlink("/proc/self/exe", dir, sizeof dir - 1) < 0)
		err(CANNOT_START, "read /proc/self/exe");
	const char *name = cut(dir);
	cut(dir);

	while (environ[variables])
		variables++;
	char *env[variables + 3], **e = env;
	for (size_t i = 0; i < variables; i++)
		if (passes(environ[i]))
			*e++ = environ[i];
	*e++ = format("QEMU_MODULE_DIR=%s/lib", dir);
	*e++ = format("MKE2FS_CONFIG=%s/mke2fs.conf", dir);
	*e = NULL;

	char *args[argc + 7], **a = args;
	*a++ = argv[0];
	*a++ = "--inhibit-cache";
	*a++ = "--library-path";
	*a++ = "$ORIGIN"; /* the loader would split a path at its colons */
	*a++ = format("%s/lib/%s", dir, name);
	for (int i = 1; i < argc; i++)
		*a++ = argv[i];
	if (strncmp(name, "qemu-", strlen("qemu-")) == 0) { /* last, so that the caller's directories come first */
		*a++ = "-L";
		*a++ = format("%s/firmware", dir);
	}
	*a = NULL;

	const char *loader = format("%s/loader/%s", dir, name);
	execve(loader, args, env);
	err(CANNOT_START, "start %s", loader);
}
