package blockdev

import (
	"errors"
	"os"
	"testing"

	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// TestList_UnknownDevice has QEMU refuse to report the type of a disk's device. The disk may be
// flash memory, so the error must not call it a disk that the guest writes to.
func TestList_UnknownDevice(t *testing.T) {
	id, err := process.Identify(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	proc, err := id.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer proc.Release()
	mon := monitor.New(proc, vmmtest.ServeMonitor(t, func(command string) string {
		switch command {
		case "query-block":
			return `"return": [{"device": "pflash0", "qdev": "/machine/system.flash0", "inserted": {"file": "f", "ro": false}}]`
		case "qom-list":
			return `"error": {"class": "GenericError", "desc": "no"}`
		default:
			return `"return": {}`
		}
	}), "")
	defer mon.Close()
	var refused *qmp.Error
	if _, err := List(t.Context(), mon); !errors.As(err, &refused) || errors.Is(err, vmm.ErrUnsavable) {
		t.Errorf("a disk of unknown type: %v, want only the monitor's refusal", err)
	}
}
