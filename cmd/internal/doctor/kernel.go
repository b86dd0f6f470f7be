package doctor

import (
	"os"

	"golang.org/x/sys/unix"

	"fermata/protocol/thread"
	"fermata/vmm/uffd"
)

// kernel only reports the release. Distributions add and remove features, so other checks try them.
func (m machine) kernel() finding {
	release, err := m.read("/proc/sys/kernel/osrelease")
	if err != nil {
		return fail("mount /proc", "unknown: %v", err)
	}
	return ok("%s", release)
}

func (m machine) userfaultfd() finding {
	switch shared, anonymous := uffd.ProbeShared(), uffd.ProbeAnonymous(); {
	case shared == nil && anonymous == nil:
		return ok("write protection of shared and anonymous memory")
	case shared == nil:
		return ok("write protection of shared memory only")
	case anonymous == nil:
		return ok("write protection of anonymous memory only")
	default:
		return fail(anonymous.Error(), "no write protection, so guests cannot be captured live")
	}
}

// ptrace checks whether a process may trace another one that is not its child.
func (m machine) ptrace() finding {
	scope, err := m.read("/proc/sys/kernel/yama/ptrace_scope")
	if os.IsNotExist(err) {
		return ok("not restricted by yama")
	}
	if err != nil {
		return warn("", "unknown: %v", err)
	}
	switch scope {
	case "0":
		return ok("yama scope 0")
	case "1", "2":
		return ok("yama scope %s, which does not restrict root", scope)
	default:
		return warn("set kernel.yama.ptrace_scope to 0 or 1 and reboot: a scope of 3 cannot be lowered",
			"yama scope %s, "+untraced, scope)
	}
}

const untraced = "so guests stay paused while their memory and disks are copied"

// pidfdGetfd tests the system call pidfd_getfd by duplicating a descriptor of this process.
func pidfdGetfd() finding {
	const remedy = "install Linux 5.6 or later, and let seccomp filters pass pidfd_getfd"
	pidfd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fail(remedy, "pidfd_open: %v", err)
	}
	defer unix.Close(pidfd)
	fd, err := unix.PidfdGetfd(pidfd, pidfd, 0)
	if err != nil {
		return fail(remedy, "pidfd_getfd: %v", err)
	}
	unix.Close(fd)
	return ok("works")
}

// networkNamespaces checks whether this process can create a network namespace.
func networkNamespaces() finding {
	if err := tryUnshare(); err != nil {
		return warn("run as root with CONFIG_NET_NS: labs of several nodes on one machine need it", "unshare: %v", err)
	}
	return ok("can be created")
}

// tryUnshare creates a network namespace, which ends at once.
func tryUnshare() error {
	return thread.Throwaway(func() error { return unix.Unshare(unix.CLONE_NEWNET) })
}

// clockSource checks that the host's clock is fast to read, because Fermata uses it to
// measure pauses of a few milliseconds and to compare them between guests.
func (m machine) clockSource() finding {
	source, err := m.read("/sys/devices/system/clocksource/clocksource0/current_clocksource")
	if err != nil {
		return warn("", "unknown: %v", err)
	}
	switch source {
	case "tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page":
		return ok("%s", source)
	default:
		return warn("choose a faster clock (clocksource=tsc): reading this one takes microseconds", "%s", source)
	}
}
