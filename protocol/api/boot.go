package api

// The values of GuestSpec.Firmware.
const (
	FirmwareBIOS = "bios"
	FirmwareUEFI = "uefi"
)

// NothingToBoot begins CreateGuestsUpdate.Unbootable, and the text of the Event that passes it on.
const NothingToBoot = "nothing to boot: "

// GivesUpWork begins the text of the Event in which a start says that it could not drain the work of earlier guests.
const GivesUpWork = "the start gives up transient checkpoints: "

// WorkAtRisk begins the text of the Event in which a drain says that it may not save a cluster in time, or has not.
const WorkAtRisk = "work is at risk: "
