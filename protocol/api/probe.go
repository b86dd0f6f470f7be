package api

import "fermata/protocol/fault"

// ProbeStorageRequest.Bytes is a multiple of ProbeUnitBytes, and at most MaxProbeBytes.
const (
	ProbeUnitBytes = 2 << 20
	MaxProbeBytes  = 4 << 30
)

// CheckProbeBytes refuses a size that ProbeStorage does not take.
func CheckProbeBytes(bytes uint64) error {
	if bytes%ProbeUnitBytes != 0 || bytes > MaxProbeBytes {
		return fault.New(fault.Invalid, "bytes: %d, want a multiple of 2 MiB up to 4 GiB", bytes)
	}
	return nil
}
