package qemu

import (
	"os"

	"fermata/vmm/process"
	"fermata/vmm/qemu/monitor"
)

// PoweredOff reports whether the machine's log says that its guest has powered itself off. It is for a machine
// that has ended while nobody was connected to its monitor. It reports false after a reboot of the host, because
// the log may have survived and the guest's last writes not.
func (s State) PoweredOff() bool {
	self, err := process.Identify(os.Getpid())
	return err == nil && self.BootID == s.BootID && monitor.LoggedPowerOff(s.LogPath)
}
