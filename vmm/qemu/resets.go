package qemu

import (
	"path/filepath"

	"fermata/vmm"
)

// Resets returns the guest's resets since Launch, Adopt or the last ReloadDevices, also those from before Attach.
func (m *Machine) Resets() vmm.Resets { return m.monitor.Resets().Count() }

// WasReset has a value for one receiver after the count of Resets has grown.
func (m *Machine) WasReset() <-chan struct{} { return m.monitor.Resets().Changed() }

func (c Config) resetsPath() string { return filepath.Join(c.Dir, "resets.json") }
