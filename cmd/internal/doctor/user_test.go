package doctor

import (
	"strings"
	"testing"
)

func TestUser_AsksForWhatThisMachineLacks(t *testing.T) {
	const sysctl, scope = "/proc/sys/vm/unprivileged_userfaultfd", "/proc/sys/kernel/yama/ptrace_scope"
	kvm := func(m machine) finding { return m.userKVM(t.Context()) }
	cpu := func(flags string) map[string]string {
		return map[string]string{"/proc/cpuinfo": "processor\t: 0\nflags\t\t: fpu " + flags + "\nbugs\t\t: none\n"}
	}
	for _, c := range []struct {
		name  string
		files map[string]string
		check func(machine) finding
		want  Status
		asks  string // empty: for nothing
	}{
		{"no module", cpu("svm"), kvm, Warn, `modprobe kvm_amd && echo 'KERNEL=="kvm", MODE="0666"' >/etc/udev/rules.d/`},
		{"no virtualisation", cpu("sse"), kvm, Warn, ""},
		{"a device", map[string]string{"/dev/userfaultfd": "", sysctl: "0"}, machine.forbiddenUserfaultfd, Warn,
			`KERNEL=="userfaultfd"`},
		{"no device", map[string]string{sysctl: "0"}, machine.forbiddenUserfaultfd, Warn,
			"sysctl vm.unprivileged_userfaultfd=1"},
		{"seccomp", map[string]string{sysctl: "1"}, machine.forbiddenUserfaultfd, Warn, ""},
		{"yama 1", map[string]string{scope: "1"}, machine.userPtrace, OK, ""},
		{"yama 2", map[string]string{scope: "2"}, machine.userPtrace, Warn, "sysctl kernel.yama.ptrace_scope=1"},
	} {
		got := c.check(host(t, c.files))
		if got.status != c.want || !strings.Contains(got.request, c.asks) || c.asks == "" && got.request != "" {
			t.Errorf("%s: %+v, want %s and the request %q", c.name, got, c.want, c.asks)
		}
	}
}
