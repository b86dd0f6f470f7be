// The probe prints what a program can see of its container, one fact in each line. It is static and in C, so nothing
// changes its signals, limits or descriptors before it looks at them.
//
//	probe [-as LABEL] [-ranks] ARGUMENT...
//
// -as labels the answer. -ranks then starts the probe in the guest g2, by srun and by ssh. If the kernel's command
// line has "probe.stay=1", a probe without a label never ends, so that its guest accepts logins.
#define _GNU_SOURCE
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/magic.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <sys/wait.h>
#include <unistd.h>

#define FACT(format, ...) printf("\nprobe| " format, ##__VA_ARGS__)
#define EACH(name, ...) for (const char **at = (const char *[]){__VA_ARGS__, NULL}, *name; (name = *at); at++)
#define MQUEUE_MAGIC 0x19800202 // statfs(2)

static char host[HOST_NAME_MAX + 1];

// escaped prints n bytes in one line. Those in also are written in hex, too.
static void escaped(const char *text, size_t n, const char *also) {
	for (const unsigned char *c = (const unsigned char *)text; n > 0; n--, c++)
		printf(isprint(*c) && *c != '\\' && !strchr(also, *c) ? "%c" : "\\x%02x", *c);
}

static void quoted(const char *text) {
	printf(" \"");
	escaped(text, strlen(text), "\"");
	printf("\"");
}

static const char *outcome(int failed) { return failed ? strerrorname_np(errno) : "ok"; }

// content returns the beginning of a file until the next call, or NULL.
static char *content(const char *path) {
	static char text[1 << 16];
	int fd = open(path, O_RDONLY);
	if (fd < 0) return NULL;
	ssize_t n = read(fd, text, sizeof text - 1);
	close(fd);
	text[n < 0 ? 0 : n] = 0;
	return text;
}

static int has_word(const char *path, const char *word) {
	char *text = content(path);
	for (char *w; text && (w = strsep(&text, " \t\n"));)
		if (!strcmp(w, word)) return 1;
	return 0;
}

static const char *directory(const char *path) {
	struct stat st;
	if (!path || stat(path, &st) || !S_ISDIR(st.st_mode)) return "missing";
	return access(path, W_OK) ? "read-only" : "writable";
}

static void descriptors(void) {
	for (int fd = 0; fd < 256; fd++) {
		struct stat st;
		if (fstat(fd, &st)) continue;
		FACT("fd.%d %s", fd,
		     isatty(fd)                                           ? "terminal"
		     : S_ISFIFO(st.st_mode)                               ? "pipe"
		     : S_ISSOCK(st.st_mode)                               ? "socket"
		     : S_ISCHR(st.st_mode) && st.st_rdev == makedev(1, 3) ? "null"
		                                                          : "file");
	}
}

static void environment(void) {
	for (char **v = environ; *v; v++) {
		char *end = strchrnul(*v, '='), *value = *end ? end + 1 : end;
		FACT("env.");
		escaped(*v, end - *v, " ");
		if (strcmp(value, host)) quoted(value);
		else printf(" the host's name");
	}
}

static void identity(void) {
	FACT("user %d %d", getuid(), geteuid());
	FACT("group %d %d", getgid(), getegid());
	gid_t groups[256];
	int n = getgroups(256, groups); // the kernel keeps them sorted
	FACT("groups %d", getegid());
	for (int i = 0; i < n; i++)
		if (groups[i] != getegid()) printf(" %d", groups[i]);

	const char *name = "none";
	char found[64], *text = content("/etc/passwd");
	unsigned uid;
	for (char *line; text && name != found && (line = strsep(&text, "\n"));)
		if (sscanf(line, "%63[^:]:%*[^:]:%u", found, &uid) == 2 && uid == getuid()) name = found;
	FACT("user.name %s", name);
	text = content("/proc/self/status");
	FACT("capabilities %s", text && strstr(text, "CapEff:\t0000000000000000") ? "none" : "some");
	FACT("first-process %s", getpid() == 1 ? "yes" : "no");
}

static void places(void) {
	char path[PATH_MAX];
	const char *home = getenv("HOME");
	FACT("home %s", directory(home));
	snprintf(path, sizeof path, "%s/.solverrc", home ? home : "");
	FACT("home.solverrc %s", outcome(access(path, R_OK)));
	FACT("dir");
	quoted(getcwd(path, sizeof path) ? path : "");
	FACT("dir.access %s", directory("."));
	mode_t mask = umask(0);
	umask(mask);
	FACT("umask %03o", mask);

	const char *found = "none";
	char *dirs = getenv("PATH") ? strdup(getenv("PATH")) : NULL;
	for (char *dir; dirs && found != path && (dir = strsep(&dirs, ":"));) {
		snprintf(path, sizeof path, "%s/sort", *dir ? dir : ".");
		if (!access(path, X_OK)) found = path;
	}
	FACT("sort %s", found);
}

