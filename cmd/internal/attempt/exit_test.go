package attempt

import (
	"io"
	"strings"
	"testing"
)

const noStatus = -1

// statusOn returns the status that a guest gives its job by printing output and powering off.
func statusOn(output string, out io.Writer) int {
	c := &console{watcher: newWatcher(Config{Console: out, Notice: func(string, ...any) {}}, "c")}
	for i := range len(output) { // a serial port delivers single bytes
		c.add([]byte(output[i : i+1]))
	}
	c.flush()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.told {
		return noStatus
	}
	return c.status
}

func TestConsole_FindsTheStatusAmongOtherOutput(t *testing.T) {
	for output, want := range map[string]int{
		"fermata-exit 0\n":       0,
		"fermata-exit 3\r\n":     3,
		"\rfermata-exit 3\r\r\n": 3,
		"fermata-exit 3":         3,
		"fermata-exit 999\n":     255,

		"[   12.345678] fermata-exit 4\r\n":                                4,
		"[   12.345678][  T301] fermata-exit 4\r\n":                        4,
		"[   61.004211] cloud-init[812]: fermata-exit 5\r\n":               5,
		"Dec 26 20:00:01 debian run.sh[77]: fermata-exit 5\r\n":            5,
		"2026-12-26T20:00:01.5+00:00 debian sh[77]: fermata-exit 5\r\n":    5,
		"\x1b[0;1;32mfermata-exit 6\x1b[0m \r\n":                           6,
		"\x1b]104\a\x1b[!p\x1b[?7h\x00fermata-exit 6\r\n":                  6,
		"debian login: fermata-exit 7\r\n":                                 7,
		"debian login: [   61.004211] cloud-init[812]: fermata-exit 7\n":   7,
		"\x1b[?2004hroot@debian:~# fermata-exit 7\r\n":                     7,
		"[root@rocky ~]# fermata-exit 7\r\n":                               7,
		"/ # fermata-exit 7\r\n":                                           7,
		"99% done\r\x1b[Kfermata-exit 8\r\n":                               8,
		"[ ***  ] Job a.service/start running (9s / 1min)fermata-exit 8\n": 8,

		"fermata-ex[    9.000001] eth0: link up\r\nit 9\r\n":                   9,
		"fermata-exit 1[    9.000001] a\r\n[    9.000002] b\r\n2\r\n":          12,
		"fermata-exit 9[    9.000001] reboot: Power down\r\n":                  9,
		"fermata-exit 9[\x1b[0;32m  OK  \x1b[0m] Stopped cron.service\r\n\r\n": 9,
		"fermata-exit 0\nfermata-exit 2\n":                                     2,

		"+ echo fermata-exit 0\r\n":                                    noStatus,
		"+ echo 'fermata-exit 0'\r\n":                                  noStatus,
		"+ echo [    9.000001] eth0: link up\r\nfermata-exit 0\r\n":    noStatus,
		"root@debian:~# echo fermata-exit 0\r\n":                       noStatus,
		"[   61.004211] cloud-init[812]: + echo fermata-exit 0\r\n":    noStatus,
		"[    0.000000] Command line: init=/run -- fermata-exit 0\r\n": noStatus,
		"[  OK  ] Started /bin/echo fermata-exit 0\r\n":                noStatus,
		"sudo[9]: root : COMMAND=/bin/echo fermata-exit 0\r\n":         noStatus,
		"# fermata-exit 0\r\n":                                         noStatus,
		"usage: fermata-exit 0\r\n":                                    noStatus,
		"fermata-exit 0 ends the job\r\n":                              noStatus,
		"fermata-exit 1000\r\n":                                        noStatus,
	} {
		if got := statusOn(output, io.Discard); got != want {
			t.Errorf("%q: status %d, want %d", output, got, want)
		}
	}
}

func TestConsole_CopiesAllButTheStatus(t *testing.T) {
	var out strings.Builder
	statusOn("result 42\r\nfermata-exit 0\r\nlast words", &out)
	if want := "result 42\nlast words\n"; out.String() != want {
		t.Errorf("the job's output is %q, want %q", out.String(), want)
	}
}
