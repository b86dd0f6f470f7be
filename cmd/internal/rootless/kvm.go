package rootless

import (
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// NeedKVM refuses a machine on which this user's guests would be emulated.
func NeedKVM() error {
	accel, why := qemu.ProbeAccel()
	if accel == qemu.KVM {
		return nil
	}
	return fault.WithHint(fault.New(fault.Denied, "you cannot use KVM on this machine (%s)", why),
		"fermata doctor says what to ask the administrator for; --accel tcg runs in an emulator, many times more slowly")
}