// limits leaves out those that the kernel derives from the size of the memory.
static void limits(void) {
	const struct {
		const char *name;
		int resource;
	} all[] = {{"nofile", RLIMIT_NOFILE}, {"stack", RLIMIT_STACK}, {"core", RLIMIT_CORE}, {"memlock", RLIMIT_MEMLOCK},
	           {"fsize", RLIMIT_FSIZE},   {"as", RLIMIT_AS}};
	for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
		struct rlimit l = {0};
		getrlimit(all[i].resource, &l);
		FACT("limit.%s %ld %ld", all[i].name, (long)l.rlim_cur, (long)l.rlim_max); // -1 is unlimited
	}
}

static void signals(void) {
	sigset_t blocked;
	sigprocmask(SIG_BLOCK, NULL, &blocked);
	FACT("signals default");
	for (int s = 1; s < NSIG; s++) {
		struct sigaction action;
		if (!sigaction(s, NULL, &action) && action.sa_handler == SIG_IGN) printf(", %d ignored", s);
		if (sigismember(&blocked, s) == 1) printf(", %d blocked", s);
	}
}

static const char *opens(const char *path, int flags) {
	int fd = open(path, flags | O_NOCTTY | O_NONBLOCK);
	return outcome(fd < 0 || close(fd));
}

static void devices(void) {
	FACT("devices");
	EACH(path, "/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom")
		printf(" %s=%s", path + strlen("/dev/"), opens(path, O_RDWR));
	FACT("/dev/tty %s", opens("/dev/tty", O_RDWR));
	FACT("/dev/fd %s", directory("/dev/fd/."));
	FACT("/dev/stdin %s", opens("/dev/stdin", O_RDONLY));
	FACT("/dev/stdout %s", opens("/dev/stdout", O_WRONLY));
	FACT("/dev/stderr %s", opens("/dev/stderr", O_WRONLY));
	int master = posix_openpt(O_RDWR | O_NOCTTY);
	FACT("/dev/ptmx %s", master < 0 || unlockpt(master) ? outcome(1) : opens(ptsname(master), O_RDWR));
	close(master);
}

static void mounts(void) {
	const struct {
		const char *path;
		long magic;
	} all[] = {{"/proc", PROC_SUPER_MAGIC}, {"/sys", SYSFS_MAGIC},         {"/dev/pts", DEVPTS_SUPER_MAGIC},
	           {"/dev/shm", TMPFS_MAGIC},   {"/dev/mqueue", MQUEUE_MAGIC}, {"/sys/fs/cgroup", CGROUP2_SUPER_MAGIC}};
	FACT("mounts");
	for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
		struct statfs fs;
		if (!statfs(all[i].path, &fs) && fs.f_type == all[i].magic) printf(" %s", all[i].path);
	}
	EACH(path, "/dev/shm", "/tmp", "/var/tmp") FACT("%s %s", path, directory(path));
	FACT("/etc/mtab %s", has_word("/etc/mtab", "/proc") ? "has /proc" : content("/etc/mtab") ? "stale" : "missing");
	FACT("/etc/hosts%s%s", has_word("/etc/hosts", "localhost") ? " localhost" : "",
	     has_word("/etc/hosts", host) ? " host" : "");
	FACT("/etc/hostname %s", has_word("/etc/hostname", host) ? "host" : "other");
	FACT("/etc/resolv.conf %s", opens("/etc/resolv.conf", O_RDONLY));
}

// binds tries a socket on the loopback address. It sends nothing.
static const char *binds(int type, int protocol, int port) {
	struct sockaddr_in at = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
	int fd = socket(AF_INET, type, protocol);
	const char *result = outcome(fd < 0 || bind(fd, (struct sockaddr *)&at, sizeof at));
	close(fd);
	return result;
}

static void network(void) {
	FACT("net.port80 %s", binds(SOCK_STREAM, 0, 80));
	FACT("net.icmp %s", binds(SOCK_DGRAM, IPPROTO_ICMP, 0));
}

// start runs a command that ends with the probe's own arguments, and waits for it.
static void start(char **command, char **args) {
	char *line[64] = {0};
	int n = 0;
	while (*command) line[n++] = *command++;
	while (*args && n < 63) line[n++] = *args++;
	if (fork() == 0) {
		execvp(line[0], line);
		perror(line[0]);
		_exit(127);
	}
	wait(NULL);
}

int main(int argc, char **argv) {
	(void)argc;
	static char buffer[1 << 16]; // one write, which nothing else interrupts
	setvbuf(stdout, buffer, _IOFBF, sizeof buffer);
	char **args = argv + 1, *label = NULL;
	if (args[0] && args[1] && !strcmp(args[0], "-as")) label = args[1], args += 2;
	int ranks = args[0] && !strcmp(args[0], "-ranks");
	args += ranks;
	gethostname(host, sizeof host - 1);

	FACT("begin %s", label ? label : "entry");
	FACT("args");
	quoted(argv[0]);
	for (char **a = args; *a; a++) quoted(*a);
	descriptors();
	environment();
	identity();
	places();
	limits();
	signals();
	devices();
	mounts();
	network();
	FACT("end %s\n", host);
	fflush(stdout);

	if (ranks) {
		start((char *[]){"srun", "--nodes=1", "--ntasks=1", "--nodelist=g2", "/probe", "-as", "srun", NULL}, args);
		start((char *[]){"ssh", "g2", "/probe", "-as", "ssh", NULL}, args);
	}
	while (!label && has_word("/proc/cmdline", "probe.stay=1")) pause();
	return 0;
}
