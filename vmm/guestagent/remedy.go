package guestagent

import (
	"errors"
	"strings"
)

// remedy returns what the guest's administrator can do about the error of a command, worded to follow it, or "".
func remedy(command string, err error) string {
	says := func(words string) bool { return strings.Contains(err.Error(), words) }
	switch {
	case !errors.Is(err, errRefused), says("frozen"):
		return ""
	case says("has been disabled"):
		return "; allow it in the guest's configuration of qemu-ga (on RHEL and its relatives: /etc/sysconfig/qemu-ga)"
	case command == "guest-set-time" && (says("not currently supported") || says("hwclock")):
		return "; qemu-ga needs /sbin/hwclock in the guest" // qmp_guest_set_time in qga/commands-posix.c
	default:
		return ""
	}
}
